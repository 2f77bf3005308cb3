//! Compacts etcd and polls its alarms.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{
    Backend,
    connection::{Connection, Failure},
    keys,
};
use crate::etcd::messages::AlarmType;

/// etcd has no watch on alarms.
const ALARM_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Since etcd 3.5.28 and 3.6.9.
const COMPACTION_DENIED: &str = "permission denied: grant etcd's role root to the user of --datastore-certfile, or run \
                                 etcd with --auto-compaction-retention and set --datastore-compaction-interval to 0";

#[derive(Debug, Clone, Default)]
pub struct Health {
    /// etcd's names, such as `NOSPACE`, as of the last successful poll.
    pub alarms: BTreeSet<&'static str>,
    /// Why the last compaction failed. Only the leader compacts.
    pub compaction_error: Option<String>,
}

impl Backend {
    /// On the leader, compacts etcd to the revision of one interval ago, as kube-apiserver does.
    pub(super) async fn compact_periodically(&self) -> Infallible {
        let Some(interval) = self.datastore.compaction_interval else { std::future::pending().await };
        loop {
            let revision = self.mirrored_etcd_revision();
            sleep(interval).await;
            let is_due = revision != 0 && self.shared.membership.borrow().is_leader();
            let error = if is_due { self.compact(revision).await.err().and_then(compaction_error) } else { None };
            if let Some(error) = &error {
                tracing::warn!(%error, "failed to compact etcd");
            }
            self.health.lock().compaction_error = error;
        }
    }

    async fn compact(&self, revision: i64) -> Result<(), Failure> {
        self.connected().await.compact(revision).await.map(drop)
    }

    /// Uses a connection of its own: the mirror has none to a corrupt etcd, and a failed poll must start no failover.
    pub(super) async fn poll_alarms(&self) -> Infallible {
        loop {
            for endpoint in &self.datastore.endpoints {
                let Err(failure) = self.poll_member(endpoint).await;
                tracing::debug!(endpoint, %failure, "failed to list etcd's alarms");
            }
            sleep(ALARM_POLL_INTERVAL).await;
        }
    }

    async fn poll_member(&self, endpoint: &str) -> Result<Infallible, Failure> {
        let connection = Connection::new(&self.datastore, endpoint)?;
        loop {
            let alarms = self.list_alarms(&connection).await?;
            let previous = std::mem::replace(&mut self.health.lock().alarms, alarms.clone());
            for alarm in alarms.difference(&previous) {
                tracing::error!("etcd has raised the alarm {alarm}, and refuses writes: see `minik8s status`");
            }
            sleep(ALARM_POLL_INTERVAL).await;
        }
    }

    async fn list_alarms(&self, connection: &Connection) -> Result<BTreeSet<&'static str>, Failure> {
        match connection.alarms().await {
            Ok(response) => Ok(response.alarms.iter().map(|member| member.alarm().as_str_name()).collect()),
            // A write shows any user that etcd is full. Only a loaded mirror proves that the prefix is this cluster's.
            Err(Failure::PermissionDenied) if *self.mirrored.borrow() != 0 => {
                match connection.put(self.keyspace.key(keys::MARKER), String::new(), None).await {
                    Err(Failure::NoSpace) => Ok([AlarmType::Nospace.as_str_name()].into()),
                    result => result.map(|_| BTreeSet::new()),
                }
            }
            Err(failure) => Err(failure),
        }
    }
}

fn compaction_error(failure: Failure) -> Option<String> {
    match failure {
        Failure::Compacted => None,
        Failure::PermissionDenied => Some(COMPACTION_DENIED.to_owned()),
        failure => Some(failure.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_compaction_names_both_remedies() {
        let denial = tonic::Status::permission_denied("etcdserver: permission denied");
        let message = compaction_error(denial.into()).expect("an error");
        assert!(message.contains("role root") && message.contains("--auto-compaction-retention"), "{message}");
        assert_eq!(compaction_error(Failure::Compacted), None);
    }
}
