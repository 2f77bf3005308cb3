//! Removal of old values from the disk.

use std::{fs, path::Path, time::Duration};

use super::{bytes, contents, put_into, restart::open_short, with_deadline};
use crate::{Op, Txn};

const SECRET: &str = "a value that must not stay on the disk";

/// Returns the names of the entries of `dir` that hold `SECRET`. Files may vanish meanwhile.
fn holders(dir: &Path) -> Vec<String> {
    let holds = |path: &Path| match fs::read(path) {
        Ok(data) => data.windows(SECRET.len()).any(|window| window == SECRET.as_bytes()),
        Err(_) => !holders(path).is_empty(),
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| holds(&entry.path()));
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.sort();
    names
}

async fn wait_for_holders(dir: &Path, expected: &[&str]) {
    let wait = async {
        while holders(dir) != expected {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_deadline(&format!("the value to be in {expected:?}"), wait).await;
}

#[tokio::test]
async fn scrub_removes_a_deleted_value_and_keeps_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_short(dir.path()).await.unwrap();
    put_into(&store, "secret", SECRET).await.unwrap();
    for n in 0..30 {
        put_into(&store, &n.to_string(), &"x".repeat(1000)).await.unwrap();
    }
    wait_for_holders(dir.path(), &["checkpoint", "log", "snapshot"]).await;
    let delete = Txn { then: vec![Op::Delete { start: bytes("secret"), end: None }], ..Txn::default() };
    let deleted = store.txn(delete).await.unwrap().revision;

    store.scrub();
    wait_for_holders(dir.path(), &[]).await;
    let mut watcher = store.watch(bytes(""), bytes(""), deleted).unwrap();
    assert_eq!(with_deadline("the deletion", watcher.next()).await.unwrap().revision, deleted);

    // These writes make a compaction due while the history still begins before the deletion.
    for n in 0..3 {
        put_into(&store, &n.to_string(), &"y".repeat(200_000)).await.unwrap();
    }
    let before = contents(&store);
    store.shutdown().await.unwrap();
    assert_eq!(holders(dir.path()), [""; 0]);
    let store = open_short(dir.path()).await.unwrap();
    assert_eq!(contents(&store), before);
    store.shutdown().await.unwrap();
}
