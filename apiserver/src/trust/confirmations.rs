//! Which servers and nodes have applied the current trust state.
//!
//! Invariant: a confirmation is of the current state, because each change deletes them all.

use api::{
    cluster_api::{Pending, Trust, TrustUpdate},
    util::hollow,
};
use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use kinds::{catalog::core, status::Status};
use store::{Op, Revision};

use super::{conflict, settled, write_if_current};
use crate::{
    pki::Pki,
    request::{body, user::Identity},
    response,
    storage::{Storage, keys},
};

/// What a node needs of the state.
pub fn for_nodes(pki: &Pki) -> Trust {
    Trust {
        version: pki.state.version,
        revoked: pki.state.revoked.keys().cloned().collect(),
        former_cas: pki.state.former().to_vec(),
    }
}

/// Returns the current state to a node. If the node has sent that same state, records its confirmation.
pub async fn sync_node(
    trust: &super::Trust,
    storage: &Storage,
    identity: &Identity,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let node = identity.node().ok_or_else(Status::unauthorized)?;
    // JSON of another shape confirms nothing, but still gets the current state.
    let applied = serde_json::from_value::<TrustUpdate>(body::read_message(request).await?).ok();
    let (pki, revision) = settled(trust, storage).await?;
    let current = TrustUpdate { ca: pki.ca_pem.clone(), trust: for_nodes(&pki) };
    if applied.as_ref() == Some(&current) {
        confirm(storage, node_key(node), revision).await?;
    }
    response::message(StatusCode::OK, &current)
}

pub async fn confirm_server(storage: &Storage, revision: Revision) -> Result<(), Status> {
    confirm(storage, server_key(storage.store.raw().status().member_id), revision).await
}

/// Lists the servers and nodes that have not confirmed.
pub fn pending(storage: &Storage) -> Pending {
    let (store, nodes, mut pending) = (storage.store.raw(), core("nodes"), Pending::default());
    let (snapshot, membership) = (store.snapshot(), store.membership().borrow().clone());
    if snapshot.get(keys::TRUST_STATE.as_bytes()).is_none() {
        return pending;
    }
    let members = snapshot.members();
    for id in membership.ids().filter(|id| snapshot.get(&server_key(*id)).is_none()) {
        let url = members.get(&id).and_then(|member| member.peer_urls.first());
        pending.servers.push(url.cloned().unwrap_or_else(|| format!("{id:016x}")));
    }
    let range = keys::collection(nodes, "");
    for kv in snapshot.range(&range.start..&range.end) {
        let (_, name) = keys::names(nodes, &kv.key);
        // An agent's hollow nodes share the certificate of its first one.
        let has_certificate = hollow::parse_name(name).is_none_or(|(number, _)| number == 0);
        if has_certificate && snapshot.get(&node_key(name)).is_none() {
            pending.nodes.push(name.to_owned());
        }
    }
    pending
}

async fn confirm(storage: &Storage, key: Bytes, revision: Revision) -> Result<(), Status> {
    if storage.store.snapshot().sealed(&key).is_some() {
        return Ok(());
    }
    let put = Op::Put { key, value: Bytes::from_static(b"{}"), lease: None };
    if write_if_current(storage, revision, vec![put]).await? { Ok(()) } else { Err(conflict()) }
}

fn server_key(id: u64) -> Bytes {
    format!("{}servers/{id:016x}", keys::TRUST_CONFIRMATIONS).into()
}

fn node_key(name: &str) -> Bytes {
    format!("{}nodes/{name}", keys::TRUST_CONFIRMATIONS).into()
}
