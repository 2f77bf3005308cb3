//! Tests the cases that `etcdctl` cannot produce. `e2e/scenarios/etcd/etcdctl.sh` compares the rest with etcd.

use std::{net::SocketAddr, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::oneshot,
    task::JoinHandle,
};

use super::{
    connection::SHUTDOWN_GRACE,
    messages::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HealthCheckRequest,
        HealthCheckResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, SnapshotResponse, TxnRequest, TxnResponse,
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, request_op,
        watch_request,
    },
    status::Status,
    *,
};
use crate::Config;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A client of its own in-memory store.
struct Client {
    requests: SendRequest<Bytes>,
    server: Server,
}

struct Server {
    store: Store,
    address: SocketAddr,
    /// Dropping it stops the server.
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

async fn start(cluster: impl Cluster + 'static) -> Server {
    let store = Store::in_memory(Config::new("")).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = serve(store.clone(), Arc::new(cluster), listener, || None, async { drop(stopped.await) });
    Server { store, address, stop, serving: tokio::spawn(serving) }
}

/// The gRPC code and message of a failed call.
type CallError = (u16, String);

impl Client {
    async fn new() -> Client {
        Client::of(start(SingleMember).await).await
    }

    async fn of(server: Server) -> Client {
        let stream = TcpStream::connect(server.address).await.unwrap();
        // An unread stream must not block the others.
        let (mut builder, stream_window) = (h2::client::Builder::new(), 1 << 20);
        builder.initial_window_size(stream_window).initial_connection_window_size(64 * stream_window);
        let (requests, connection) = builder.handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Client { requests, server }
    }

    async fn begin(&self, path: &str) -> (SendStream<Bytes>, h2::client::ResponseFuture) {
        let mut requests = self.requests.clone().ready().await.unwrap();
        let request = Request::post(format!("http://store{path}")).body(()).unwrap();
        let (response, stream) = requests.send_request(request, false).unwrap();
        (stream, response)
    }

    async fn raw(&self, path: &str, body: Bytes) -> Result<Bytes, CallError> {
        let (mut stream, response) = self.begin(path).await;
        stream.send_data(body, true).unwrap();
        let response = response.await.unwrap();
        if let Some(rejected) = error_status(response.headers()) {
            return Err(rejected);
        }
        let mut body = response.into_body();
        let mut received = BytesMut::new();
        while let Some(data) = body.data().await {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            received.extend_from_slice(&data);
        }
        let trailers = body.trailers().await.unwrap().expect("trailers");
        assert_eq!(trailers["grpc-status"], "0");
        // Skip the gRPC prefix.
        Ok(received.freeze().slice(5..))
    }

    async fn call<A: Message + Default>(&self, path: &str, request: &impl Message) -> Result<A, CallError> {
        self.raw(path, frame(request)).await.map(|response| A::decode(response).unwrap())
    }

    async fn put(&self, key: &str, value: &str) -> i64 {
        let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        let response: PutResponse = self.call("/etcdserverpb.KV/Put", &request).await.unwrap();
        response.header.unwrap().revision
    }

    async fn stream(&self, path: &str) -> Streaming {
        let (stream, response) = self.begin(path).await;
        // The server sends headers before the first request message.
        let body = response.await.unwrap().into_body();
        Streaming { stream, body, buffer: BytesMut::new() }
    }
}

fn error_status(headers: &HeaderMap) -> Option<CallError> {
    let status = tonic::Status::from_header_map(headers)?;
    Some((status.code() as u16, status.message().to_owned()))
}

/// Encodes a message with its gRPC prefix.
fn frame(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(0);
    out.put_u32(message.encoded_len() as u32);
    message.encode(&mut out).unwrap();
    out.freeze()
}

struct Streaming {
    stream: SendStream<Bytes>,
    body: RecvStream,
    buffer: BytesMut,
}

impl Streaming {
    fn send(&mut self, request: &impl Message) {
        self.stream.send_data(frame(request), false).unwrap();
    }

    async fn next<A: Message + Default>(&mut self) -> A {
        let next = async {
            loop {
                if let Some((length, _)) = self.buffer.get(1..).and_then(|rest| rest.split_first_chunk::<4>()) {
                    let frame_length = 5 + u32::from_be_bytes(*length) as usize;
                    if self.buffer.len() >= frame_length {
                        return A::decode(self.buffer.split_to(frame_length).freeze().slice(5..)).unwrap();
                    }
                }
                let data = self.body.data().await.expect("more").unwrap();
                self.body.flow_control().release_capacity(data.len()).unwrap();
                self.buffer.extend_from_slice(&data);
            }
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, next).await.expect("a response in time")
    }

    /// Waits for the end of the responses, and returns the status.
    async fn status(mut self) -> Option<CallError> {
        let trailers = tokio::time::timeout(RESPONSE_TIMEOUT, self.body.trailers()).await.expect("trailers in time");
        error_status(&trailers.unwrap().expect("trailers"))
    }

    async fn watch(&mut self) -> WatchResponse {
        self.next().await
    }

    fn create(&mut self, create: WatchCreateRequest) {
        self.send(&WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) });
    }
}

/// Watches `start..end`, or the single key `start` if `end` is empty.
fn prefix(start: &'static str, end: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: start.into(), range_end: end.into(), ..Default::default() }
}

/// Returns a response's watch ID, revision and event keys.
fn summary(response: &WatchResponse) -> (i64, i64, Vec<&[u8]>) {
    let keys = response.events.iter().map(|event| &event.kv.as_ref().unwrap().key[..]).collect();
    (response.watch_id, response.header.as_ref().unwrap().revision, keys)
}

#[tokio::test]
async fn rejects_malformed_requests() {
    let client = Client::new().await;
    let put = PutRequest { key: "k".into(), ..Default::default() };
    let mut compressed = BytesMut::from(&frame(&put)[..]);
    compressed[0] = 1;
    let mut huge = BytesMut::new();
    huge.put_u8(0);
    huge.put_u32(3 << 20);
    // gRPC codes: 3 InvalidArgument, 8 ResourceExhausted, 9 FailedPrecondition, 12 Unimplemented, 13 Internal.
    for (path, body, code, message) in [
        ("/etcdserverpb.KV/Nothing", frame(&put), 12, "unknown method Nothing for service etcdserverpb.KV"),
        ("/", frame(&put), 12, "unknown service "),
        ("/etcdserverpb.KV/Put", compressed.freeze(), 12, &Status::COMPRESSED.message),
        ("/etcdserverpb.KV/Put", huge.freeze(), 8, "grpc: received message larger than max (3145728 vs. 2097152)"),
        ("/etcdserverpb.KV/Put", frame(&put).slice(..6), 13, "Unexpected EOF decoding stream."),
        ("/etcdserverpb.KV/Put", Bytes::new(), 13, "Missing request message."),
        ("/etcdserverpb.KV/Put", frame(&()), 3, "etcdserver: key is not provided"),
        (
            "/etcdserverpb.KV/Txn",
            frame(&TxnRequest { success: vec![RequestOp::default()], ..Default::default() }),
            3,
            "etcdserver: key not found",
        ),
        (
            "/etcdserverpb.KV/Range",
            frame(&RangeRequest { key: "k".into(), sort_order: 9, ..Default::default() }),
            3,
            "etcdserver: invalid sort option",
        ),
        ("/etcdserverpb.Auth/AuthEnable", frame(&()), 9, "etcdserver: root user does not exist"),
    ] {
        assert_eq!(client.raw(path, body).await, Err((code, message.to_owned())), "{path}");
    }
    assert_eq!(client.put("k", "v").await, 2, "the connection is still usable");
}

#[tokio::test]
async fn shutdown_does_not_wait_for_idle_clients() {
    let Server { address, stop, serving, .. } = start(SingleMember).await;
    let _silent = TcpStream::connect(address).await.unwrap();
    // This client sends the HTTP/2 preface and then ignores pings.
    let mut unresponsive = TcpStream::connect(address).await.unwrap();
    unresponsive.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    unresponsive.read_u8().await.unwrap();
    drop(stop);
    tokio::time::timeout(SHUTDOWN_GRACE, serving).await.expect("no grace is needed").unwrap();
}

#[tokio::test]
async fn shutdown_ends_streams_with_a_retryable_error() {
    let client = Client::new().await;
    let mut watch = client.stream("/etcdserverpb.Watch/Watch").await;
    watch.create(prefix("a", "b"));
    assert!(watch.watch().await.created);
    let keep_alive = client.stream("/etcdserverpb.Lease/LeaseKeepAlive").await;
    drop(client.server.stop);
    for stream in [watch, keep_alive] {
        // Code 14 is Unavailable.
        assert_eq!(stream.status().await, Some((14, "etcdserver: server stopped".to_owned())));
    }
}

#[tokio::test]
async fn canceling_a_call_ends_its_watches() {
    let client = Client::new().await;
    let mut stream = client.stream("/etcdserverpb.Watch/Watch").await;
    stream.create(prefix("a", "b"));
    assert!(stream.watch().await.created);
    // The watch outlives the client's side of the stream.
    stream.stream.send_data(Bytes::new(), true).unwrap();
    client.put("a", "v").await;
    assert_eq!(summary(&stream.watch().await), (0, 2, vec![&b"a"[..]]));
    assert_eq!(client.server.store.status().watched_ranges, 1);
    stream.stream.send_reset(h2::Reason::CANCEL);
    let released = async {
        while client.server.store.status().watched_ranges > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, released).await.expect("the watch ends");
}

#[tokio::test]
async fn limits_requests_but_not_responses() {
    let client = Client::new().await;
    let large = PutRequest { key: "k".into(), value: vec![0; grpc::MAX_REQUEST_BYTES].into(), ..Default::default() };
    let rejected = client.raw("/etcdserverpb.KV/Put", frame(&large)).await;
    assert_eq!(rejected, Err((3, "etcdserver: request is too large".to_owned())));
    // Together these exceed gRPC's usual limit of 4 MiB.
    for key in ["a1", "a2", "a3", "a4", "a5"] {
        client.put(key, &"v".repeat(1 << 20)).await;
    }
    let all = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let response: RangeResponse = client.call("/etcdserverpb.KV/Range", &all).await.unwrap();
    assert_eq!(response.kvs.len(), 5);
}

/// A cluster that has only an archive.
struct WithArchive(Bytes);

impl Cluster for WithArchive {
    fn change(&self, change: ClusterChange) -> ClusterFuture<'_, u64> {
        SingleMember.change(change)
    }

    fn archive(&self) -> ClusterFuture<'_, super::Archive> {
        let chunks = Vec::from_iter(self.0.chunks(64 << 10).map(|chunk| Ok(self.0.slice_ref(chunk))));
        let archive = super::Archive { len: self.0.len() as u64, chunks: Box::pin(futures_util::stream::iter(chunks)) };
        Box::pin(async { Ok(archive) })
    }
}

#[tokio::test]
async fn snapshot_ends_with_its_digest() {
    let archive: Bytes = (0..200_000_u32).map(|n| (n % 251) as u8).collect();
    let client = Client::of(start(WithArchive(archive.clone())).await).await;
    let (mut stream, response) = client.begin("/etcdserverpb.Maintenance/Snapshot").await;
    stream.send_data(frame(&()), true).unwrap();
    let mut stream = Streaming { stream, body: response.await.unwrap().into_body(), buffer: BytesMut::new() };
    let digest = ring::digest::digest(&ring::digest::SHA256, &archive);
    let expected = [&archive[..], digest.as_ref()].concat();
    let mut received = Vec::new();
    while received.len() < expected.len() {
        let chunk: SnapshotResponse = stream.next().await;
        received.extend_from_slice(&chunk.blob);
        assert_eq!(chunk.remaining_bytes as usize, expected.len() - received.len());
    }
    assert!(received == expected);
    assert_eq!(stream.status().await, Some((0, String::new())));
}

#[tokio::test]
async fn health() {
    let client = Client::new().await;
    let response = client.call("/grpc.health.v1.Health/Check", &HealthCheckRequest::default()).await;
    // Status 1 is SERVING.
    assert_eq!(response, Ok(HealthCheckResponse { status: 1 }));
}

#[tokio::test]
async fn nested_transactions() {
    let client = Client::new().await;
    client.put("a", "1").await;
    let op = |request| RequestOp { request: Some(request) };
    let put = |key: &'static str| {
        op(request_op::Request::RequestPut(PutRequest {
            key: key.into(),
            value: "2".into(),
            prev_kv: true,
            ..Default::default()
        }))
    };
    let older = RangeRequest { key: "a".into(), range_end: b"\0"[..].into(), revision: 2, ..Default::default() };
    let inner =
        TxnRequest { success: vec![put("b"), op(request_op::Request::RequestRange(older))], ..Default::default() };
    let outer =
        TxnRequest { success: vec![put("a"), op(request_op::Request::RequestTxn(inner))], ..Default::default() };
    let response: TxnResponse = client.call("/etcdserverpb.KV/Txn", &outer).await.unwrap();
    assert_eq!(response.header.as_ref().map(|header| header.revision), Some(3));
    use super::messages::response_op::Response;
    let [put, inner] = &response.responses[..] else { panic!("{response:?}") };
    let Some(Response::ResponsePut(put)) = &put.response else { panic!("{response:?}") };
    assert_eq!(put.prev_kv.as_ref().map(|kv| &kv.value[..]), Some(&b"1"[..]));
    let Some(Response::ResponseTxn(inner)) = &inner.response else { panic!("{response:?}") };
    let Some(Response::ResponseRange(older)) = &inner.responses[1].response else { panic!("{response:?}") };
    assert_eq!(older.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect::<Vec<_>>(), [(&b"a"[..], &b"1"[..])]);

    let future = RangeRequest { key: "a".into(), revision: 99, ..Default::default() };
    let rejected = TxnRequest {
        success: vec![self::put_op("x"), op(request_op::Request::RequestRange(future))],
        ..Default::default()
    };
    let response: Result<TxnResponse, _> = client.call("/etcdserverpb.KV/Txn", &rejected).await;
    assert_eq!(response, Err((11, Status::FUTURE.message.into_owned())));
    let x = RangeRequest { key: "x".into(), ..Default::default() };
    let response: RangeResponse = client.call("/etcdserverpb.KV/Range", &x).await.unwrap();
    assert_eq!(response.count, 0, "no operation was applied");
}

fn put_op(key: &'static str) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(PutRequest { key: key.into(), ..Default::default() })) }
}

#[tokio::test]
async fn watches_share_a_stream() {
    let client = Client::new().await;
    let mut stream = client.stream("/etcdserverpb.Watch/Watch").await;
    // Request, assigned watch ID, cancel reason.
    for (create, id, reason) in [
        (prefix("a/", "a0"), 0, ""),
        (WatchCreateRequest { watch_id: 7, ..prefix("b/", "b0") }, 7, ""),
        (
            WatchCreateRequest { watch_id: 7, ..prefix("c/", "c0") },
            -1,
            "mvcc: duplicate watch ID provided on the WatchStream",
        ),
        (prefix("b", "a"), -1, "mvcc: watcher range is empty"),
        (WatchCreateRequest { start_revision: -1, ..prefix("b", "c") }, -1, COMPACTED),
        // Filter 0 is NOPUT.
        (WatchCreateRequest { filters: vec![0], prev_kv: true, ..prefix("a/", "a0") }, 1, ""),
    ] {
        stream.create(create);
        let created = stream.watch().await;
        let found = (created.watch_id, created.created, created.canceled, &created.cancel_reason[..]);
        assert_eq!(found, (id, true, id == -1, reason));
    }
    assert_eq!(client.put("a/1", "v").await, 2);
    assert_eq!(summary(&stream.watch().await), (0, 2, vec![&b"a/1"[..]]));
    assert_eq!(client.put("b/1", "v").await, 3);
    assert_eq!(summary(&stream.watch().await), (7, 3, vec![&b"b/1"[..]]));
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let _: DeleteRangeResponse = client.call("/etcdserverpb.KV/DeleteRange", &delete).await.unwrap();
    let mut responses = [stream.watch().await, stream.watch().await];
    responses.sort_by_key(|response| response.watch_id);
    assert_eq!(summary(&responses[0]), (0, 4, vec![&b"a/1"[..]]));
    assert_eq!(responses[0].events[0].prev_kv, None);
    assert_eq!(summary(&responses[1]), (1, 4, vec![&b"a/1"[..]]), "this watch filters out puts");
    assert_eq!(responses[1].events[0].prev_kv.as_ref().map(|kv| kv.mod_revision), Some(2));
    // Type 1 is DELETE. Such an event has neither a create revision nor a value.
    let deleted = responses[1].events[0].kv.as_ref().unwrap();
    assert_eq!((responses[1].events[0].r#type, deleted.create_revision, &deleted.value[..]), (1, 0, &b""[..]));

    client.put("x", "v").await;
    stream.send(&WatchRequest {
        request_union: Some(watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {})),
    });
    assert_eq!(summary(&stream.watch().await), (-1, 5, vec![]), "progress covers all watches");
    let cancel = WatchCancelRequest { watch_id: 7 };
    stream.send(&WatchRequest { request_union: Some(watch_request::RequestUnion::CancelRequest(cancel)) });
    let canceled = stream.watch().await;
    assert_eq!((canceled.watch_id, canceled.canceled, canceled.compact_revision), (7, true, 0));
    client.put("b/2", "v").await;
    client.put("a/2", "v").await;
    assert_eq!(summary(&stream.watch().await), (0, 7, vec![&b"a/2"[..]]), "a canceled watch gets no events");
}

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

#[tokio::test]
async fn watches_from_past_revisions() {
    let client = Client::new().await;
    for n in 2..=9 {
        assert_eq!(client.put(if n == 5 { "other" } else { "a" }, "v").await, n);
    }
    let compact = CompactionRequest { revision: 4, physical: true };
    let _: CompactionResponse = client.call("/etcdserverpb.KV/Compact", &compact).await.unwrap();
    let mut stream = client.stream("/etcdserverpb.Watch/Watch").await;
    for (from, compacted) in [(3, true), (4, false), (6, false), (9, false)] {
        stream.create(WatchCreateRequest { start_revision: from, ..prefix("a", "") });
        assert!(stream.watch().await.created);
        let mut found = Vec::new();
        while found.last() != Some(&9) {
            let response = stream.watch().await;
            if compacted {
                assert_eq!((response.canceled, response.compact_revision), (true, 4));
                break;
            }
            found.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        let expected: Vec<i64> = (from..=9).filter(|&n| n != 5 && !compacted).collect();
        assert_eq!(found, expected, "from {from}");
    }
}

#[tokio::test]
async fn large_revisions_come_in_fragments() {
    let client = Client::new().await;
    let mut stream = client.stream("/etcdserverpb.Watch/Watch").await;
    stream.create(WatchCreateRequest { fragment: true, prev_kv: true, ..prefix("a", "b") });
    assert!(stream.watch().await.created);
    let value = "v".repeat(100_000);
    for round in 0..2 {
        let op = |n: usize| {
            let key = format!("a{n:02}").into();
            let put = PutRequest { key, value: value.clone().into(), ..Default::default() };
            RequestOp { request: Some(request_op::Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: (0..12).map(op).collect(), ..Default::default() };
        let _: TxnResponse = client.call("/etcdserverpb.KV/Txn", &txn).await.unwrap();
        let mut counts = Vec::new();
        loop {
            let response = stream.watch().await;
            assert!(response.encoded_len() < 2 << 20);
            counts.push(response.events.len());
            if !response.fragment {
                break;
            }
        }
        // In the second round each event also has a previous value.
        assert_eq!((counts.iter().sum::<usize>(), counts.len()), (12, 1 + round), "{counts:?}");
    }
}

#[tokio::test]
async fn slow_watch_client_does_not_block_writes() {
    let client = Client::new().await;
    let mut stream = client.stream("/etcdserverpb.Watch/Watch").await;
    stream.create(prefix("a", "b"));
    assert!(stream.watch().await.created);
    let value = "v".repeat(100_000);
    for _ in 0..200 {
        client.put("a", &value).await;
    }
    let mut found = Vec::new();
    while found.last() != Some(&201) {
        let response = stream.watch().await;
        found.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
    }
    assert_eq!(found, (2..=201).collect::<Vec<i64>>());
}

#[tokio::test]
async fn leases_are_kept_alive_on_a_stream() {
    let client = Client::new().await;
    let grant = LeaseGrantRequest { ttl: 60, id: 77 };
    let granted: LeaseGrantResponse = client.call("/etcdserverpb.Lease/LeaseGrant", &grant).await.unwrap();
    assert_eq!((granted.id, granted.ttl), (77, 60));
    let duplicate: Result<LeaseGrantResponse, _> = client.call("/etcdserverpb.Lease/LeaseGrant", &grant).await;
    assert_eq!(duplicate, Err((9, "etcdserver: lease already exists".to_owned())));
    let mut stream = client.stream("/etcdserverpb.Lease/LeaseKeepAlive").await;
    for (id, ttl) in [(77, 60), (78, 0), (77, 60)] {
        stream.send(&LeaseKeepAliveRequest { id });
        let response: LeaseKeepAliveResponse = stream.next().await;
        assert_eq!((response.id, response.ttl), (id, ttl));
    }
}

/// Mutual TLS.
mod tls {
    use std::sync::Arc;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::{
        ClientConfig, RootCertStore, ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer},
        server::WebPkiClientVerifier,
    };
    use tokio_rustls::TlsConnector;

    use super::*;

    type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

    fn new_ca() -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        (certificate.der().clone(), Issuer::new(params, key))
    }

    fn identity(issuer: &Issuer<'static, KeyPair>, name: &str) -> Identity {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, issuer).unwrap();
        (vec![certificate.der().clone()], PrivateKeyDer::try_from(key.serialize_der()).unwrap())
    }

    #[tokio::test]
    async fn requires_admin_client_certificate() {
        let (certificate, issuer) = new_ca();
        let mut roots = RootCertStore::empty();
        roots.add(certificate).unwrap();
        let (roots, provider) = (Arc::new(roots), Arc::new(utils::tls::provider()));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().unwrap();
        let (chain, key) = identity(&issuer, "localhost");
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .unwrap();
        server.alpn_protocols = vec![b"h2".to_vec()];
        let store = Store::in_memory(Config::new("")).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let open = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let sessions = open.clone();
        let admits = Arc::new(move |der: &[u8]| {
            let (sender, revoked) = tokio::sync::oneshot::channel::<()>();
            open.lock().push(sender);
            der.windows(5).any(|part| part == b"admin").then_some(revoked)
        });
        let tls = Tls { config: Arc::new(server), authorize: admits };
        let server = serve(store, Arc::new(SingleMember), listener, move || Some(tls.clone()), std::future::pending());
        let serving = tokio::spawn(server);
        for (has_certificate, is_trusted, name) in
            [(true, true, "admin"), (true, true, "node"), (true, false, "admin"), (false, false, "")]
        {
            let config = ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots.clone());
            let issuer = if is_trusted { &issuer } else { &new_ca().1 };
            let mut config = match identity(issuer, name) {
                (chain, key) if has_certificate => config.with_client_auth_cert(chain, key).unwrap(),
                _ => config.with_no_client_auth(),
            };
            config.alpn_protocols = vec![b"h2".to_vec()];
            let stream = TcpStream::connect(address).await.unwrap();
            let host = "localhost".try_into().unwrap();
            let call = async {
                let stream = TlsConnector::from(Arc::new(config)).connect(host, stream).await.ok()?;
                assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                let (requests, connection) = h2::client::handshake(stream).await.ok()?;
                let connection = tokio::spawn(connection);
                let mut requests = requests.ready().await.ok()?;
                let request = Request::post("https://localhost/grpc.health.v1.Health/Check").body(()).unwrap();
                let (response, mut stream) = requests.send_request(request, false).ok()?;
                stream.send_data(frame(&HealthCheckRequest::default()), true).ok()?;
                response.await.ok()?;
                Some((requests, connection))
            };
            let admitted = has_certificate && is_trusted && name == "admin";
            let connected = call.await;
            assert_eq!(
                connected.is_some(),
                admitted,
                "has certificate: {has_certificate}, trusted CA: {is_trusted}, name: {name:?}"
            );
            if let Some((_requests, connection)) = connected {
                sessions.lock().clear();
                let closed = tokio::time::timeout(RESPONSE_TIMEOUT, connection).await;
                assert!(closed.is_ok(), "a revocation closes the connection");
            }
        }
        serving.abort();
    }
}
