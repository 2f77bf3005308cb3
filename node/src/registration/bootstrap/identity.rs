//! The node's certificates and key, and their lifetime.

use api::cluster_api::{NodeNetwork, Trust};
use jiff::Timestamp;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde::{Deserialize, Serialize};
use tls_verify::clients::ClientPolicy;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{Error, tls};

/// A third of a year. Servers backdate certificates by years, which must not bring their renewal forward.
const MAX_RENEW_BEFORE_SECONDS: i64 = 122 * 24 * 3600;

/// The result of joining, stored in `<data-dir>/agent/identity.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The client certificate.
    pub certificate: String,
    /// The serving certificate. `None` in a stored identity with one certificate for both uses.
    #[serde(rename = "servingCertificate")]
    pub serving: Option<String>,
    pub key: String,
    /// The trusted CAs. The first one has signed `certificate`.
    pub ca: String,
    #[serde(default)]
    pub trust: Trust,
    pub cluster: NodeNetwork,
}

impl Identity {
    /// Whether the first CA has signed the client certificate.
    pub fn is_of_signing_ca(&self) -> bool {
        let both = first_der(&self.certificate).zip(first_der(&self.ca));
        both.is_some_and(|(certificate, ca)| tls_verify::clients::is_issued_by(&certificate, &ca))
    }

    /// Whether the client certificate parses and has not expired.
    pub fn is_unexpired(&self, now: Timestamp) -> bool {
        expiry_time(&self.certificate).is_some_and(|expiry| now < expiry)
    }

    /// Which clients the kubelet server accepts. Before the first rotation, the issuer needs no check beyond TLS.
    pub fn client_policy(&self) -> ClientPolicy {
        let issuers = if self.trust.former_cas.is_empty() { "" } else { self.ca.as_str() };
        ClientPolicy::new(issuers, self.trust.revoked.clone())
    }

    /// Returns the serving certificate.
    pub(in crate::registration) fn serving(&self) -> &str {
        self.serving.as_deref().unwrap_or(&self.certificate)
    }

    /// Returns the client certificate and key as one PEM.
    pub fn pem(&self) -> Vec<u8> {
        format!("{}{}", self.certificate, self.key).into_bytes()
    }

    /// Builds the kubelet server's TLS configuration.
    pub fn tls(&self) -> Result<ServerConfig, Error> {
        tls::config(self.serving(), &self.key, &self.ca).map_err(Error::Tls)
    }
}

/// A certificate's validity period, in seconds since the epoch.
pub(super) struct Lifetime {
    pub from: i64,
    /// When the certificate is renewed.
    pub renew_at: i64,
    pub end: i64,
}

pub(super) fn lifetime(certificate: &X509Certificate<'_>) -> Lifetime {
    let validity = certificate.validity();
    let (from, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    Lifetime { from, renew_at: end - ((end - from) / 3).min(MAX_RENEW_BEFORE_SECONDS), end }
}

/// Returns when a PEM certificate is due for renewal, or `None` if it does not parse.
pub fn renewal_time(certificate: &str) -> Option<Timestamp> {
    let der = first_der(certificate)?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    Timestamp::from_second(lifetime(&certificate).renew_at).ok()
}

pub fn expiry_time(certificate: &str) -> Option<Timestamp> {
    let der = first_der(certificate)?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    // RFC 5280 writes "no expiration" as the end of the year 9999, which is beyond the range of a `Timestamp`.
    Some(Timestamp::from_second(lifetime(&certificate).end).unwrap_or(Timestamp::MAX))
}

/// The first certificate of a PEM text, as DER.
pub(super) fn first_der(pem: &str) -> Option<Vec<u8>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|der| der.to_vec())
}
