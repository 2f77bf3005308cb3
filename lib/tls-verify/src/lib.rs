//! Verifies the TLS certificates of servers that users configure: webhooks, APIServices, ingress backends, image
//! registries and S3 endpoints.
//!
//! rustls' default verifier is not enough. Users expect what Go accepts, such as a self-signed CA certificate as the
//! server's own or a P-521 key, and a BackendTLSPolicy names other identities than the server name.
//!
//! [`ClientVerifier`] is for the other direction, and [`clients`] for the revocation of client certificates.

mod client_verifier;
pub mod clients;
mod ecdsa_p521;

use std::sync::Arc;

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{
        CertificateDer, ServerName, UnixTime,
        pem::{self, PemObject},
    },
    server::ParsedCertificate,
};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

pub use self::{client_verifier::ClientVerifier, ecdsa_p521::verify_es512};

/// The certificates that a client trusts.
#[derive(Debug)]
pub struct CaBundle {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
}

impl CaBundle {
    pub fn from_pem(pem: &[u8]) -> Result<CaBundle, pem::Error> {
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map(CaBundle::new)
    }

    /// Loads the host's root certificates.
    pub fn system() -> CaBundle {
        CaBundle::new(rustls_native_certs::load_native_certs().certs)
    }

    /// Also trusts the certificates of `other`.
    pub fn merge(mut self, other: CaBundle) -> CaBundle {
        self.certificates.extend(other.certificates);
        self.roots.roots.extend(other.roots.roots);
        self
    }

    fn new(certificates: Vec<CertificateDer<'static>>) -> CaBundle {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        CaBundle { certificates, roots }
    }

    /// Tests whether the bundle has no usable certificate.
    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }
}

/// A name that a certificate is valid for.
#[derive(Debug)]
pub enum SubjectAltName {
    Dns(String),
    Uri(String),
}

#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts any certificate.
    bundle: Option<CaBundle>,
    /// If set, the certificate must have one of these in place of the server name.
    names: Option<Vec<SubjectAltName>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Accepts a certificate for the server name that `bundle` issued or contains.
    pub fn new(bundle: CaBundle) -> Verifier {
        Verifier { bundle: Some(bundle), ..Verifier::insecure() }
    }

    /// Accepts a certificate for one of `names` that `bundle` issued or contains, whatever the server name.
    pub fn for_names(bundle: CaBundle, names: Vec<SubjectAltName>) -> Verifier {
        Verifier { names: Some(names), ..Verifier::new(bundle) }
    }

    /// Accepts any certificate, as `insecureSkipTLSVerify` does.
    pub fn insecure() -> Verifier {
        Verifier { bundle: None, names: None, algorithms: *ecdsa_p521::ALGORITHMS }
    }

    /// Starts a client configuration that uses this verifier.
    pub fn into_config(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        utils::tls::client_builder().dangerous().with_custom_certificate_verifier(Arc::new(self))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(bundle) = &self.bundle else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(leaf);
        let parsed = if bundle.certificates.iter().any(|trusted| trusted == leaf) {
            verify_trusted_leaf(leaf, now)?;
            parsed?
        } else {
            let verified = parsed.and_then(|parsed| {
                let algorithms = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&parsed, &bundle.roots, intermediates, now, algorithms)?;
                Ok(parsed)
            });
            match verified {
                // webpki rejects a CA or X.509 v1 certificate as a leaf before it checks the issuer.
                Err(Error::InvalidCertificate(CertificateError::Other(_))) if is_self_signed(leaf) => {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verified => verified?,
            }
        };
        match &self.names {
            None => verify_server_name(&parsed, server_name)?,
            Some(names) if names.iter().any(|name| has_name(leaf, &parsed, name)) => {}
            Some(_) => return Err(CertificateError::NotValidForName.into()),
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Without certificate verification the signature proves nothing, and the certificate need not be parseable.
        if self.bundle.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.bundle.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Checks the validity period and the purpose of a certificate that needs no issuer.
fn verify_trusted_leaf(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? {
        Some(usage) if !usage.value.server_auth && !usage.value.any => Err(CertificateError::InvalidPurpose),
        _ => Ok(()),
    }
}

fn is_self_signed(certificate: &[u8]) -> bool {
    let parsed = parse_x509_certificate(certificate);
    parsed.is_ok_and(|(_, parsed)| parsed.issuer().as_raw() == parsed.subject().as_raw())
}

fn has_name(certificate: &[u8], parsed: &ParsedCertificate<'_>, name: &SubjectAltName) -> bool {
    match name {
        SubjectAltName::Uri(uri) => has_exact_name(certificate, &GeneralName::URI(uri)),
        // The exact comparison is for an expected name that is itself a wildcard.
        SubjectAltName::Dns(host) => {
            has_exact_name(certificate, &GeneralName::DNSName(host))
                || ServerName::try_from(host.as_str()).is_ok_and(|name| verify_server_name(parsed, &name).is_ok())
        }
    }
}

fn has_exact_name(certificate: &[u8], name: &GeneralName<'_>) -> bool {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return false };
    matches!(parsed.subject_alternative_name(), Ok(Some(names)) if names.value.general_names.contains(name))
}

#[cfg(test)]
mod tests;
