//! TLS to backends, for BackendTLSPolicy and the `backend-protocol` annotation.

use std::{io, sync::Arc};

use rustls::{
    AlertDescription, ClientConfig, Error,
    client::Resumption,
    pki_types::ServerName,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tls_verify::{CaBundle, SubjectAltName, Verifier};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    routing::table::{BackendTls, Identity},
    upstream::tcp::ProxyStream,
};

#[derive(Clone)]
pub struct Tls {
    connector: TlsConnector,
    /// `None` sends no SNI.
    name: Option<ServerName<'static>>,
}

impl Tls {
    /// Verifies against the PEM `authorities`, or the system roots if `None`.
    pub fn new(settings: &BackendTls, authorities: Option<&str>) -> Result<Tls, String> {
        let name = ServerName::try_from(settings.server_name.clone()).map_err(|error| error.to_string())?;
        let bundle = match authorities {
            Some(pem) => CaBundle::from_pem(pem.as_bytes()).map_err(|error| format!("ca.crt: {error}"))?,
            None => CaBundle::system(),
        };
        let names = settings.identities.iter().map(|identity| match identity {
            Identity::Host(host) => SubjectAltName::Dns(host.clone()),
            Identity::Uri(uri) => SubjectAltName::Uri(uri.clone()),
        });
        Ok(Tls::from_verifier(Verifier::for_names(bundle, names.collect()), Some(name)))
    }

    /// Accepts any certificate, as ingress-nginx does; most TLS backends are self-signed.
    pub fn unverified() -> Tls {
        Tls::from_verifier(Verifier::insecure(), None)
    }

    pub fn with_client_certificate(&self, key: Arc<CertifiedKey>) -> Tls {
        let mut config = ClientConfig::clone(self.connector.config());
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key));
        // A session carries the client's identity, so its cache is not shared.
        config.resumption = Resumption::default();
        Tls { connector: TlsConnector::from(Arc::new(config)), name: self.name.clone() }
    }

    fn from_verifier(verifier: Verifier, name: Option<ServerName<'static>>) -> Tls {
        let config = verifier.into_config();
        Tls { connector: TlsConnector::from(Arc::new(config.with_no_client_auth())), name }
    }

    /// Performs the handshake, offering `protocols` by ALPN.
    pub async fn handshake(&self, stream: TcpStream, protocols: &[&str]) -> io::Result<TlsStream<ProxyStream>> {
        let protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let name = match &self.name {
            Some(name) => name.clone(),
            None => stream.peer_addr()?.ip().into(),
        };
        self.connector.with_alpn(protocols).connect(name, ProxyStream::new(stream)).await
    }
}

/// Returns whether a connection failed because the backend shares no TLS version or cipher suite with the proxy.
pub fn is_incompatible(error: &(dyn std::error::Error + 'static)) -> bool {
    let cause = error.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref::<Error>());
    matches!(
        cause,
        Some(
            Error::PeerIncompatible(_)
                | Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion)
        )
    )
}
