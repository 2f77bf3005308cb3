//! The trash of three servers, which reach each other over the loopback interface.

use super::*;
use crate::tests::replicas::{Stopped, kill};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_outlives_its_server_and_a_purge_reaches_one_that_was_down() {
    let first = Stopped::new().start().await;
    let before_join = discard(&first, "before-join", "1").await;
    let second = Stopped::new().join(&first).await;
    let third = Stopped::new().join(&first).await;
    // Too large for a push.
    let large_value = "x".repeat(1000 << 10);
    let large = discard(&third, "large", &large_value).await;
    assert!([&first, &second].iter().any(|peer| files(&peer.dir).contains(&large)));
    let last = discard(&third, "last", "private-value").await;
    assert!([&first, &second].iter().any(|peer| files(&peer.dir).contains(&last)));
    let third = kill(third).await;

    assert_eq!(names(&second).await, ["ConfigMap/before-join", "ConfigMap/large", "ConfigMap/last"]);
    assert!(content(&first, &large).await.is_some_and(|object| object["data"]["x"] == large_value));
    assert_eq!(content(&second, &before_join).await.unwrap()["data"]["x"], "1");
    assert!([&first.dir, &second.dir].iter().all(|dir| store_has(dir, "private-value")));
    let purged = request(&second, "POST", paths::TRASH_PURGE, &[&last]).await;
    assert_eq!(purged.warnings.len(), 1, "a server is down");
    let has_last = |dir: &TempDir| files(dir).contains("/registry/configmaps/default/last");
    assert_eq!([&first.dir, &second.dir, &third.dir].map(has_last), [false, false, true]);

    let third = third.start().await;
    wait_until("the purge reaches the server", || !has_last(&third.dir)).await;
    for server in [&first, &second, &third] {
        assert_eq!(names(server).await, ["ConfigMap/before-join", "ConfigMap/large"]);
        wait_until("the store forgets the object", || !store_has(&server.dir, "private-value")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_share_a_connection_to_a_peer() {
    let first = Stopped::new().start().await;
    let second = Stopped::new().join(&first).await;
    // A closed connection stays in the table for a minute, and each has its own port.
    let port = format!(":{:04X}", second.server.address().port());
    let connections = || {
        let table = fs::read_to_string("/proc/net/tcp").unwrap();
        let ends = table.lines().map(|line| Vec::from_iter(line.split_whitespace().skip(1).take(2)));
        let ends = ends.filter(|ends| ends.iter().any(|end| end.ends_with(&port)));
        std::collections::BTreeSet::from_iter(ends.flatten().map(str::to_owned)).len()
    };
    let before = connections();
    for number in 0..100 {
        discard(&first, &format!("small-{number}"), "1").await;
    }
    assert!(connections() < before + 50, "{} after {before}", connections());
    assert_eq!(files(&second.dir).matches("/registry/configmaps/default/small-").count(), 100);
}
