//! Makes a restored cluster read-only while the cluster that it replaces is running again, so that the two do not
//! diverge. The restored one yields, because it may be a forgotten rehearsal, which must not harm its original.
//!
//! It stays ready, or its agents would move to the other cluster.

use std::time::Duration;

use tokio::time::sleep;

use super::quorum::has_quorum_at;
use crate::cluster::{ClusterState, raft_transport::probe};

/// Also the time in which the former servers rejoin a server that has a member's address.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// One check may meet an election.
const MAX_MISSES: u64 = 2;

/// Returns once every former server's address belongs to a member.
pub async fn run(cluster: &ClusterState) {
    let store = cluster.store.raw();
    let mut misses = 0;
    if store.snapshot().former_servers().contains_key(&cluster.url()) {
        sleep(CHECK_INTERVAL).await;
    }
    while !missing_servers(cluster).is_empty() {
        let reason = find_running(cluster).await.map(|url| {
            format!(
                "this restored cluster is read-only, because the cluster that it replaces is running at {url}. To keep \
                 this one, stop the old servers and run `minik8s server reset` on them. Otherwise stop this one"
            )
        });
        if let Some(reason) = reason.as_ref().filter(|_| store.write_refusal().is_none()) {
            tracing::error!("{reason}");
        }
        misses = if reason.is_some() { 0 } else { misses + 1 };
        if matches!(misses, 0 | MAX_MISSES) {
            store.refuse_writes(reason);
        }
        sleep(CHECK_INTERVAL).await;
    }
    store.refuse_writes(None);
}

fn missing_servers(cluster: &ClusterState) -> Vec<(String, u64)> {
    let state = cluster.store.raw().snapshot();
    let members = state.members();
    let is_known = |url: &String| members.values().any(|member| member.peer_urls.contains(url));
    state.former_servers().into_iter().filter(|(url, _)| !is_known(url)).collect()
}

async fn find_running(cluster: &ClusterState) -> Option<String> {
    let own_generation = cluster.store.raw().snapshot().generation();
    for (url, id) in missing_servers(cluster) {
        let generation = probe(cluster, id, &url).await.and_then(|server| server.generation);
        if generation.is_some_and(|generation| generation < own_generation) && has_quorum_at(cluster, &url).await {
            return Some(url);
        }
    }
    None
}
