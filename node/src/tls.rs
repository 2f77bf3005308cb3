//! The kubelet server's TLS configuration, and classification of clients by certificate.

use std::sync::Arc;

use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tls_verify::{ClientVerifier, clients::ClientSessions};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::server::TlsStream;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The organization of the API server's certificate.
const MASTERS: &str = "system:masters";
const NODES: &str = "system:nodes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A member of `system:masters`, such as the API server.
    Master,
    /// A member of `system:nodes`.
    Node,
    /// Any other client with a valid certificate.
    Other,
    /// A client without a certificate.
    Anonymous,
}

/// What the listener needs for a new connection.
#[derive(Clone)]
pub struct ServingConfig {
    pub tls: Arc<ServerConfig>,
    /// Kept when `tls` is replaced.
    pub sessions: Arc<ClientSessions>,
}

impl ServingConfig {
    pub fn new(tls: ServerConfig) -> ServingConfig {
        ServingConfig { tls: Arc::new(tls), sessions: Arc::default() }
    }
}

/// A certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// Builds a server config from PEM inputs. Client certificates are optional, and must be from `ca`.
pub fn config(certificate: &str, key: &str, ca: &str) -> Result<ServerConfig, TlsError> {
    let invalid = |subject: &str, error: &dyn std::fmt::Display| TlsError(format!("{subject}: {error}"));
    let certificates = |pem: &str| -> Result<Vec<CertificateDer<'static>>, TlsError> {
        CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|e| invalid("a certificate", &e))
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| invalid("the key", &e))?;
    let verifier = ClientVerifier::new(certificates(ca)?, Vec::new()).map_err(|e| invalid("the CA", &e))?;
    let mut config = utils::tls::server_builder()
        .with_client_cert_verifier(Arc::new(verifier.optional()))
        .with_single_cert(certificates(certificate)?, key)
        .map_err(|e| invalid("the node's certificate", &e))?;
    // WebSocket upgrades need HTTP/1.1.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Classifies a client by its verified certificate.
pub fn caller<S: AsyncRead + AsyncWrite + Unpin>(stream: &TlsStream<S>) -> Caller {
    let (_, session) = stream.get_ref();
    let first = session.peer_certificates().and_then(|chain| chain.first());
    match first {
        None => Caller::Anonymous,
        Some(certificate) if organizations(certificate).iter().any(|o| o == MASTERS) => Caller::Master,
        Some(certificate) if organizations(certificate).iter().any(|o| o == NODES) => Caller::Node,
        Some(_) => Caller::Other,
    }
}

fn organizations(certificate: &[u8]) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    parsed.subject().iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    #[test]
    fn organizations_are_read_from_the_subject() {
        let mut params = CertificateParams::new(vec!["x".to_owned()]).expect("parameters");
        params.distinguished_name.push(DnType::OrganizationName, MASTERS);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        assert_eq!(organizations(certificate.der()), [MASTERS]);
        assert_eq!(organizations(b"nonsense"), Vec::<String>::new());
    }

    #[test]
    fn config_rejects_invalid_key_or_certificate() {
        utils::tls::install_provider();
        let mut params = CertificateParams::new(vec!["ca".to_owned()]).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
        let key = KeyPair::generate().expect("a key");
        let leaf = CertificateParams::new(vec!["node".to_owned()]).expect("parameters");
        let leaf = leaf.signed_by(&key, &ca).expect("a certificate");
        assert!(config(&leaf.pem(), &key.serialize_pem(), &ca.pem()).is_ok());
        assert!(config(&leaf.pem(), "nonsense", &ca.pem()).is_err());
        assert!(config("", &key.serialize_pem(), &ca.pem()).is_err());
    }
}
