//! The HTTP client for a context: its TLS settings and its proxy.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use reporting::{Context, Error, Result, ensure};
use reqwest::{
    Client, Proxy, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    redirect::Policy,
};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tls_verify::{CaBundle, SubjectAltName, Verifier};

use crate::{
    KubeContext,
    credentials::{Credentials, TlsCredentials},
};

/// A snapshot of a large store can take minutes. An unreachable server fails earlier, at the connect timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pings end the streams of a server that hangs.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// What a client's connections are for. Only `Requests` has an overall timeout.
#[derive(Clone, Copy)]
pub enum Transport {
    Requests,
    /// Watches and logs, which share one connection.
    Streams,
    /// One request at a time on each connection, which can be upgraded.
    Http1,
}

/// A pool of connections, which is replaced when the certificates change.
pub struct Connection {
    transport: Transport,
    pool: Mutex<Option<(TlsCredentials, Client)>>,
}

impl Connection {
    pub fn new(transport: Transport) -> Connection {
        Connection { transport, pool: Mutex::default() }
    }

    pub fn client(&self, context: &KubeContext, credentials: &Credentials) -> Result<Client> {
        let mut pool = self.pool.lock();
        if let Some((_, client)) = pool.as_ref().filter(|(tls, _)| *tls == credentials.tls) {
            return Ok(client.clone());
        }
        let client = self.build(context, &credentials.tls)?;
        *pool = Some((credentials.tls.clone(), client.clone()));
        Ok(client)
    }

    fn build(&self, context: &KubeContext, credentials: &TlsCredentials) -> Result<Client> {
        let mut tls = tls_config(context, credentials)?;
        if !matches!(self.transport, Transport::Http1) {
            tls.alpn_protocols.push(b"h2".into());
        }
        tls.alpn_protocols.push(b"http/1.1".into());
        // HTTPS_PROXY is often set for a whole machine, for its registries, without an exception for the cluster.
        let mut builder = http_client::builder().no_proxy().tls_backend_preconfigured(tls);
        if let Some(url) = &context.proxy_url {
            builder = builder.proxy(proxy(url)?);
        }
        if name_in_url(context).is_some() {
            builder = builder.dns_resolver(Arc::new(ServerAddress(server_url(&context.server)?)));
        }
        builder = match self.transport {
            Transport::Requests => builder.timeout(REQUEST_TIMEOUT).tls_info(true),
            Transport::Streams => builder.http2_keep_alive_interval(PING_INTERVAL),
            Transport::Http1 => builder.http1_only(),
        };
        Ok(builder.redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT).build()?)
    }
}

pub fn url(context: &KubeContext, server: &str, path: &str) -> Result<Url> {
    let mut url = server_url(&format!("{server}{path}"))?;
    if let Some(name) = name_in_url(context) {
        url.set_host(Some(name)).ok().context("tls-server-name: not a valid host name")?;
    }
    Ok(url)
}

fn server_url(text: &str) -> Result<Url> {
    Url::parse(text).ok().context("server: not a valid URL")
}

/// reqwest takes the name for SNI from the URL. A proxy must get the server's own host, and an address is never sent,
/// so in those cases `tls-server-name` only decides which certificate is accepted.
fn name_in_url(context: &KubeContext) -> Option<&str> {
    let name = context.tls_server_name.as_deref()?;
    (context.proxy_url.is_none() && name.parse::<std::net::IpAddr>().is_err()).then_some(name)
}

/// Resolves any name to a reachable address of this URL.
struct ServerAddress(Url);

impl Resolve for ServerAddress {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = self.0.port_or_known_default().unwrap_or_default();
        Box::pin(async move {
            let address = http_client::connect(&host, port).await?.peer_addr()?;
            Ok(Box::new(std::iter::once(address)) as Addrs)
        })
    }
}

/// The error leaves out the URL, which may have a password.
fn proxy(url: &str) -> Result<Proxy> {
    let proxy = match url.split_once("://") {
        Some(("http" | "https", _)) => Proxy::all(url).ok(),
        // As in Go, the proxy resolves the server's name.
        Some(("socks5" | "socks5h", rest)) => Proxy::all(format!("socks5h://{rest}")).ok(),
        _ => None,
    };
    proxy.context("proxy-url: expected an http, https or socks5 URL")
}

fn tls_config(context: &KubeContext, credentials: &TlsCredentials) -> Result<ClientConfig> {
    let bundle = match &credentials.ca_pem {
        Some(pem) => {
            let bundle = CaBundle::from_pem(pem).ok().filter(|bundle| !bundle.is_empty());
            Some(bundle.context("cannot read the cluster CA: certificate-authority has no certificate")?)
        }
        None if context.skips_tls_verify => None,
        None => Some(CaBundle::system()),
    };
    let verifier = match (bundle, &context.tls_server_name) {
        (None, _) => Verifier::insecure(),
        (Some(bundle), None) => Verifier::new(bundle),
        (Some(bundle), Some(name)) => Verifier::for_names(bundle, vec![SubjectAltName::Dns(name.clone())]),
    };
    let Some(pem) = &credentials.identity_pem else { return Ok(verifier.into_config().with_no_client_auth()) };
    let chain = Vec::from_iter(CertificateDer::pem_slice_iter(pem).map_while(Result::ok));
    ensure!(!chain.is_empty(), "cannot read the client certificate: expected PEM");
    let key =
        PrivateKeyDer::from_pem_slice(pem).ok().context("cannot read the client certificate's key: expected PEM")?;
    utils::tls::with_client_certificate(verifier.into_config(), chain, key)
        .map_err(Error::message)
        .context("cannot use the client certificate")
}
