//! Gateways with TCP, UDP and client certificates, served by the whole proxy.

use std::{collections::BTreeMap, future::pending, net::SocketAddr, path::PathBuf};

use api::net::gateway::{CONTROLLER, GatewayGraph};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use client::{Client, Transport, transport};
use http_body_util::{BodyExt, Full};
use rcgen::{CertificateParams, CertifiedIssuer, KeyPair};
use rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer, server::WebPkiClientVerifier};
use serde_json::{Value, from_value, json};
use shared::views::{endpoint_slice::EndpointSlice, service::Service};
use tokio::{io::AsyncWriteExt, net::UdpSocket};
use tokio_rustls::TlsConnector;

use super::{ports::PortListeners, *};
use crate::{
    loader::load_all,
    routing::{self, Sources, last_known::from_lists, patterns::Patterns},
};

type Identity = rcgen::CertifiedKey<KeyPair>;

/// An API server that serves the `data` of Secrets and ConfigMaps, by name.
struct Data(Value);

impl Transport for Data {
    fn send(&self, request: http::Request<Bytes>) -> transport::ResponseFuture {
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        let Some(data) = self.0.get(name) else { return Box::pin(pending()) };
        let body = Full::new(Bytes::from(json!({"data": data}).to_string()));
        Box::pin(async move { Ok(http::Response::new(body.map_err(|never| match never {}).boxed_unsync())) })
    }
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"namespace": "n", "name": name, "uid": name}, "spec": spec})
}

fn route(name: &str, parents: Value, service: &str) -> Value {
    object(name, json!({"parentRefs": parents, "rules": [{"backendRefs": [{"name": service, "port": 1}]}]}))
}

/// Serves TCP port 1 of the Gateways `a` and `b`. The Service `web` leads to these local ports.
async fn start(mut objects: Value, data: Value, tcp_port: u16, udp_port: u16) -> (Arc<ProxyState>, SocketAddr) {
    utils::tls::install_provider();
    let client = Client::new(Data(data));
    let proxy = Arc::new(ProxyState::new(&client));
    let ports = |tcp: u16, udp: u16| json!([{"name": "u", "protocol": "UDP", "port": udp}, {"name": "t", "port": tcp}]);
    let service = object("web", json!({"ports": ports(1, 1)}));
    let slice = json!({"metadata": {"namespace": "n", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": ports(tcp_port, udp_port), "endpoints": [{"addresses": ["127.0.0.1"]}]});
    client.cache::<Service>().preload(from_value(json!([service])).expect("services"));
    client.cache::<EndpointSlice>().preload(from_value(json!([slice])).expect("slices"));
    objects["gatewayclasses"] = json!([{"metadata": {"name": "own"}, "spec": {"controllerName": CONTROLLER}}]);
    let of_gateway = |uid: &str| (("n".to_owned(), uid.to_owned()), from_value(service.clone()).expect("a service"));
    let sources = Sources {
        environment: &Default::default(),
        ingresses: &[],
        classes: &[],
        graph: GatewayGraph { objects: &from_lists(from_value(objects).expect("lists")), namespaces: &[] },
        gateway_services: &BTreeMap::from(["a", "b"].map(of_gateway)),
    };
    load_all(&client, &proxy, routing::build(&sources, &mut Patterns::default())).await;
    proxy.auth_secrets.restore(from_value(json!(proxy.auth_secrets.to_saved())).expect("saved CAs"));
    proxy.certificates.restore(proxy.certificates.key_pairs());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let listeners = PortListeners::new(Arc::clone(&proxy), PathBuf::new());
    tokio::spawn(serve(listener, Arc::new(listeners.port_state(1))));
    (proxy, address)
}

#[tokio::test]
async fn forwards_tcp_and_udp_on_one_port_by_the_oldest_route() -> io::Result<()> {
    let tcp_backend = TcpListener::bind("127.0.0.1:0").await?;
    let udp_backend = UdpSocket::bind("127.0.0.1:0").await?;
    let listeners = ["TCP", "UDP"].map(|protocol| json!({"name": protocol, "port": 1, "protocol": protocol}));
    let routes = [route("first", json!([{"name": "a"}]), "web"), route("second", json!([{"name": "a"}]), "missing")];
    let objects = json!({"tcproutes": routes, "udproutes": routes,
        "gateways": [object("a", json!({"gatewayClassName": "own", "listeners": listeners}))]});
    let (proxy, address) =
        start(objects, json!({}), tcp_backend.local_addr()?.port(), udp_backend.local_addr()?.port()).await;

    // The server speaks first, and still reads after it has closed its side.
    let mut client = TcpStream::connect(address).await?;
    let (mut server, _) = timeout(HANDSHAKE_TIMEOUT, tcp_backend.accept()).await??;
    server.write_u8(1).await?;
    server.shutdown().await?;
    assert_eq!(client.read_to_end(&mut Vec::new()).await?, 1);
    client.write_u8(2).await?;
    assert_eq!(server.read_u8().await?, 2);

    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let address = socket.local_addr()?;
    tokio::spawn(udp::serve(socket, 1, Arc::clone(&proxy)));
    let clients = [UdpSocket::bind("127.0.0.1:0").await?, UdpSocket::bind("127.0.0.1:0").await?];
    let mut buffer = vec![0; 60_000];
    let mut sources = Vec::new();
    for (client, length) in [(&clients[0], 1), (&clients[1], 0), (&clients[0], buffer.len())] {
        client.send_to(&buffer[..length], address).await?;
        let (received, source) = timeout(HANDSHAKE_TIMEOUT, udp_backend.recv_from(&mut buffer)).await??;
        udp_backend.send_to(&buffer[..received], source).await?;
        assert_eq!(timeout(HANDSHAKE_TIMEOUT, client.recv_from(&mut buffer)).await??, (length, address));
        sources.push(source);
    }
    assert!(sources[0] == sources[2] && sources[0] != sources[1], "each client keeps its own flow: {sources:?}");

    proxy.set_table(&Arc::default());
    let flows_ended = async {
        while Arc::strong_count(&proxy.flow_slots) > 1 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    Ok(timeout(HANDSHAKE_TIMEOUT, flows_ended).await?)
}

/// Returns a new CA, and a certificate that it has issued.
fn issue() -> (CertifiedIssuer<'static, KeyPair>, Identity) {
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
    let signing_key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(["web.test".to_owned()]).expect("a name");
    let cert = params.signed_by(&signing_key, &ca).expect("a certificate");
    (ca, Identity { cert, signing_key })
}

fn private_key(identity: &Identity) -> rustls::pki_types::PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der()).into()
}

/// Answers with 200 on connections with a client certificate, and with 401 on others. Keeps connections open.
async fn serve_backend(listener: TcpListener, acceptor: TlsAcceptor) -> io::Result<()> {
    loop {
        let stream = acceptor.accept(listener.accept().await?.0).await?;
        let status: u16 = if stream.get_ref().1.peer_certificates().is_some() { 200 } else { 401 };
        let service = service_fn(move |_| async move { http::Response::builder().status(status).body(String::new()) });
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn status(to: SocketAddr, sni: &'static str, host: &str, identity: Option<&Identity>) -> io::Result<String> {
    let config = tls_verify::Verifier::insecure().into_config();
    let config = match identity {
        Some(it) => config.with_client_auth_cert(vec![it.cert.der().clone()], private_key(it)).expect("a key pair"),
        None => config.with_no_client_auth(),
    };
    let stream = TcpStream::connect(to).await?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(sni.try_into().expect("a name"), stream).await?;
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await?;
    Ok(String::from_utf8_lossy(&start).replace("HTTP/1.1 ", ""))
}

#[tokio::test]
async fn validates_and_presents_client_certificates_per_gateway() -> io::Result<()> {
    utils::tls::install_provider();
    let (ca, trusted) = issue();
    let (_, stranger) = issue();
    let mut roots = RootCertStore::empty();
    roots.add(ca.der().clone()).expect("a root");
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), utils::tls::provider().into())
        .allow_unauthenticated()
        .build()
        .expect("a verifier");
    let config = utils::tls::server_builder().with_client_cert_verifier(verifier);
    let config = config.with_single_cert(vec![trusted.cert.der().clone()], private_key(&trusted)).expect("a key pair");
    let backend = TcpListener::bind("127.0.0.1:0").await?;
    let backend_port = backend.local_addr()?.port();
    tokio::spawn(serve_backend(backend, Arc::new(config).into()));
    let data = json!({"ca": {"ca.crt": ca.pem()}, "empty": {}, "client": {
        "tls.crt": BASE64_STANDARD.encode(trusted.cert.pem()),
        "tls.key": BASE64_STANDARD.encode(trusted.signing_key.serialize_pem())}});
    let config_map = |name: &str| json!({"group": "", "kind": "ConfigMap", "name": name});
    let listeners = |host: &str| json!([{"name": "l", "port": 1, "protocol": "HTTPS", "hostname": host}]);
    let requests = [
        ("a.test", "a.test", Some(&trusted)),
        ("a.test", "a.test", Some(&stranger)),
        ("a.test", "a.test", None),
        // An IP address is sent as no server name, so `b` does the handshake.
        ("127.0.0.1", "a.test", None),
        ("b.test", "b.test", None),
        // The ListenerSet of `a` names a host that `b` serves.
        ("set.test", "set.test", Some(&trusted)),
    ];
    for (mode, ca_name, expected) in [
        ("AllowValidOnly", "ca", ["200", "closed", "closed", "400", "401", "401"]),
        ("AllowInsecureFallback", "ca", ["200", "200", "200", "200", "401", "401"]),
        ("AllowValidOnly", "empty", ["closed", "closed", "closed", "503", "401", "401"]),
    ] {
        let validation = json!({"mode": mode, "caCertificateRefs": [config_map("empty"), config_map(ca_name)]});
        let tls = json!({"frontend": {"default": {"validation": validation}},
            "backend": {"clientCertificateRef": {"name": "client"}}});
        let parents = json!([{"name": "a"}, {"name": "b"}, {"kind": "ListenerSet", "name": "s"}]);
        let objects = json!({
            "gateways": [
                object("a", json!({"gatewayClassName": "own", "listeners": listeners("a.test"), "tls": tls,
                    "allowedListeners": {"namespaces": {"from": "Same"}}})),
                object("b", json!({"gatewayClassName": "own", "listeners": listeners("")})),
            ],
            "listenersets": [object("s", json!({"parentRef": {"name": "a"}, "listeners": listeners("set.test")}))],
            "httproutes": [route("r", parents, "web")],
            "backendtlspolicies": [object("p", json!({"targetRefs": [{"kind": "Service", "name": "web"}],
                "validation": {"hostname": "web.test", "caCertificateRefs": [config_map("ca")]}}))],
        });
        let (_, address) = start(objects, data.clone(), backend_port, 1).await;
        for ((sni, host, identity), expected) in requests.into_iter().zip(expected) {
            let status = timeout(HANDSHAKE_TIMEOUT, status(address, sni, host, identity)).await?;
            assert_eq!(status.as_deref().unwrap_or("closed"), expected, "{mode} {ca_name} {sni}: {status:?}");
        }
    }
    Ok(())
}
