//! Keeps this server from acting as its member if it was reverted to an earlier state, or is a copy.
//!
//! Invariant: an epoch is on this server's disk before it is in its member record.
//! Invariant: a reverted server gives up its store only for a cluster that has a quorum without it.

use std::{collections::BTreeMap, time::Duration};

use kinds::status::Status;
use store::{MemberInfo, Store};
use tokio::time::{sleep, timeout};

use super::{catch_up, quorum::has_quorum_at, update_record};
use crate::{
    app::App,
    cluster::{
        ClusterState,
        peers::REJOIN_ADVICE,
        raft_transport::{PeerIdentity, Refusal, probe},
    },
    error::store_failure,
    util::clock::LogThrottle,
};

/// A revert by less than this may be noticed only from the leader's heartbeats.
const EPOCH_INTERVAL: Duration = Duration::from_secs(60);
const REJOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Checks a starting server against its member record, before it changes that record. Stops or fences the store if the
/// check fails.
pub async fn check_identity(cluster: &ClusterState) -> Result<(), Status> {
    let store = cluster.store.raw();
    if is_sole_voter(store) && store.datastore().is_none() {
        return Ok(());
    }
    let local = PeerIdentity::local(cluster);
    let record = local_record(store).unwrap_or_default();
    for url in &record.peer_urls {
        if *url != local.url && probe(cluster, local.member, url).await.is_some_and(|other| local.is_copy_of(&other)) {
            store.fail(duplicate_message(url));
            return Err(store_failure(store.stopped().await));
        }
    }
    check_epoch(store, &record)
}

/// Advances the epoch periodically, and when the voters change.
pub async fn maintain_epoch(cluster: &ClusterState) {
    let mut membership = cluster.store.raw().membership();
    let mut voters = membership.borrow().voters.clone();
    loop {
        let changed = membership.wait_for(|membership| membership.voters != voters);
        if timeout(EPOCH_INTERVAL, changed).await.is_ok_and(|result| result.is_err()) {
            return;
        }
        voters.clone_from(&membership.borrow().voters);
        advance_epoch(cluster).await;
    }
}

/// Outdates all earlier copies of this server's disk. A failure, such as a full store, only postpones that.
pub async fn advance_epoch(cluster: &ClusterState) {
    if let Err(status) = try_advance_epoch(cluster).await {
        tracing::debug!(why = status.message, "failed to advance this server's epoch");
    }
}

async fn try_advance_epoch(cluster: &ClusterState) -> Result<(), Status> {
    let store = cluster.store.raw();
    if store.datastore().is_some() {
        return Ok(());
    }
    catch_up(&cluster.store).await?;
    let Some(record) = local_record(store) else { return Ok(()) };
    // A sole voter's state is the cluster's, even if it has lost its epoch.
    if is_sole_voter(store) {
        return store.set_epoch(record.epoch.max(store.epoch())).await.map_err(store_failure);
    }
    check_epoch(store, &record)?;
    // A stored record may lack the epoch. Starting over would make old copies look newer.
    let epoch = store.epoch().max(record.epoch + 1);
    store.set_epoch(epoch).await.map_err(store_failure)?;
    let id = store.status().member_id;
    let with_epoch = |mut members: BTreeMap<u64, MemberInfo>| {
        members.remove(&id).filter(|info| !info.removed).map(|info| MemberInfo { epoch, ..info }).ok_or(())
    };
    update_record(&cluster.store, id, with_epoch).await.map(|_| ())
}

fn check_epoch(store: &Store, record: &MemberInfo) -> Result<(), Status> {
    if store.epoch() < record.epoch {
        store.fence();
        return Err(Status::service_unavailable("this server has been reverted to an earlier state"));
    }
    Ok(())
}

/// Acts on a refusal by the peer at `peer_url`.
pub async fn handle_refusal(app: &App, peer_url: &str, refusal: Refusal) {
    let store = app.storage.store.raw();
    // A quorum has accepted this server, so a peer that has none may itself be the one that is out of date.
    if app.lifecycle.is_ready() && !is_sole_voter(store) && !has_quorum_at(&app.cluster, peer_url).await {
        return;
    }
    match refusal {
        Refusal::Duplicate { url } => store.fail(duplicate_message(&url)),
        // The epoch advanced while the request was under way.
        Refusal::Outdated { epoch, .. } if epoch <= store.epoch() => {}
        Refusal::Outdated { url, .. } if url != app.cluster.url() => store.fail(outdated_copy_message(&url)),
        Refusal::Outdated { .. } => store.fence(),
    }
}

/// Waits until the store is fenced, and then has this server rejoin as a new member.
pub async fn rejoin_when_fenced(cluster: &ClusterState) {
    let store = cluster.store.raw();
    if store.fenced().wait_for(|fenced| *fenced).await.is_err() {
        return;
    }
    // The next leader will not know what this member had acknowledged, so make the peers refuse it after a restart too.
    if let Err(error) = store.set_epoch(0).await {
        tracing::warn!(%error, "failed to mark the store as reverted");
    }
    let recorded_url = local_record(store).and_then(|record| record.peer_urls.into_iter().next());
    if let Some(url) = recorded_url.filter(|url| *url != cluster.url()) {
        return store.fail(outdated_copy_message(&url));
    }
    let mut log_throttle = LogThrottle::default();
    loop {
        if log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(
                "this server has been reverted to an earlier state, and must not vote; it rejoins as soon as the other \
                 servers have a quorum. Start any that are off. If too few are left, run `minik8s server recover` on \
                 one that does not log this message"
            );
        }
        // Rejoining replaces the member at this URL. A peer that has connected proves that the URL leads here.
        let urls: Vec<String> = cluster.peers.admitted.borrow().values().map(|peer| peer.url.clone()).collect();
        for url in urls {
            if has_quorum_at(cluster, &url).await {
                cluster.superseded_by.send_replace(Some(url));
                return;
            }
        }
        sleep(REJOIN_RETRY_INTERVAL).await;
    }
}

pub fn duplicate_message(url: &str) -> String {
    format!(
        "this server is a copy of the server at {url}, which is running. Leave the copy off. To make it an additional \
         server, {REJOIN_ADVICE}"
    )
}

fn outdated_copy_message(url: &str) -> String {
    format!(
        "this server is an outdated copy of the server at {url}: start that one instead. If it is gone for good, run \
         `minik8s remove` for it on another server; then {REJOIN_ADVICE}"
    )
}

fn local_record(store: &Store) -> Option<MemberInfo> {
    store.snapshot().members().remove(&store.status().member_id)
}

fn is_sole_voter(store: &Store) -> bool {
    let id = store.status().member_id;
    store.membership().borrow().voters[..] == [id]
}
