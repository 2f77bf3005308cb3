//! A Service with one endpoint on node `a`, which fails, and one on node `b`.

use std::future::pending;

use api::net::gateway::Protocol;
use bytes::Bytes;
use client::{Transport, transport::ResponseFuture};
use http::{Method, Request};
use serde_json::{from_value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    task::yield_now,
    time::timeout,
};

use super::{dial::ATTEMPT_DELAY, *};
use crate::{
    proxy::ProxyState,
    upstream::{
        body::RequestBody,
        pool::{SendError, UpstreamRequest},
    },
};

const RESPONSE: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";

struct NoServer;

impl Transport for NoServer {
    fn send(&self, _: Request<Bytes>) -> ResponseFuture {
        Box::pin(pending())
    }
}

struct Fixture {
    resolver: BackendResolver,
    table: RouteTable,
    to: Target,
    a: TcpListener,
    b: TcpListener,
}

impl Fixture {
    fn new() -> Fixture {
        utils::tls::install_provider();
        let resolver = ProxyState::new(&Client::new(NoServer)).backends;
        let service = json!({"metadata": {"namespace": "n", "name": "web"}, "spec": {"ports": [{"port": 80}]}});
        resolver.services.preload(vec![from_value(service).expect("a Service")]);
        let a = listen();
        let b = listen();
        resolver.slices.preload(vec![slice("a", address(&a)), slice("b", address(&b))]);
        let mut table = RouteTable::default();
        table.listener(80, "", 80, Protocol::Http);
        resolver.set_table(&table);
        let to = Target::new(Key::new("n", "web"), Port::Number(80), BackendProtocol::default());
        Fixture { resolver, table, to, a, b }
    }

    /// Selects the endpoint for a client whose session is on node `a`.
    fn select(&self) -> SelectedEndpoint {
        self.resolver.find(&self.table, &self.to, Some(endpoint_hash(address(&self.a)))).expect("an endpoint")
    }

    fn avoid(&self, nodes: &str) {
        self.resolver.set_avoided_nodes(nodes.split_whitespace().map(str::to_owned).collect());
    }

    /// Returns the endpoint that responded, or `None` if the request is to be retried.
    async fn send(&self, method: Method, selected: SelectedEndpoint) -> Option<SocketAddr> {
        let (parts, ()) = Request::builder().method(method).body(()).expect("a request").into_parts();
        let mut request = UpstreamRequest::new(parts, RequestBody::buffered(Bytes::new()));
        match self.resolver.send(&self.to, selected, &mut request).await {
            Ok(response) => response.body().endpoint,
            Err(SendError::Unsent(_)) => None,
            Err(SendError::Broken(error)) => panic!("{error}"),
        }
    }
}

/// While one connection waits in this listener's backlog, the kernel drops further attempts.
fn listen() -> TcpListener {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    socket.listen(0).expect("a listener")
}

fn address(listener: &TcpListener) -> SocketAddr {
    listener.local_addr().expect("an address")
}

fn slice(node: &str, address: SocketAddr) -> EndpointSlice {
    let slice = json!({"metadata": {"namespace": "n", "name": node, "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"port": address.port()}],
        "endpoints": [{"addresses": [address.ip()], "nodeName": node}]});
    from_value(slice).expect("a slice")
}

async fn accept_request(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = timeout(CONNECT_TIMEOUT, listener.accept()).await.expect("a client").expect("a connection");
    stream.read_u8().await.expect("a request");
    stream
}

#[tokio::test]
async fn avoided_node_is_only_the_last_resort() {
    let fixture = Fixture::new();
    for (avoided, expected) in [("", &fixture.a), ("a", &fixture.b), ("a b", &fixture.a), ("", &fixture.a)] {
        fixture.avoid(avoided);
        assert_eq!(fixture.select().peer.address, address(expected), "{avoided}");
    }
}

#[tokio::test]
async fn waiting_request_leaves_an_avoided_node_if_it_is_repeatable() {
    for (method, avoided, is_retried) in
        [(Method::GET, "a", true), (Method::POST, "a", false), (Method::GET, "b", false), (Method::GET, "a b", false)]
    {
        let fixture = Fixture::new();
        let backend = async {
            let mut stream = accept_request(&fixture.a).await;
            fixture.avoid(avoided);
            yield_now().await;
            let _ = stream.write_all(RESPONSE).await;
            stream
        };
        let (responder, _stream) = tokio::join!(fixture.send(method.clone(), fixture.select()), backend);
        assert_eq!(responder.is_none(), is_retried, "{method} {avoided}");
    }
}

#[tokio::test]
async fn unanswered_connect_goes_to_another_endpoint() {
    let fixture = Fixture::new();
    let _queued = TcpStream::connect(address(&fixture.a)).await.expect("a connection");
    let backend = async {
        let mut stream = accept_request(&fixture.b).await;
        stream.write_all(RESPONSE).await.expect("a response");
        stream
    };
    let selected = SelectedEndpoint { is_sticky: false, ..fixture.select() };
    let (responder, _stream) = tokio::join!(fixture.send(Method::POST, selected), backend);
    assert_eq!(responder, Some(address(&fixture.b)));
    assert_eq!(fixture.select().peer.address, address(&fixture.a), "the sessions of other clients stay");
}

#[tokio::test]
async fn sticky_session_waits_for_its_endpoint_until_the_node_is_avoided() {
    let fixture = Fixture::new();
    let _queued = TcpStream::connect(address(&fixture.a)).await.expect("a connection");
    let selected = fixture.select();
    let mut dial = Box::pin(fixture.resolver.dial(&fixture.to, &selected, Handshake::Passthrough));
    assert!(timeout(ATTEMPT_DELAY * 3 / 2, &mut dial).await.is_err());
    fixture.avoid("a");
    assert!(dial.await.is_err_and(|error| error.kind() != std::io::ErrorKind::TimedOut));
}
