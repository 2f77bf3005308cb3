//! Shows the other servers that this one runs, by a key that is attached to a lease.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{
    Backend,
    connection::{Connection, Failure, PROBE_TIMEOUT, REQUEST_TIMEOUT},
    election, keys,
};
use crate::{LeaseId, clock, shared::Role};

/// How long a dead leader goes unreplaced. Long enough to notice a silent etcd member and renew through another.
const SESSION_TTL: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct Session {
    lease: Option<LeaseId>,
    /// When the last successful renewal was sent. etcd counts the TTL from a later time.
    renewed_at: Option<Instant>,
}

impl Backend {
    pub(super) async fn maintain_session(&self) -> Infallible {
        let mut is_reported = false;
        loop {
            let connection = self.connected().await;
            match timeout(REQUEST_TIMEOUT, self.renew(&connection)).await {
                Ok(Ok(())) => is_reported = false,
                // The next connection is tried at once.
                Ok(Err(_)) if !connection.is_usable() => continue,
                Ok(Err(Failure::LeaseNotFound)) => {
                    tracing::warn!("this server's lease in etcd has expired; acquiring a new one");
                    *self.session.lock() = Session::default();
                    continue;
                }
                Ok(Err(failure)) if !is_reported => {
                    tracing::warn!(%failure, "failed to renew this server's lease in etcd; retrying");
                    is_reported = true;
                }
                Ok(Err(_)) => {}
                Err(_) => connection.give_up(Failure::Unknown("the lease renewal timed out".to_owned())),
            }
            sleep(RENEW_INTERVAL).await;
        }
    }

    async fn renew(&self, connection: &Connection) -> Result<(), Failure> {
        let sent_at = clock::instant();
        let current = self.session.lock().lease;
        let lease = match current {
            Some(lease) => connection.keep_alive(lease).await.map(|()| lease)?,
            None => connection.grant(None, SESSION_TTL).await?,
        };
        self.session.lock().lease = Some(lease);
        let key = keys::session(self.member_id);
        let attached = self.shared.state().snapshot().get(&key).and_then(|kv| kv.lease);
        if attached != Some(lease) {
            self.put(connection, &key, String::new(), Some(lease)).await?;
        }
        self.session.lock().renewed_at = Some(sent_at);
        self.publish_membership();
        Ok(())
    }

    /// Makes this server's session the youngest.
    pub(super) async fn step_down(&self) {
        let Some(lease) = self.session.lock().lease else { return };
        let key = keys::session(self.member_id);
        let rewrite = async { self.put(&self.connected().await, &key, String::new(), Some(lease)).await };
        // The caller watches the membership for the outcome.
        let _ = timeout(PROBE_TIMEOUT, rewrite).await;
    }

    pub(super) async fn end_session(&self) {
        let lease = self.session.lock().lease;
        let connection = self.connection.borrow().clone();
        if let (Some(lease), Some(connection)) = (lease, connection) {
            // If this fails, the lease expires.
            let _ = timeout(PROBE_TIMEOUT, connection.revoke(lease)).await;
        }
    }

    /// Expires the session and the history, which age without events.
    pub(super) async fn expire_periodically(&self) -> Infallible {
        loop {
            sleep(EXPIRY_CHECK_INTERVAL).await;
            self.publish_membership();
            self.trim_history();
        }
    }

    pub(super) fn publish_membership(&self) {
        let snapshot = self.shared.state().snapshot();
        let mut membership = election::membership(&snapshot, self.member_id);
        // A server that is cut off from etcd has a stale mirror, and knows no leader.
        if self.session.lock().renewed_at.is_none_or(|renewed_at| renewed_at.elapsed() >= SESSION_TTL) {
            membership.leader_id = 0;
            membership.active.clear();
        }
        let term = snapshot.get(&keys::session(membership.leader_id)).map_or(0, |kv| kv.mod_revision);
        // Never the sole leader: a write that timed out may be in etcd and not yet in the mirror.
        self.shared.gauges.set_role(Role { leader: membership.leader_id, term, is_sole_leader: false });
        self.shared.membership.send_if_modified(|published| {
            let is_changed = *published != membership;
            *published = membership;
            is_changed
        });
    }
}
