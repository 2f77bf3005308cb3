//! Servers that start at new addresses, all at once. On loopback, a new address is a new port.

use super::{
    flowcontrol::wait_until,
    replicas::{Stopped, free_address, kill},
    *,
};

/// Several searches and an election.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns three stopped servers, each of which knows all members.
async fn three_servers() -> [Stopped; 3] {
    let first = Stopped::new().start().await;
    let second = Stopped::new().join(&first).await;
    let third = Stopped::new().join(&first).await;
    for server in [&first, &second, &third] {
        let membership = server.server.app.storage.store.raw().membership();
        wait_until("the server knows three voters", || membership.borrow().voters.len() == 3).await;
    }
    [kill(first).await, kill(second).await, kill(third).await]
}

async fn start(server: Stopped) -> Cluster {
    tokio::time::timeout(START_TIMEOUT, server.start()).await.expect("the server finds a quorum")
}

fn url(address: SocketAddr) -> String {
    format!("https://{address}")
}

/// Waits until the member records have exactly these addresses, each of them once.
async fn wait_for_records(server: &Cluster, addresses: &[SocketAddr]) {
    let mut expected: Vec<String> = addresses.iter().copied().map(url).collect();
    expected.sort();
    wait_until("the records have the new addresses", || {
        let members = server.server.app.storage.store.raw().snapshot().members();
        let mut urls: Vec<String> = members.into_values().flat_map(|member| member.peer_urls).collect();
        urls.sort();
        urls == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_find_each_other_through_one_join_address() {
    let [mut first, mut second, mut third] = three_servers().await;
    for server in [&mut first, &mut second, &mut third] {
        server.address = free_address();
    }
    second.join_urls = vec![url(first.address)];
    third.join_urls = vec![url(first.address)];
    let addresses = [first.address, second.address, third.address];
    let (first, second, third) = tokio::join!(start(first), start(second), start(third));
    wait_for_records(&first, &addresses).await;
    let knows = |server: &Cluster, peer: &Cluster| {
        let members = server.server.app.storage.store.raw().snapshot().members();
        let urls = server.server.app.cluster.peers.addresses(&members);
        urls.into_values().any(|url| url == peer.server.app.cluster.url())
    };
    wait_until("the other two know each other", || knows(&second, &third) && knows(&third, &second)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_that_rotate_their_addresses_keep_one_each() {
    let [mut first, mut second, mut third] = three_servers().await;
    [first.address, second.address, third.address] = [third.address, first.address, second.address];
    let addresses = [first.address, second.address, third.address];
    let (first, _second) = tokio::join!(start(first), start(second));
    // The first server has the address of the third, which is still off.
    wait_for_records(&first, &addresses[..2]).await;
    let _third = start(third).await;
    wait_for_records(&first, &addresses).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_without_a_leader_says_which_servers_respond() {
    let first = Stopped::new().start().await;
    let second = Stopped::new().join(&first).await;
    let _stopped = kill(second).await;
    wait_until("the leader steps down", || !first.server.app.storage.has_leader()).await;
    let status = first.get("/minik8s/v1/status", "").await.body;
    let members = status["members"].as_array().expect("members");
    assert_eq!(members.len(), 2, "{status}");
    for member in members {
        assert_eq!(member["responding"], member["id"] == status["id"], "{status}");
        assert!(member["reachable"].is_null() && member["storedURL"].is_null(), "{status}");
    }
}
