//! Certificate revocation and CA rotation. Both change one record in the store, the [`TrustState`].
//!
//! - `revocation`, `machines`, `rotation`, `credentials`: the handlers that change it
//! - `server::cert_rotation` applies it to this server, and `publish` to API objects
//! - `confirmations`: which servers and nodes have applied it
//! - `inventory`: the known client certificates
//! - `key_revocation`: ends the streams of revoked ServiceAccount tokens
//!
//! Invariant: a rotation takes a step only after every server has confirmed the previous one.

pub mod confirmations;
pub mod credentials;
pub mod inventory;
pub mod key_revocation;
pub mod machines;
pub mod publish;
pub mod revocation;
pub mod rotation;

use std::{sync::Arc, time::Duration};

use kinds::status::Status;
use store::{Compare, Op, Revision, Txn};
use tls_verify::clients::ClientSessions;
use tokio::sync::watch;

use crate::{
    error::store_failure,
    pki::{Pki, TrustState},
    storage::{Storage, encryption::EncryptedStore, keys},
};

/// The associated data of the wrapped record.
pub const RECORD_NAME: &str = "trust state";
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

/// Follows what this server has applied, without keeping the server alive.
#[derive(Clone)]
pub struct Applied {
    store: Arc<EncryptedStore>,
    pki: watch::Receiver<Arc<Pki>>,
}

impl Applied {
    pub fn new(trust: &Trust, store: Arc<EncryptedStore>) -> Applied {
        Applied { store, pki: trust.pki.subscribe() }
    }

    pub fn pki(&self) -> Arc<Pki> {
        self.pki.borrow().clone()
    }

    /// Waits until this server's files are at least as new as the state that its replica has now.
    pub async fn catch_up(&self) -> Result<(), Status> {
        let (state, _) = stored(&self.store)?;
        let mut pki = self.pki.clone();
        let applied = pki.wait_for(|pki| pki.state.version > state.version || pki.state == state);
        let is_applied = tokio::time::timeout(APPLY_TIMEOUT, applied).await.is_ok_and(|result| result.is_ok());
        if is_applied { Ok(()) } else { Err(not_applied()) }
    }
}

/// Reads the state and its revision from the local replica.
pub fn stored(store: &EncryptedStore) -> Result<(TrustState, Revision), Status> {
    let snapshot = store.raw().snapshot();
    let Some(kv) = snapshot.get(keys::TRUST_STATE.as_bytes()) else { return Ok((TrustState::default(), 0)) };
    let json = store.unwrap_secret(&snapshot, RECORD_NAME, &String::from_utf8_lossy(&kv.value))?;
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
            return Err(not_applied());
        }
    }
}

/// Stores `state` as the next version, along with `ops`, if the record is still at `revision`.
pub async fn commit(storage: &Storage, state: TrustState, revision: Revision, ops: Vec<Op>) -> Result<(), Status> {
    let txn = next_version(&storage.store, state, revision, Txn { then: ops, ..Txn::default() })?;
    let result = storage.store.txn(txn).await.map_err(|error| storage.failure(error))?;
    if result.succeeded { Ok(()) } else { Err(conflict()) }
}

/// Stores `state` as the next version in `txn`. Returns false if the record is no longer at `revision`, or another
/// condition fails.
pub async fn try_commit(
    store: &EncryptedStore,
    state: TrustState,
    revision: Revision,
    txn: Txn,
) -> Result<bool, Status> {
    let txn = next_version(store, state, revision, txn)?;
    store.txn(txn).await.map(|result| result.succeeded).map_err(store_failure)
}

fn next_version(
    store: &EncryptedStore,
    mut state: TrustState,
    revision: Revision,
    mut txn: Txn,
) -> Result<Txn, Status> {
    state.version += 1;
    let record = store.wrap_record(RECORD_NAME, &serde_json::to_vec(&state).map_err(Status::internal)?)?;
    txn.compare.extend(record.guard);
    txn.compare.push(Compare::ModRevision { key: keys::TRUST_STATE.into(), equals: revision });
    txn.then.push(Op::Put { key: keys::TRUST_STATE.into(), value: record.value, lease: None });
    txn.then.push(delete_prefix(keys::TRUST_CONFIRMATIONS));
    Ok(txn)
}

/// Returns false if the state is no longer at `revision`.
async fn write_if_current(storage: &Storage, revision: Revision, then: Vec<Op>) -> Result<bool, Status> {
    let compare = vec![Compare::ModRevision { key: keys::TRUST_STATE.into(), equals: revision }];
    let result = storage.store.txn(Txn { compare, then, otherwise: Vec::new() }).await;
    Ok(result.map_err(|error| storage.failure(error))?.succeeded)
}

fn not_applied() -> Status {
    Status::service_unavailable("this server has not applied the latest certificate changes; see its log")
        .retry_after(1)
}

fn conflict() -> Status {
    Status::too_many_requests("the certificates are being changed concurrently, please try again", 1)
}

fn delete_prefix(prefix: &str) -> Op {
    let keys::Range { start, end } = keys::Range::prefix(prefix.to_owned());
    Op::Delete { start, end: Some(end) }
}
