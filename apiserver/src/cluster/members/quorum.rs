//! Checks whether other servers can form a quorum.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use http::Method;
use kinds::status::Status;
use tokio::time::{sleep, timeout};

use super::RETRY_INTERVAL;
use crate::cluster::{ClusterState, raft_transport::call_peer};

/// An object that every cluster has. A get without a `resourceVersion` is linearizable.
const LINEARIZABLE_READ: &str = "/api/v1/namespaces/default";
/// Long enough to span an election.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// Whether the server at `url` is in contact with a quorum, and has every acknowledged write.
pub async fn has_quorum_at(cluster: &ClusterState, url: &str) -> bool {
    let read = async {
        while call_peer(cluster, url, Method::GET, LINEARIZABLE_READ, Bytes::new()).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    };
    timeout(READ_TIMEOUT, read).await.is_ok()
}

/// On the leader: refuses to remove a voter unless a majority of the others respond now, and are up to date. The
/// store's own check takes a server for active until seconds after it has failed.
pub async fn check_removal(cluster: &ClusterState, id: u64) -> Result<(), Status> {
    let store = cluster.store.raw();
    let membership = store.membership().borrow().clone();
    if store.datastore().is_some() || !membership.voters.contains(&id) || membership.voters.len() == 1 {
        return Ok(());
    }
    let remaining = membership.voters.len() - 1;
    let addresses = cluster.peers.addresses(&store.snapshot().members());
    let mut unconfirmed = membership.voters.clone();
    unconfirmed.retain(|&voter| voter != id && voter != membership.member_id);
    let mut reads = FuturesUnordered::new();
    for &voter in &unconfirmed {
        let Some(url) = addresses.get(&voter) else { continue };
        reads.push(async move { has_quorum_at(cluster, url).await.then_some(voter) });
    }
    while unconfirmed.len() * 2 >= remaining {
        let Some(confirmed) = reads.next().await else {
            let urls: Vec<String> = unconfirmed.iter().filter_map(|voter| addresses.get(voter).cloned()).collect();
            return Err(Status::bad_request(format!(
                "removing this server would lose quorum, because too many others are unreachable or behind: {}. \
                 Start or remove those first; nothing was changed",
                urls.join(", ")
            )));
        };
        unconfirmed.retain(|&voter| Some(voter) != confirmed);
    }
    Ok(())
}

/// Whether so many voters have another CA that this server cannot be part of a quorum.
pub fn is_excluded_by_ca(cluster: &ClusterState) -> bool {
    // The voters may have moved, and left their addresses to servers of another cluster.
    if !cluster.peers.has_searched.load(Ordering::Relaxed) {
        return false;
    }
    let voters = cluster.store.raw().membership().borrow().voters.clone();
    let untrusted = cluster.peers.untrusted.lock();
    !voters.is_empty() && voters.iter().filter(|id| untrusted.contains(id)).count() * 2 >= voters.len()
}
