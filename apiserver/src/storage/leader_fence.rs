//! Fencing for controllers. A deposed leader learns of it late, and its writes would still be forwarded to the store,
//! creating duplicate pods or overcommitting a node.
//!
//! So a leader starts a term by writing one key, and every controller write is guarded by that key's revision.

use std::time::Duration;

use bytes::Bytes;
use kinds::status::Status;
use store::{Compare, Op, Revision, Txn, Watcher};

use crate::{
    request::user::Identity,
    storage::{encryption::EncryptedStore, keys},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const KEY: Bytes = Bytes::from_static(keys::TERM.as_bytes());

/// The period in which one server's controllers may write.
pub struct Term {
    /// The revision at which the key was written.
    pub(crate) number: Revision,
    /// Watches for the next write of the key, which ends this term.
    next_term: Watcher,
}

impl Term {
    /// Starts a term, ending the previous one. Retries while polled.
    pub(crate) async fn begin(store: &EncryptedStore) -> Term {
        loop {
            match Term::try_to_begin(store).await {
                Ok(Some(term)) => return term,
                Ok(None) => tracing::debug!("another server has begun a term meanwhile"),
                Err(error) => tracing::debug!(%error, "failed to start a controller term"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_to_begin(store: &EncryptedStore) -> Result<Option<Term>, store::Error> {
        // Guarded, so that a former leader's late write cannot end a newer term. The store accepts this write even when
        // it is full.
        let compare = vec![Compare::ModRevision { key: KEY, equals: current(store) }];
        let then = vec![Op::Put { key: KEY, value: Bytes::from_static(b"{}"), lease: None }];
        let result = store.txn(Txn { compare, then, otherwise: Vec::new() }).await?;
        if !result.succeeded {
            return Ok(None);
        }
        let key = keys::Range::key(KEY);
        Ok(Some(Term { number: result.revision, next_term: store.watch(key.start, key.end, result.revision + 1)? }))
    }

    /// Resolves when another term has begun, or may have.
    pub async fn ended(&mut self) {
        let _ = self.next_term.next().await;
    }
}

/// Returns the guard for this user's writes. Fails if its term is over.
pub(crate) fn fence(store: &EncryptedStore, identity: &Identity) -> Result<Option<Compare>, Status> {
    match identity.term {
        Some(term) if term != current(store) => Err(Status::service_unavailable("this server is no longer the leader")),
        term => Ok(term.map(|equals| Compare::ModRevision { key: KEY, equals })),
    }
}

/// Returns 0 before the first term.
fn current(store: &EncryptedStore) -> Revision {
    store.snapshot().sealed(&KEY).map_or(0, |kv| kv.mod_revision)
}
