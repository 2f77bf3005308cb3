//! Consistent reads of the store, and the API errors for its failures.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use kinds::{kind::Kind, status::Status};
use serde_json::Value;
use store::LeaseId;
use tokio::{
    sync::Mutex,
    time::{Duration, Instant, timeout},
};

use crate::{
    error::store_failure,
    request::options::ReadConsistency,
    storage::{Storage, codec, encryption::PlainSnapshot, keys},
    util::clock,
};

/// How long a read waits for a future revision.
const REVISION_WAIT: Duration = Duration::from_secs(3);
/// Expiring objects share a lease for this long, instead of one lease each.
const LEASE_REUSE_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leader {
    Present,
    Missing,
}

/// Converts a store error. After a full timeout without a leader it omits `Retry-After`, or clients would keep retrying
/// for a minute.
fn failure(error: store::Error, leader: Leader, server_count: usize) -> Status {
    let no_leader = || {
        Status::service_unavailable(format!(
            "the cluster has no leader: more than half of its {server_count} servers have to run and reach each \
             other; `minik8s status` on a server shows which respond"
        ))
    };
    match (error, leader) {
        (store::Error::Timeout { operation: "read", .. }, Leader::Missing) => no_leader(),
        // The next leader may still commit it.
        (store::Error::Timeout { .. }, Leader::Missing) => {
            let status = no_leader();
            Status { message: format!("{}; the next leader may still commit this write", status.message), ..status }
        }
        // The request failed at once rather than after a timeout, so let the client retry: an election takes only a
        // second or two.
        (store::Error::Unavailable, Leader::Missing) => no_leader().retry_after(1),
        (store::Error::Timeout { operation: "read", waited }, Leader::Present) => {
            let message = format!("linearizable read timed out after {} s waiting for a quorum", waited.as_secs());
            Status::timeout(message, 1)
        }
        (other, _) => store_failure(other),
    }
}

/// The store lease that expiring objects currently share, and when it was granted, by TTL.
pub(super) type SharedLeases = Mutex<HashMap<Duration, (Instant, LeaseId)>>;

impl Storage {
    pub fn has_leader(&self) -> bool {
        self.store.raw().status().leader_id != 0
    }

    /// Converts a store error to an API status.
    pub fn failure(&self, error: store::Error) -> Status {
        let is_outage = matches!(error, store::Error::Unavailable | store::Error::Timeout { .. });
        if is_outage && !self.has_leader() && self.store.raw().datastore().is_some() {
            return Status::service_unavailable(format!(
                "this server cannot reach a majority of the external etcd's members, see its log: {error}"
            ));
        }
        let leader = if self.has_leader() { Leader::Present } else { Leader::Missing };
        failure(error, leader, self.store.raw().membership().borrow().ids().count())
    }

    /// Waits until this replica has applied all committed writes.
    pub async fn read_barrier(&self) -> Result<(), Status> {
        self.store.read_barrier().await.map_err(|error| self.failure(error))
    }

    /// Returns a snapshot with the requested consistency.
    pub async fn snapshot(&self, consistency: ReadConsistency) -> Result<PlainSnapshot<'_>, Status> {
        match consistency {
            ReadConsistency::Any => Ok(self.store.snapshot()),
            ReadConsistency::Latest => {
                self.read_barrier().await?;
                Ok(self.store.snapshot())
            }
            ReadConsistency::NotOlderThan(revision) => self.snapshot_since(revision).await,
            ReadConsistency::Exact(revision) => {
                let newest = self.snapshot_since(revision).await?;
                if newest.revision() == revision {
                    return Ok(newest);
                }
                self.store.snapshot_at(revision).map_err(store_failure)
            }
        }
    }

    async fn snapshot_since(&self, revision: u64) -> Result<PlainSnapshot<'_>, Status> {
        let snapshot = self.store.snapshot();
        if snapshot.revision() >= revision {
            return Ok(snapshot);
        }
        let wait_for_revision = async {
            let mut watcher = self.store.watch(Bytes::new(), Bytes::new(), revision).map_err(store_failure)?;
            loop {
                let snapshot = self.store.snapshot();
                if snapshot.revision() >= revision {
                    return Ok(snapshot);
                }
                if watcher.next().await.is_err() {
                    return Err(Status::service_unavailable("the server is stopping").retry_after(1));
                }
            }
        };
        match timeout(REVISION_WAIT, wait_for_revision).await {
            Ok(result) => result,
            Err(_) => Err(Status::revision_too_large(revision, self.store.snapshot().revision(), 1)),
        }
    }

    /// Gets an object from the local replica.
    pub fn find(&self, kind: &Arc<Kind>, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        let snapshot = self.store.snapshot();
        let kv = snapshot.get(&keys::object(kind, namespace, name))?;
        kv.map(|kv| codec::decode(&kv.value, kv.mod_revision)).transpose().map_err(Status::internal)
    }

    /// Returns a lease for objects with this TTL, if they have one.
    pub async fn lease(&self, ttl: Option<Duration>) -> Result<Option<LeaseId>, Status> {
        let Some(ttl) = ttl else { return Ok(None) };
        let mut current = self.leases.lock().await;
        if let Some((granted, id)) = current.get(&ttl)
            && granted.elapsed() < LEASE_REUSE_PERIOD
        {
            return Ok(Some(*id));
        }
        // The extra time gives the last object that shares this lease its full TTL.
        let id = self.store.lease_grant(ttl + LEASE_REUSE_PERIOD).await.map_err(|error| self.failure(error))?;
        current.insert(ttl, (clock::instant(), id));
        Ok(Some(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaderless_errors_explain_and_omit_retry_after() {
        let timed_out = |operation| store::Error::Timeout { operation, waited: Duration::from_secs(5) };
        for (error, leader, code, retry, expected) in [
            (
                timed_out("read"),
                Leader::Missing,
                503,
                None,
                "the cluster has no leader: more than half of its 3 servers",
            ),
            (timed_out("txn"), Leader::Missing, 503, None, "the next leader may still commit this write"),
            (timed_out("read"), Leader::Present, 504, Some(1), "linearizable read timed out after 5 s"),
            (timed_out("txn"), Leader::Present, 504, Some(1), "its outcome is unknown"),
            (store::Error::Unavailable, Leader::Missing, 503, Some(1), "the cluster has no leader"),
            (store::Error::Unavailable, Leader::Present, 503, Some(1), "nothing was written"),
        ] {
            let status = failure(error, leader, 3);
            assert_eq!((status.code, status.details.retry_after_seconds), (code, retry), "{}", status.message);
            assert!(status.message.contains(expected), "{}", status.message);
        }
    }
}
