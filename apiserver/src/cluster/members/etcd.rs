//! The etcd Cluster API (member add, remove, update, promote) on top of server membership.

use std::{collections::BTreeMap, sync::Arc};

use api::cluster_api::{ServerJoinResponse, paths};
use bytes::Bytes;
use http::Method;
use kinds::status::{Reason, Status};
use store::{
    MemberInfo,
    etcd::{Archive, Cluster, ClusterChange, ClusterError, ClusterFuture},
};

use super::{add_member, forward_to_leader, has_peer_url, promote_learner, remove_member, request_for, update_record};
use crate::{app::App, cluster::ClusterState, error::store_failure, storage::encryption::EncryptedStore};

/// The cluster, for [`store::etcd::serve`].
pub struct EtcdCluster(pub Arc<App>);

impl Cluster for EtcdCluster {
    fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64> {
        Box::pin(async move {
            match change {
                ClusterChange::Add { peer_urls } => add(&self.0.cluster, peer_urls).await,
                ClusterChange::Remove(id) => remove(&self.0.cluster, id).await,
                ClusterChange::Update { id, peer_urls } => update(&self.0.cluster.store, id, peer_urls).await,
                ClusterChange::Promote(id) => promote(&self.0.cluster, id).await,
            }
        })
    }

    fn archive(&self) -> ClusterFuture<'_, Archive> {
        Box::pin(async {
            // etcd's message for an unavailable server would hide the reason.
            let stream = self.0.snapshots().stream().await.map_err(|status| ClusterError::Other(status.message))?;
            Ok(Archive { len: stream.len, chunks: Box::pin(stream) })
        })
    }
}

/// Reads the members consistently, so that a rejection is never based on stale state.
async fn latest_members(store: &EncryptedStore) -> Result<BTreeMap<u64, MemberInfo>, ClusterError> {
    store.read_barrier().await.map_err(|error| to_cluster_error(store_failure(error)))?;
    Ok(store.raw().snapshot().members())
}

/// Returns the record of a member that has not been removed.
fn unremoved_record(mut members: BTreeMap<u64, MemberInfo>, id: u64) -> Result<MemberInfo, ClusterError> {
    members.remove(&id).filter(|info| !info.removed).ok_or(ClusterError::NotFound)
}

async fn add(cluster: &ClusterState, peer_urls: Vec<String>) -> Result<u64, ClusterError> {
    let [url] = &peer_urls[..] else {
        return Err(ClusterError::Other("a member must have exactly one peer URL".into()));
    };
    if latest_members(&cluster.store).await?.values().any(|info| has_peer_url(info, url)) {
        return Err(ClusterError::Exists);
    }
    // This reserves the address; the server that joins from it gets a new ID.
    let join_request = request_for(cluster, String::new(), url.clone());
    let body = serde_json::to_vec(&join_request).unwrap_or_default();
    match forward_to_leader(cluster, Method::POST, paths::SERVERS, body.into()).await.map_err(to_cluster_error)? {
        Some(response) => {
            let ServerJoinResponse { member, .. } =
                serde_json::from_slice(&response).map_err(|e| ClusterError::Other(e.to_string()))?;
            u64::from_str_radix(&member, 16)
                .map_err(|_| ClusterError::Other(format!("{member:?} is not a valid member ID")))
        }
        None => add_member(cluster, join_request).await.map_err(to_cluster_error),
    }
}

async fn remove(cluster: &ClusterState, id: u64) -> Result<u64, ClusterError> {
    unremoved_record(latest_members(&cluster.store).await?, id)?;
    let path = paths::server(&format!("{id:016x}"));
    if forward_to_leader(cluster, Method::DELETE, &path, Bytes::new()).await.map_err(to_cluster_error)?.is_none() {
        let _guard = cluster.membership_lock.lock().await;
        remove_member(cluster, id).await.map_err(to_cluster_error)?;
    }
    Ok(id)
}

/// A member record is an ordinary key, so any server may write it.
async fn update(store: &EncryptedStore, id: u64, peer_urls: Vec<String>) -> Result<u64, ClusterError> {
    latest_members(store).await?;
    let written =
        update_record(store, id, |members| with_peer_urls(members, id, &peer_urls)).await.map_err(to_cluster_error)?;
    written.map(|()| id)
}

/// Returns a member's record with a new peer URL.
pub fn with_peer_urls(
    members: BTreeMap<u64, MemberInfo>,
    id: u64,
    peer_urls: &[String],
) -> Result<MemberInfo, ClusterError> {
    let taken = |url: &String| members.iter().any(|(&other, info)| other != id && has_peer_url(info, url));
    let taken = peer_urls.iter().any(taken);
    let info = unremoved_record(members, id)?;
    match peer_urls {
        [_] if taken => Err(ClusterError::Exists),
        [url] => Ok(MemberInfo { peer_urls: vec![url.clone()], ..info }),
        _ => Err(ClusterError::Other("a member must have exactly one peer URL".into())),
    }
}

async fn promote(cluster: &ClusterState, id: u64) -> Result<u64, ClusterError> {
    unremoved_record(latest_members(&cluster.store).await?, id)?;
    if !cluster.store.raw().membership().borrow().learners.contains(&id) {
        return Err(ClusterError::NotLearner);
    }
    let path = paths::server(&format!("{id:016x}"));
    let promoted = match forward_to_leader(cluster, Method::POST, &path, Bytes::new()).await {
        Ok(Some(_)) => Ok(()),
        Ok(None) => promote_learner(&cluster.store, id).await,
        Err(status) => Err(status),
    };
    match promoted {
        Ok(()) => Ok(id),
        Err(status) if status.reason == Reason::BadRequest => Err(ClusterError::NotInSync),
        Err(status) => Err(to_cluster_error(status)),
    }
}

fn to_cluster_error(status: Status) -> ClusterError {
    let is_transient = matches!(status.reason, Reason::ServiceUnavailable | Reason::Timeout);
    if is_transient { ClusterError::Unavailable } else { ClusterError::Other(status.message) }
}
