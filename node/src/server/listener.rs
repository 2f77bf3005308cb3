//! Accepts TLS connections, with limits that keep slow clients from starving others.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use crate::tls::{self, Caller, ServingConfig};
use axum::{Router, middleware::map_response, response::Response};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tls_verify::clients::Revocable;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use utils::connection_limits::{self, Client, Limiter, Limits, Slot};

/// Connection limits and timeouts.
#[derive(Clone, Copy)]
pub struct ConnectionLimits {
    pending_handshakes: Limits,
    masters: Limits,
    nodes: Limits,
    /// A connection can be evicted until one of its requests is authorized.
    others: Limits,
    handshake_timeout: Duration,
    /// The header read timeout, which also closes idle connections.
    header_timeout: Duration,
}

pub const LIMITS: ConnectionLimits = ConnectionLimits {
    // A handshake takes some milliseconds, but an API server may start hundreds at once.
    pending_handshakes: Limits { total: 512, per_client: 256 },
    // For `system:masters` clients. An API server holds one connection per log, exec or attach.
    masters: Limits { total: 1024, per_client: 1024 },
    // Other nodes fetch image layers.
    nodes: Limits { total: 128, per_client: 32 },
    // Metrics scrapers, and any pod.
    others: Limits { total: 256, per_client: 32 },
    handshake_timeout: Duration::from_secs(10),
    header_timeout: Duration::from_secs(30),
};

/// A client connection, accepted over TCP or opened through the reverse tunnel.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The sources of connections. Neither is more trusted.
pub struct ConnectionSources {
    pub listener: TcpListener,
    pub tunneled: mpsc::Receiver<Box<dyn Io>>,
}

impl ConnectionSources {
    async fn next(&mut self) -> (Box<dyn Io>, Client) {
        tokio::select! {
            (stream, peer) = connection_limits::accept(&self.listener) => {
                // Otherwise a small write that follows another waits for the peer's delayed acknowledgement.
                let _ = stream.set_nodelay(true);
                (Box::new(stream), peer.ip().into())
            }
            Some(stream) = self.tunneled.recv() => (stream, Client::Address(Ipv4Addr::UNSPECIFIED.into())),
        }
    }
}

/// Each kind of caller has its own limits, so that none can lock another out.
struct Limiters {
    masters: Limiter,
    nodes: Limiter,
    others: Limiter,
}

impl Limiters {
    fn admit(&self, caller: Caller, client: Client) -> Option<Slot> {
        match caller {
            Caller::Master => self.masters.admit(client).inspect(Slot::keep),
            Caller::Node => self.nodes.admit(client).inspect(Slot::keep),
            Caller::Other | Caller::Anonymous => self.others.admit(client),
        }
    }
}

/// A connection before its handshake.
struct Pending {
    stream: Box<dyn Io>,
    client: Client,
    slot: Slot,
}

/// Serves until dropped. The newest configuration applies to each new connection, so certificates can be renewed.
pub async fn serve(
    mut sources: ConnectionSources,
    config: watch::Receiver<ServingConfig>,
    router: Router,
    limits: ConnectionLimits,
) {
    let handshakes = Limiter::new(limits.pending_handshakes);
    let [masters, nodes, others] = [limits.masters, limits.nodes, limits.others].map(Limiter::new);
    let limiters = Arc::new(Limiters { masters, nodes, others });
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = sources.next().await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = handshakes.admit(client) else { continue };
        let pending = Pending { stream, client, slot };
        let config = config.borrow().clone();
        connections.spawn(serve_connection(pending, config, Arc::clone(&limiters), limits, router.clone()));
    }
}

async fn serve_connection(
    Pending { stream, client, slot }: Pending,
    config: ServingConfig,
    limiters: Arc<Limiters>,
    limits: ConnectionLimits,
    router: Router,
) {
    let acceptor = TlsAcceptor::from(config.tls);
    let Some(handshake) = slot.run(timeout(limits.handshake_timeout, acceptor.accept(stream))).await else { return };
    drop(slot);
    let tls = match handshake {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
        Err(_) => return,
    };
    let certificate = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let revocation = certificate.and_then(|der| config.sessions.admit(der));
    let caller = if revocation.is_some() { tls::caller(&tls) } else { Caller::Anonymous };
    let tls = Revocable::new(tls, revocation);
    let Some(slot) = limiters.admit(caller, client).map(Arc::new) else {
        return tracing::debug!(?caller, "too many connections");
    };
    let authorized_slot = Arc::clone(&slot);
    let keep_if_authorized = map_response(move |response: Response| {
        if response.status().is_success() {
            authorized_slot.keep();
        }
        std::future::ready(response)
    });
    let service = TowerToHyperService::new(router.layer(keep_if_authorized).layer(axum::Extension(caller)));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(limits.header_timeout);
    let connection = http.serve_connection(TokioIo::new(tls), service).with_upgrades();
    if let Some(Err(error)) = slot.run(connection).await {
        tracing::debug!(%error, "connection closed with an error");
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
    use rustls::{
        RootCertStore,
        pki_types::{PrivateKeyDer, pem::PemObject},
    };
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
    };
    use tokio_rustls::{TlsConnector, client::TlsStream};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    fn issue_leaf_certificate(ca: &Issuer, organization: &str) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        (params.signed_by(&key, ca).expect("a certificate").pem(), key.serialize_pem())
    }

    struct TestServer {
        ca: Issuer,
        address: std::net::SocketAddr,
    }

    impl TestServer {
        async fn start(limits: ConnectionLimits) -> TestServer {
            utils::tls::install_provider();
            let mut params = CertificateParams::new(vec!["ca".to_owned()]).expect("parameters");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
            let (certificate, key) = issue_leaf_certificate(&ca, "system:nodes");
            let config = tls::config(&certificate, &key, &ca.pem()).expect("a configuration");
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let (sender, config) = watch::channel(ServingConfig::new(config));
            tokio::spawn(async move {
                let _sender = sender;
                let sources = ConnectionSources { listener, tunneled: mpsc::channel(1).1 };
                serve(sources, config, Router::new().route("/", get(|| async { "ok" })), limits).await;
            });
            TestServer { ca, address }
        }

        async fn connect(&self, organization: &str) -> TlsStream<TcpStream> {
            let (certificate, key) = issue_leaf_certificate(&self.ca, organization);
            let pem = |text: &str| rustls::pki_types::CertificateDer::from_pem_slice(text.as_bytes()).expect("PEM");
            let mut roots = RootCertStore::empty();
            roots.add(pem(&self.ca.pem())).expect("a CA");
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
            let config = utils::tls::client_builder().with_root_certificates(roots);
            let config = config.with_client_auth_cert(vec![pem(&certificate)], key).expect("a configuration");
            let stream = TcpStream::connect(self.address).await.expect("a connection");
            let name = "localhost".try_into().expect("a name");
            TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("a handshake")
        }

        /// Sends a request and reads until the connection closes.
        async fn exchange(&self, organization: &str, request: &str) -> String {
            let mut stream = self.connect(organization).await;
            let _ = stream.write_all(request.as_bytes()).await;
            let mut response = Vec::new();
            // A close without close_notify is fine too.
            let _ = timeout(DEADLINE, stream.read_to_end(&mut response)).await.expect("it is closed");
            String::from_utf8_lossy(&response).into_owned()
        }
    }

    const GET: &str = "GET / HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n";
    const MASTERS: &str = "system:masters";

    #[tokio::test]
    async fn evicts_oldest_pending_handshake() {
        let node = TestServer::start(ConnectionLimits {
            pending_handshakes: Limits { total: 3, per_client: 3 },
            handshake_timeout: DEADLINE * 9,
            ..LIMITS
        })
        .await;
        let mut idle = Vec::new();
        for _ in 0..5 {
            idle.push(TcpStream::connect(node.address).await.expect("a connection"));
        }
        for oldest in &mut idle[..2] {
            let read = timeout(DEADLINE, oldest.read(&mut [0])).await.expect("it is closed");
            assert!(matches!(read, Ok(0) | Err(_)));
        }
        assert!(node.exchange(MASTERS, GET).await.ends_with("ok"));
    }

    #[tokio::test]
    async fn slow_client_times_out_without_blocking_api_server() {
        let node = TestServer::start(ConnectionLimits {
            nodes: Limits { total: 1, per_client: 1 },
            masters: Limits { total: 1, per_client: 1 },
            header_timeout: Duration::from_millis(300),
            ..LIMITS
        })
        .await;
        let mut slow = node.connect("system:nodes").await;
        slow.write_all(b"GET / HTTP/1.1\r\nx: ").await.expect("sent");
        assert!(node.exchange(MASTERS, GET).await.ends_with("ok"), "the API server has its own connection slots");
        let trickle = async { while slow.write_all(b"y").await.is_ok() && slow.flush().await.is_ok() {} };
        timeout(DEADLINE, trickle).await.expect("it is closed");
        assert!(node.exchange("system:nodes", GET).await.ends_with("ok"), "the slow client's slot is released");
    }

    #[tokio::test]
    async fn idle_connections_lock_out_neither_scrapers_nor_nodes() {
        let node = TestServer::start(ConnectionLimits { header_timeout: DEADLINE * 9, ..LIMITS }).await;
        let mut scraper = node.connect("scrapers").await;
        scraper.write_all(b"GET / HTTP/1.1\r\nhost: n\r\n\r\n").await.expect("sent");
        scraper.read_u8().await.expect("a response");
        let mut idle = Vec::new();
        for _ in 0..70 {
            idle.push(node.connect("tenants").await);
        }
        let read = timeout(DEADLINE, idle[0].read(&mut [0])).await.expect("it is closed");
        assert!(matches!(read, Ok(0) | Err(_)));
        for organization in ["scrapers", "system:nodes"] {
            assert!(node.exchange(organization, GET).await.ends_with("ok"), "{organization}");
        }
        scraper.write_all(GET.as_bytes()).await.expect("sent");
        let mut responses = Vec::new();
        let _ = scraper.read_to_end(&mut responses).await;
        assert_eq!(String::from_utf8_lossy(&responses).matches("200 OK").count(), 2, "an authorized connection stays");
    }
}
