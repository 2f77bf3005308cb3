//! Executes writes and linearizable reads on etcd.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    Backend,
    connection::{Connection, Failure, REQUEST_TIMEOUT, RETRY_INTERVAL, revision_of},
    election, error, keys,
};
use crate::{
    Change, Error, LeaseId, MemberChange, Op, Txn, TxnResult, clock,
    command::{self, Command},
    mvcc::CommandOutput,
};

/// Long enough for an election in etcd and a change of member.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

type Reader = oneshot::Sender<Result<(), Error>>;

impl Backend {
    pub(super) async fn propose(&self, operation: &'static str, data: Bytes) -> Result<CommandOutput, Error> {
        let proposal = command::decode(data).map_err(|cause| Error::InvalidTxn { reason: cause.0 })?;
        self.write(operation, &proposal.command).await
    }

    pub(super) async fn change_members(&self, change: MemberChange) -> Result<CommandOutput, Error> {
        match change {
            // A server is a full member as soon as it has a record.
            MemberChange::AddLearner(_) | MemberChange::Promote(_) => Ok(CommandOutput::Done),
            MemberChange::Remove(id) => {
                let snapshot = self.shared.state().snapshot();
                let removal = Command::Txn(election::plan_removal(&snapshot, id)?);
                match self.write("membership change", &removal).await? {
                    CommandOutput::Txn(result) if result.succeeded => Ok(CommandOutput::Done),
                    _ => Err(Error::Unavailable),
                }
            }
        }
    }

    async fn write(&self, operation: &'static str, command: &Command) -> Result<CommandOutput, Error> {
        let started = clock::instant();
        let connection = timeout(FAILOVER_TIMEOUT, self.connected()).await.map_err(|_| Error::Unavailable)?;
        let result = timeout(REQUEST_TIMEOUT, self.execute(&connection, command)).await.unwrap_or_else(|_| {
            let failure = Failure::Unknown(format!("a write or its event took more than {REQUEST_TIMEOUT:?}"));
            connection.give_up(failure.clone());
            Err(failure)
        });
        result.map_err(|failure| match (failure, lease_of(command)) {
            (Failure::Permanent(error), _) => error,
            (Failure::Unavailable, _) => Error::Unavailable,
            (Failure::Unknown(_), _) => Error::Timeout { operation, waited: started.elapsed() },
            (Failure::KeyNotFound, _) => Error::KeyNotFound,
            (Failure::LeaseNotFound, Some(id)) => Error::LeaseNotFound { id },
            (Failure::LeaseExists, Some(id)) => Error::LeaseExists { id },
            (failure, _) => error(format!("the {operation} failed in etcd: {failure}")),
        })
    }

    async fn execute(&self, connection: &Connection, command: &Command) -> Result<CommandOutput, Failure> {
        match command {
            Command::Txn(txn) => {
                let response = connection.txn(self.keyspace.txn(txn)).await.map_err(|failure| explain(failure, txn))?;
                // Also after a failed comparison, so that the caller's next attempt sees the conflicting write.
                let revision = self.catch_up(revision_of(response.header.as_ref())?).await;
                let results = self.keyspace.results(txn, &response, revision);
                let results = results.ok_or_else(|| Failure::Unknown("the response is malformed".to_owned()))?;
                Ok(CommandOutput::Txn(TxnResult { succeeded: response.succeeded, revision, results }))
            }
            Command::LeaseGrant { id, ttl } => {
                let (id, ttl_ms) = (connection.grant(*id, *ttl).await?, ttl.as_millis() as u64);
                self.put(connection, &keys::lease(id), ttl_ms.to_string(), Some(id)).await?;
                Ok(CommandOutput::Lease { id, ttl_ms })
            }
            &Command::LeaseKeepAlive { id } => {
                let ttl_ms = self.lease_ttl_ms(connection, id).await?;
                connection.keep_alive(id).await?;
                self.put(connection, &keys::lease(id), ttl_ms.to_string(), Some(id)).await?;
                Ok(CommandOutput::Lease { id, ttl_ms })
            }
            &Command::LeaseRevoke { id } => {
                self.lease_ttl_ms(connection, id).await?;
                self.catch_up(connection.revoke(id).await?).await;
                Ok(CommandOutput::Done)
            }
            &Command::Compact { revision } => {
                self.catch_up(self.current_etcd_revision(connection).await?).await;
                self.shared.state().check_compaction(revision).map_err(Error::from)?;
                self.put(connection, keys::COMPACTION, revision.to_string(), None).await?;
                Ok(CommandOutput::Done)
            }
        }
    }

    /// Writes a bookkeeping key, and waits for its event.
    pub(super) async fn put(
        &self,
        connection: &Connection,
        key: &[u8],
        value: String,
        lease: Option<LeaseId>,
    ) -> Result<(), Failure> {
        self.catch_up(connection.put(self.keyspace.key(key), value, lease).await?).await;
        Ok(())
    }

    /// Also fails for a lease of another user of etcd.
    async fn lease_ttl_ms(&self, connection: &Connection, id: LeaseId) -> Result<u64, Failure> {
        let response = connection.get(self.keyspace.key(&keys::lease(id))).await?;
        let record = response.kvs.first().map(|kv| self.keyspace.record(kv));
        record.and_then(|kv| keys::parse_number(&kv)).ok_or(Failure::LeaseNotFound)
    }

    /// Answers read barriers. Those that arrive during one request to etcd share the next.
    pub(super) async fn serve_reads(&self, mut queue: mpsc::UnboundedReceiver<Reader>) {
        let mut readers = Vec::new();
        while queue.recv_many(&mut readers, usize::MAX).await > 0 {
            let result = timeout(FAILOVER_TIMEOUT, self.read_barrier()).await;
            let result = result.map_err(|_| Error::Timeout { operation: "read", waited: FAILOVER_TIMEOUT });
            for reader in readers.drain(..) {
                let _ = reader.send(result.clone());
            }
        }
    }

    async fn read_barrier(&self) {
        loop {
            if let Ok(revision) = self.current_etcd_revision(&self.connected().await).await {
                self.catch_up(revision).await;
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Names the largest value of a transaction that etcd has refused for its size.
pub fn explain(failure: Failure, txn: &Txn) -> Failure {
    if !matches!(failure, Failure::TooLarge) {
        return failure;
    }
    let puts = txn.then.iter().chain(&txn.otherwise).filter_map(|op| match op {
        Op::Put { key, value, .. } => Some((value.len(), key)),
        _ => None,
    });
    let Some((bytes, key)) = puts.max() else { return Failure::TooLarge };
    Error::TooLargeForEtcd { key: String::from_utf8_lossy(key).into_owned(), bytes }.into()
}

/// Returns the first lease that a command names, because etcd's errors name none.
fn lease_of(command: &Command) -> Option<LeaseId> {
    match command {
        Command::Txn(txn) => lease_in(txn),
        Command::LeaseGrant { id, .. } => *id,
        Command::LeaseKeepAlive { id } | Command::LeaseRevoke { id } => Some(*id),
        Command::Compact { .. } => None,
    }
}

fn lease_in(txn: &Txn) -> Option<LeaseId> {
    txn.then.iter().chain(&txn.otherwise).find_map(|op| match op {
        Op::Put { lease, .. } | Op::Update { lease: Change::Set(lease), .. } => *lease,
        Op::Txn(txn) => lease_in(txn),
        Op::Update { .. } | Op::Delete { .. } | Op::Range { .. } => None,
    })
}
