//! A connection to one etcd member, and the ways in which its requests fail.

use std::{fmt, sync::Arc, time::Duration};

use etcd_client::{
    Channel, Client, ConnectOptions, GetOptions, GetResponse, KvClient, LeaseClient, LeaseGrantOptions,
    MaintenanceClient, PutOptions, ResponseHeader, TxnResponse, WatchClient,
};
use tokio::sync::watch;

use super::{Datastore, channel};
use crate::{Error, LeaseId};

/// A member that takes longer for a small read or a keep-alive is replaced by the next one.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than etcd's own request timeout, so that etcd's error is the one reported.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// etcd's limit on a response. It sends up to 1,000 revisions at once to a watch that is behind.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;

#[derive(Clone)]
pub struct Connection {
    pub endpoint: String,
    pub kv: KvClient,
    pub leases: LeaseClient,
    pub maintenance: MaintenanceClient,
    pub watches: WatchClient,
    /// Why the connection was given up, once it has been.
    failure: Arc<watch::Sender<Option<Failure>>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.endpoint)
    }
}

impl Connection {
    /// The first request dials.
    pub async fn new(datastore: &Datastore, endpoint: &str) -> Result<Connection, Failure> {
        // Without `require_leader`, a watch on a partitioned member would stay open and silent.
        let options = ConnectOptions::new().with_require_leader(true);
        let tls = datastore.read_tls().map_err(|error| Failure::Refused(error.to_string()))?;
        let channel =
            channel::open(endpoint, tls, PROBE_TIMEOUT).map_err(|error| Failure::Refused(error.to_string()))?;
        let client = Client::from_channel(Channel::Tonic(channel), Some(options)).await?;
        Ok(Connection {
            endpoint: endpoint.to_owned(),
            kv: client.kv_client().max_decoding_message_size(MAX_RESPONSE_BYTES),
            leases: client.lease_client(),
            maintenance: client.maintenance_client(),
            watches: client.watch_client().max_decoding_message_size(MAX_RESPONSE_BYTES),
            failure: Arc::new(watch::Sender::new(None)),
        })
    }

    /// Reads one small key, linearizably.
    pub async fn get(&self, key: Vec<u8>) -> Result<GetResponse, Failure> {
        self.call(PROBE_TIMEOUT, self.kv.clone().get(key, None)).await
    }

    pub async fn range(&self, start: Vec<u8>, options: GetOptions) -> Result<GetResponse, Failure> {
        self.call(REQUEST_TIMEOUT, self.kv.clone().get(start, Some(options))).await
    }

    /// Like [`Connection::range`], but returns `None` without reading a response of more than `max_bytes`.
    pub async fn range_within(
        &self,
        start: Vec<u8>,
        options: GetOptions,
        max_bytes: usize,
    ) -> Result<Option<GetResponse>, Failure> {
        let mut kv = self.kv.clone().max_decoding_message_size(max_bytes.min(MAX_RESPONSE_BYTES));
        // etcd has the same code for a revision that it lacks.
        let is_too_large = |status: &tonic::Status| {
            status.code() == tonic::Code::OutOfRange && !status.message().starts_with("etcdserver: ")
        };
        let request = async {
            match kv.get(start, Some(options)).await {
                Err(etcd_client::Error::GRpcStatus(status)) if is_too_large(&status) => Ok(None),
                response => response.map(Some),
            }
        };
        self.call(REQUEST_TIMEOUT, request).await
    }

    /// Returns etcd's revision.
    pub async fn put(&self, key: Vec<u8>, value: String, lease: Option<LeaseId>) -> Result<i64, Failure> {
        let options = lease.map(|id| PutOptions::new().with_lease(id.0 as i64));
        revision_of(self.call(REQUEST_TIMEOUT, self.kv.clone().put(key, value, options)).await?.header())
    }

    pub async fn txn(&self, txn: etcd_client::Txn) -> Result<TxnResponse, Failure> {
        self.call(REQUEST_TIMEOUT, self.kv.clone().txn(txn)).await
    }

    /// Rounds the TTL up to seconds.
    pub async fn grant(&self, id: Option<LeaseId>, ttl: Duration) -> Result<LeaseId, Failure> {
        let options = id.map(|id| LeaseGrantOptions::new().with_id(id.0 as i64));
        let seconds = ttl.as_millis().div_ceil(1000) as i64;
        let granted = self.call(REQUEST_TIMEOUT, self.leases.clone().grant(seconds, options)).await?;
        Ok(LeaseId(granted.id() as u64))
    }

    pub async fn keep_alive(&self, id: LeaseId) -> Result<(), Failure> {
        let renewal = async {
            let (requests, mut responses) = self.leases.clone().keep_alive(id.0 as i64).await?;
            // etcd counts a cancelled stream as a failed request, so close our side and wait for it to close its own.
            drop(requests);
            responses.message().await
        };
        self.call(PROBE_TIMEOUT, renewal).await.map(drop)
    }

    /// Returns etcd's revision.
    pub async fn revoke(&self, id: LeaseId) -> Result<i64, Failure> {
        revision_of(self.call(REQUEST_TIMEOUT, self.leases.clone().revoke(id.0 as i64)).await?.header())
    }

    /// Sends a request once. Gives the connection up if another member might do better.
    pub async fn call<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, Failure> {
        let failure = match tokio::time::timeout(limit, request).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => Failure::from(error),
            Err(_) => Failure::Unknown(format!("no response within {limit:?}")),
        };
        if failure.is_transient() {
            self.give_up(failure.clone());
        }
        Err(failure)
    }

    /// Starts a failover. Requests in flight go on.
    pub fn give_up(&self, failure: Failure) {
        self.failure.send_replace(Some(failure));
    }

    pub fn is_usable(&self) -> bool {
        self.failure.borrow().is_none()
    }

    pub async fn given_up(&self) -> Failure {
        let mut receiver = self.failure.subscribe();
        let failure = receiver.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.expect("the connection holds the sender")
    }
}

pub fn revision_of(header: Option<&ResponseHeader>) -> Result<i64, Failure> {
    header.map(ResponseHeader::revision).ok_or_else(|| Failure::Unknown("the response has no header".to_owned()))
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    /// The member rejected the request before proposing it.
    #[error("the member has no leader, or is overloaded")]
    Unavailable,
    /// A write may have been applied, or may still be.
    #[error("{0}")]
    Unknown(String),
    #[error("the revision has been compacted")]
    Compacted,
    #[error("the lease does not exist")]
    LeaseNotFound,
    #[error("the lease already exists")]
    LeaseExists,
    #[error("the key does not exist")]
    KeyNotFound,
    #[error("the request is too large: raise etcd's --max-request-bytes")]
    TooLarge,
    #[error("database space exceeded: compact and defragment etcd, then disarm its alarm")]
    NoSpace,
    #[error("permission denied: the user of --datastore-certfile must read and write --datastore-prefix")]
    PermissionDenied,
    /// etcd's operator must act.
    #[error("{0}")]
    Refused(String),
    /// No retry can help.
    #[error(transparent)]
    Permanent(#[from] Error),
}

impl Failure {
    pub fn is_transient(&self) -> bool {
        matches!(self, Failure::Unavailable | Failure::Unknown(_))
    }

    /// As in etcd's own client, the message identifies an error, because several share each gRPC code.
    fn from_message(message: &str) -> Option<Failure> {
        let refused = |reason: &str| Failure::Refused(reason.to_owned());
        Some(match message.trim_start_matches("etcdserver: ") {
            "no leader" | "too many requests" => Failure::Unavailable,
            "mvcc: required revision has been compacted" => Failure::Compacted,
            "requested lease not found" => Failure::LeaseNotFound,
            "lease already exists" => Failure::LeaseExists,
            "key not found" => Failure::KeyNotFound,
            "request is too large" => Failure::TooLarge,
            message if message.starts_with("grpc: received message larger than max") => Failure::TooLarge,
            "too many operations in txn request" => refused("too many operations: raise etcd's --max-txn-ops"),
            "mvcc: database space exceeded" => Failure::NoSpace,
            "permission denied" | "user name is empty" => Failure::PermissionDenied,
            _ => return None,
        })
    }
}

impl From<etcd_client::Error> for Failure {
    fn from(error: etcd_client::Error) -> Failure {
        match error {
            etcd_client::Error::GRpcStatus(status) => Failure::from_message(status.message())
                .unwrap_or_else(|| Failure::Unknown(root_cause(&status).unwrap_or_else(|| status.message().into()))),
            etcd_client::Error::TransportError(error) => {
                Failure::Unknown(root_cause(&error).unwrap_or_else(|| error.to_string()))
            }
            etcd_client::Error::LeaseKeepAliveError(reason) if reason == "lease not found" => Failure::LeaseNotFound,
            other => Failure::Unknown(other.to_string()),
        }
    }
}

fn root_cause(error: &dyn std::error::Error) -> Option<String> {
    let cause = error.source()?;
    root_cause(cause).or_else(|| Some(cause.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_after_a_proposal_leave_the_outcome_unknown() {
        for message in ["etcdserver: request timed out", "etcdserver: leader changed", "etcdserver: server stopped"] {
            assert!(Failure::from_message(message).is_none(), "{message}");
        }
        assert!(matches!(Failure::from_message("etcdserver: no leader"), Some(Failure::Unavailable)));
    }
}
