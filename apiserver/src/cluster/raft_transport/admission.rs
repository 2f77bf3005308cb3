//! Decides whether a peer's messages may reach the store.

use std::cmp::Ordering;

use axum::body::Body;
use http::{HeaderMap, Response, StatusCode};
use kinds::status::{Reason, Status};
use store::MemberInfo;

use super::{
    dial::probe,
    identity::{PeerIdentity, RECIPIENT_HEADER, Refusal},
};
use crate::{
    cluster::{ClusterState, peers::removed_message},
    response,
};

pub enum Rejection {
    /// The sender is of an earlier cluster generation, and must rejoin as a new member.
    Superseded,
    Refused(Refusal),
    Failed(Status),
}

impl Rejection {
    pub fn into_response(self) -> Result<Response<Body>, Status> {
        match self {
            Rejection::Superseded => {
                let mut response = response::text("the cluster has been restored or recovered without this server");
                *response.status_mut() = StatusCode::PRECONDITION_FAILED;
                Ok(response)
            }
            Rejection::Refused(refusal) => response::message(StatusCode::CONFLICT, &refusal),
            Rejection::Failed(status) => Err(status),
        }
    }

    fn conflict(message: &str) -> Rejection {
        Rejection::Failed(Status::new(Reason::Conflict, message))
    }
}

/// Checks the sender of a request. From then on, messages for its member go to its address.
pub async fn admit(cluster: &ClusterState, headers: &HeaderMap) -> Result<PeerIdentity, Rejection> {
    let sender = PeerIdentity::parse(headers).map_err(Rejection::Failed)?;
    let store = cluster.store.raw();
    // The store first publishes its membership after it has replayed its log. Until then, the records are out of date.
    // A joining server has neither a log nor a membership.
    if store.status().applied_index > 0 {
        let _ = store.membership().wait_for(|membership| membership.member_id != 0).await;
    }
    let local = PeerIdentity::local(cluster);
    let snapshot = store.snapshot();
    let record = snapshot.members().remove(&sender.member);
    let is_unknown = record.is_none() && local.generation.is_some();
    // This server may have been reverted to before the sender joined. It learns that only by connecting to the sender.
    let misdirected = |message: &str| {
        if is_unknown {
            cluster.peers.admit(&sender);
        }
        Rejection::conflict(message)
    };
    // Check the generation before the ID, which another generation may reuse.
    match sender.generation.map(|generation| generation.cmp(&snapshot.generation())) {
        Some(Ordering::Less) if sender.generation < snapshot.copy_since() => {
            return Err(Rejection::conflict("this server is a restored copy of the cluster"));
        }
        Some(Ordering::Less) => return Err(Rejection::Superseded),
        Some(Ordering::Greater) if local.generation.is_some() => {
            return Err(misdirected("this server belongs to an earlier cluster generation and is rejoining"));
        }
        Some(Ordering::Equal | Ordering::Greater) | None => {}
    }
    let record = record.unwrap_or_default();
    if record.removed {
        return Err(Rejection::Failed(Status::gone(removed_message())));
    }
    check_not_running_elsewhere(cluster, &sender, &record).await?;
    if sender.epoch < record.epoch {
        let url = record.peer_urls.into_iter().next().unwrap_or_default();
        return Err(Rejection::Refused(Refusal::Outdated { epoch: record.epoch, url }));
    }
    // Checked last, so that the sender learns of the other rejections from any server.
    if headers.get(RECIPIENT_HEADER).is_some_and(|to| *to != format!("{:016x}", local.member)) {
        return Err(misdirected("another server of the cluster is at its address"));
    }
    cluster.peers.admit(&sender);
    Ok(sender)
}

/// Rejects a copy of a running server. The server at the recorded address has precedence, then the last one admitted,
/// then one that a search has found.
async fn check_not_running_elsewhere(
    cluster: &ClusterState,
    sender: &PeerIdentity,
    record: &MemberInfo,
) -> Result<(), Rejection> {
    let admitted = cluster.peers.admitted.borrow().get(&sender.member).cloned();
    if admitted.as_ref().is_some_and(|admitted| admitted.is_same_instance(sender)) {
        return Ok(());
    }
    let has_moved = !record.peer_urls.contains(&sender.url);
    let previous_url = admitted.map(|admitted| admitted.url).filter(|_| has_moved);
    let unrecorded_url = previous_url.clone().filter(|url| !record.peer_urls.contains(url));
    let found_url = cluster.peers.found.borrow().get(&sender.member).cloned();
    let found_url = found_url.filter(|url| has_moved && *url != sender.url);
    for url in record.peer_urls.iter().chain(&unrecorded_url).chain(&found_url) {
        if probe(cluster, sender.member, url).await.is_some_and(|running| sender.is_copy_of(&running)) {
            tracing::warn!(copy = sender.url, original = url, "refused a copy of a running server");
            return Err(Rejection::Refused(Refusal::Duplicate { url: url.clone() }));
        }
    }
    // The original may be too busy for the probe. With an external etcd, it may be the sender itself that is active.
    let store = cluster.store.raw();
    let is_active = store.datastore().is_none() && store.membership().borrow().active.contains(&sender.member);
    if is_active && previous_url.is_some_and(|url| url != sender.url) {
        return Err(Rejection::conflict("this member is still active at another address"));
    }
    Ok(())
}
