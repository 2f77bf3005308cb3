//! Makes a restored cluster read-only while the cluster that it replaces is running again, so that the two do not
//! diverge. The restored one yields, because it may be a forgotten rehearsal, which must not harm its original.
//!
//! It stays ready, or its agents would move to the other cluster.

use std::time::Duration;

use tokio::time::sleep;
use utils::lan_discovery::{self, DiscoveryId};

use super::quorum::has_quorum_at;
use crate::{
    cluster::{
        ClusterState, discovery,
        raft_transport::{identify, probe},
    },
    util::clock::LogThrottle,
};

/// Also the time in which the former servers rejoin a server that has a member's address.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// One check may meet an election.
const MAX_MISSES: u64 = 2;
/// A former server that is lost for good is looked for forever.
const LAN_QUERY_INTERVAL: Duration = Duration::from_secs(60);

/// Returns once every former server's address and machine belong to a member.
pub async fn run(cluster: &ClusterState) {
    let store = cluster.store.raw();
    let mut misses = 0;
    let mut lan_throttle = LogThrottle::default();
    if store.snapshot().former_servers().contains_key(&cluster.url()) {
        sleep(CHECK_INTERVAL).await;
    }
    while !missing_servers(cluster).is_empty() || !missing_machines(cluster).is_empty() {
        let mut running = find_running(cluster).await;
        if running.is_none() && (store.write_refusal().is_some() || lan_throttle.is_due(LAN_QUERY_INTERVAL)) {
            running = find_moved(cluster).await;
        }
        let reason = running.map(|url| {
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

/// The former servers that may run at another address on the LAN.
fn missing_machines(cluster: &ClusterState) -> Vec<DiscoveryId> {
    if cluster.discovery_id().is_none() {
        return Vec::new();
    }
    let state = cluster.store.raw().snapshot();
    let members = state.members();
    let is_known = |id: &DiscoveryId| members.values().filter_map(discovery::id_of).any(|it| it.machine == id.machine);
    state.former_discovery_ids().iter().filter_map(|text| DiscoveryId::parse(text)).filter(|id| !is_known(id)).collect()
}

async fn find_moved(cluster: &ClusterState) -> Option<String> {
    let missing = missing_machines(cluster);
    for url in lan_discovery::locate(&missing).await {
        let id = identify(cluster, &url).await.and_then(|answer| answer.discovery_id);
        if id.is_some_and(|id| missing.contains(&id)) && has_quorum_at(cluster, &url).await {
            return Some(url);
        }
    }
    None
}
