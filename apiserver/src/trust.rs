//! Certificate revocation and CA rotation. Both change one record in the store, the [`TrustState`].
//!
//! - `revocation`, `rotation`: the handlers that change it
//! - `server::cert_rotation` applies it to this server, and `publish` to API objects
//! - `confirmations`: which servers and nodes have applied it
//! - `inventory`: the known client certificates
//!
//! Invariant: a rotation takes a step only after every server has confirmed the previous one.

pub mod confirmations;
pub mod inventory;
pub mod publish;
pub mod revocation;
pub mod rotation;

use std::{sync::Arc, time::Duration};

use kinds::status::Status;
use store::{Compare, Op, Revision, Txn};
use tls_verify::clients::ClientSessions;
use tokio::sync::watch;

use crate::{
    pki::{Pki, TrustState},
    storage::{Storage, encryption::EncryptedStore, keys},
};

/// The associated data of the wrapped record.
const RECORD_NAME: &str = "trust state";
/// Applying a state writes a dozen small files.
const APPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// What this server has applied.
pub struct Trust {
    pub pki: watch::Sender<Arc<Pki>>,
    /// The CA bundle of `pki`, for other crates.
    pub ca_bundle: watch::Sender<String>,
    pub sessions: Arc<ClientSessions>,
    /// False on a standalone server, which takes its certificates from the caller and signs none.
    pub is_managed: bool,
}

impl Trust {
    pub fn new(pki: Pki, is_managed: bool) -> Trust {
        let sessions = Arc::new(ClientSessions::default());
        sessions.enforce(pki.state.client_policy());
        let ca_bundle = watch::Sender::new(pki.ca_pem.clone());
        Trust { pki: watch::Sender::new(Arc::new(pki)), ca_bundle, sessions, is_managed }
    }

    /// The current certificates. Renewals, revocations and CA rotations replace them.
    pub fn pki(&self) -> Arc<Pki> {
        self.pki.borrow().clone()
    }

    pub fn replace(&self, pki: Pki) {
        self.sessions.enforce(pki.state.client_policy());
        self.ca_bundle.send_replace(pki.ca_pem.clone());
        self.pki.send_replace(Arc::new(pki));
    }
}

/// Reads the state and its revision from the local replica.
pub fn stored(store: &EncryptedStore) -> Result<(TrustState, Revision), Status> {
    let snapshot = store.snapshot();
    let Some(kv) = snapshot.get(keys::TRUST_STATE.as_bytes())? else { return Ok((TrustState::default(), 0)) };
    let json = store.unwrap_secret(RECORD_NAME, &String::from_utf8_lossy(&kv.value))?;
    let unreadable = |_| Status::internal(format!("{} was written by a later version", keys::TRUST_STATE));
    Ok((serde_json::from_slice(&json).map_err(unreadable)?, kv.mod_revision))
}

/// Waits until this server has applied the cluster's latest state. Returns the result, and the state's revision.
pub async fn settled(trust: &Trust, storage: &Storage) -> Result<(Arc<Pki>, Revision), Status> {
    if !trust.is_managed {
        return Err(Status::bad_request("this server uses certificates that it does not manage"));
    }
    storage.read_barrier().await?;
    let mut applied = trust.pki.subscribe();
    loop {
        let (pki, (state, revision)) = (applied.borrow_and_update().clone(), stored(&storage.store)?);
        if pki.state == state {
            return Ok((pki, revision));
        }
        if tokio::time::timeout(APPLY_TIMEOUT, applied.changed()).await.is_err() {
            let message = "this server has not applied the latest certificate changes; see its log";
            return Err(Status::service_unavailable(message).retry_after(1));
        }
    }
}

/// Stores `state` as the next version, along with `ops`, if the record is still at `revision`.
async fn commit(storage: &Storage, mut state: TrustState, revision: Revision, mut ops: Vec<Op>) -> Result<(), Status> {
    state.version += 1;
    let value = storage.store.wrap(RECORD_NAME, &serde_json::to_vec(&state).map_err(Status::internal)?)?;
    ops.push(Op::Put { key: keys::TRUST_STATE.into(), value: value.into(), lease: None });
    ops.push(delete_prefix(keys::TRUST_CONFIRMATIONS));
    if write_if_current(storage, revision, ops).await? { Ok(()) } else { Err(conflict()) }
}

/// Returns false if the state is no longer at `revision`.
async fn write_if_current(storage: &Storage, revision: Revision, then: Vec<Op>) -> Result<bool, Status> {
    let compare = vec![Compare::ModRevision { key: keys::TRUST_STATE.into(), equals: revision }];
    let result = storage.store.txn(Txn { compare, then, otherwise: Vec::new() }).await;
    Ok(result.map_err(|error| storage.failure(error))?.succeeded)
}

fn conflict() -> Status {
    Status::too_many_requests("the certificates are being changed concurrently, please try again", 1)
}

fn delete_prefix(prefix: &str) -> Op {
    let keys::Range { start, end } = keys::Range::prefix(prefix.to_owned());
    Op::Delete { start, end: Some(end) }
}
