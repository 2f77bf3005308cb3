//! A connection to one etcd member, and the ways in which its requests fail.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::stream;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tonic::{Code, Request, Status, Streaming, client::Grpc, metadata::MetadataValue, transport::Channel};
use tonic_prost::ProstCodec;

use super::{Datastore, channel};
use crate::{
    Error, LeaseId,
    etcd::messages::{
        AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
        WatchRequest, WatchResponse, alarm_request::AlarmAction, watch_request::RequestUnion,
    },
};

/// A member that takes longer for a small read or a keep-alive is replaced by the next one.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than etcd's own request timeout, so that etcd's error is the one reported.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// etcd's limit on a response. It sends up to 1,000 revisions at once to a watch that is behind.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;
const RANGE_METHOD: &str = "/etcdserverpb.KV/Range";

#[derive(Clone)]
pub struct Connection {
    pub endpoint: String,
    channel: Channel,
    /// Why the connection was given up, once it has been.
    failure: Arc<watch::Sender<Option<Failure>>>,
}

/// A bidirectional call.
pub struct Stream<Req, Res> {
    /// Dropping it closes our side of the call.
    requests: mpsc::UnboundedSender<Req>,
    pub responses: Streaming<Res>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.endpoint)
    }
}

impl Connection {
    /// The first request dials.
    pub fn new(datastore: &Datastore, endpoint: &str) -> Result<Connection, Failure> {
        let tls = datastore.read_tls().map_err(|error| Failure::Refused(error.to_string()))?;
        let channel =
            channel::open(endpoint, tls, PROBE_TIMEOUT).map_err(|error| Failure::Refused(error.to_string()))?;
        Ok(Connection { endpoint: endpoint.to_owned(), channel, failure: Arc::new(watch::Sender::new(None)) })
    }

    /// Reads one small key, linearizably.
    pub async fn get(&self, key: Vec<u8>) -> Result<RangeResponse, Failure> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        self.call(PROBE_TIMEOUT, self.unary(RANGE_METHOD, request, MAX_RESPONSE_BYTES)).await
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.request(RANGE_METHOD, request).await
    }

    /// Like [`Connection::range`], but returns `None` without reading a response of more than `max_bytes`.
    pub async fn range_within(
        &self,
        request: RangeRequest,
        max_bytes: usize,
    ) -> Result<Option<RangeResponse>, Failure> {
        // etcd has the same code for a revision that it lacks.
        let is_too_large =
            |status: &Status| status.code() == Code::OutOfRange && !status.message().starts_with("etcdserver: ");
        let range = async {
            match self.unary::<_, RangeResponse>(RANGE_METHOD, request, max_bytes.min(MAX_RESPONSE_BYTES)).await {
                Err(status) if is_too_large(&status) => Ok(None),
                response => response.map(Some),
            }
        };
        self.call(REQUEST_TIMEOUT, range).await
    }

    /// Returns etcd's revision.
    pub async fn put(&self, key: Vec<u8>, value: String, lease: Option<LeaseId>) -> Result<i64, Failure> {
        let lease = lease.map_or(0, |id| id.0 as i64);
        let request = PutRequest { key: key.into(), value: value.into(), lease, ..PutRequest::default() };
        let response: PutResponse = self.request("/etcdserverpb.KV/Put", request).await?;
        revision_of(response.header.as_ref())
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Failure> {
        self.request("/etcdserverpb.KV/Txn", request).await
    }

    pub async fn compact(&self, revision: i64) -> Result<CompactionResponse, Failure> {
        self.request("/etcdserverpb.KV/Compact", CompactionRequest { revision, physical: false }).await
    }

    pub async fn watch(&self, create: WatchCreateRequest) -> Result<Stream<WatchRequest, WatchResponse>, Failure> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.call(PROBE_TIMEOUT, self.open_stream("/etcdserverpb.Watch/Watch", request)).await
    }

    /// Rounds the TTL up to seconds.
    pub async fn grant(&self, id: Option<LeaseId>, ttl: Duration) -> Result<LeaseId, Failure> {
        let seconds = ttl.as_millis().div_ceil(1000) as i64;
        let request = LeaseGrantRequest { ttl: seconds, id: id.map_or(0, |id| id.0 as i64) };
        let response: LeaseGrantResponse = self.request("/etcdserverpb.Lease/LeaseGrant", request).await?;
        Ok(LeaseId(response.id as u64))
    }

    pub async fn keep_alive(&self, id: LeaseId) -> Result<(), Failure> {
        let exists = self.call(PROBE_TIMEOUT, self.renew(id)).await?;
        if exists { Ok(()) } else { Err(Failure::LeaseNotFound) }
    }

    /// Returns etcd's revision.
    pub async fn revoke(&self, id: LeaseId) -> Result<i64, Failure> {
        let request = LeaseRevokeRequest { id: id.0 as i64 };
        let response: LeaseRevokeResponse = self.request("/etcdserverpb.Lease/LeaseRevoke", request).await?;
        revision_of(response.header.as_ref())
    }

    pub async fn alarms(&self) -> Result<AlarmResponse, Failure> {
        let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
        self.request("/etcdserverpb.Maintenance/Alarm", request).await
    }

    /// Returns whether the lease exists.
    async fn renew(&self, id: LeaseId) -> Result<bool, Status> {
        let request = LeaseKeepAliveRequest { id: id.0 as i64 };
        let Stream { requests, mut responses } =
            self.open_stream::<_, LeaseKeepAliveResponse>("/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
        let response = responses.message().await?.ok_or_else(|| Status::unknown("the keep-alive has no response"))?;
        if response.ttl <= 0 {
            return Ok(false);
        }
        // etcd counts a cancelled stream as a failed request, so close our side and wait for it to close its own.
        drop(requests);
        responses.message().await?;
        Ok(true)
    }

    /// Makes a unary call with the usual limits.
    async fn request<Req, Res>(&self, method: &'static str, request: Req) -> Result<Res, Failure>
    where
        Req: Message + 'static,
        Res: Message + Default + 'static,
    {
        self.call(REQUEST_TIMEOUT, self.unary(method, request, MAX_RESPONSE_BYTES)).await
    }

    async fn unary<Req, Res>(&self, method: &'static str, request: Req, max_bytes: usize) -> Result<Res, Status>
    where
        Req: Message + 'static,
        Res: Message + Default + 'static,
    {
        let mut client = self.client(max_bytes).await?;
        let codec = ProstCodec::<Req, Res>::default();
        let response = client.unary(require_leader(request), PathAndQuery::from_static(method), codec).await?;
        Ok(response.into_inner())
    }

    async fn open_stream<Req, Res>(&self, method: &'static str, first: Req) -> Result<Stream<Req, Res>, Status>
    where
        Req: Message + 'static,
        Res: Message + Default + 'static,
    {
        let (requests, mut receiver) = mpsc::unbounded_channel();
        // Cannot fail: the receiver is alive.
        let _ = requests.send(first);
        let request = require_leader(stream::poll_fn(move |context| receiver.poll_recv(context)));
        let mut client = self.client(MAX_RESPONSE_BYTES).await?;
        let codec = ProstCodec::<Req, Res>::default();
        let response = client.streaming(request, PathAndQuery::from_static(method), codec).await?;
        Ok(Stream { requests, responses: response.into_inner() })
    }

    /// Returns a client that is ready for one call, and refuses a response of more than `max_bytes`.
    async fn client(&self, max_bytes: usize) -> Result<Grpc<Channel>, Status> {
        let mut client = Grpc::new(self.channel.clone()).max_decoding_message_size(max_bytes);
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(client)
    }

    /// Sends a request once. Gives the connection up if another member might do better.
    async fn call<T>(&self, limit: Duration, request: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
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

/// Without this, a watch on a partitioned member would stay open and silent.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

pub fn revision_of(header: Option<&ResponseHeader>) -> Result<i64, Failure> {
    header.map(|header| header.revision).ok_or_else(|| Failure::Unknown("the response has no header".to_owned()))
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

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::from_message(status.message())
            .unwrap_or_else(|| Failure::Unknown(root_cause(&status).unwrap_or_else(|| status.message().into())))
    }
}

fn root_cause(error: &dyn std::error::Error) -> Option<String> {
    let cause = error.source()?;
    root_cause(cause).or_else(|| Some(cause.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Store, etcd};

    #[tokio::test]
    async fn watch_sees_a_lease_end_that_can_no_longer_be_renewed() {
        let store = Store::in_memory(Config::new("")).await.unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(etcd::serve(store, Arc::new(etcd::SingleMember), listener, || None, std::future::pending()));
        let connection = Connection::new(&Datastore::new(vec![url.clone()]), &url).unwrap();
        let lease = connection.grant(None, Duration::from_secs(60)).await.unwrap();
        let written = connection.put(b"a".to_vec(), "1".to_owned(), Some(lease)).await.unwrap();
        let create = WatchCreateRequest { key: "a".into(), start_revision: written + 1, ..Default::default() };
        let mut watch = connection.watch(create).await.unwrap();
        assert!(watch.responses.message().await.unwrap().unwrap().created);

        connection.keep_alive(lease).await.unwrap();
        connection.revoke(lease).await.unwrap();
        assert_eq!(watch.responses.message().await.unwrap().unwrap().events.len(), 1);
        assert!(matches!(connection.keep_alive(lease).await, Err(Failure::LeaseNotFound)));
        assert!(connection.is_usable());
    }

    #[test]
    fn errors_after_a_proposal_leave_the_outcome_unknown() {
        for message in ["etcdserver: request timed out", "etcdserver: leader changed", "etcdserver: server stopped"] {
            assert!(Failure::from_message(message).is_none(), "{message}");
        }
        assert!(matches!(Failure::from_message("etcdserver: no leader"), Some(Failure::Unavailable)));
    }
}
