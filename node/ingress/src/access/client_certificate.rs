//! Client certificates: `auth-tls-*` on an Ingress, and `spec.tls.frontend` of a Gateway.
//!
//! Each request checks the certificate against the CA of its own route or listener, so the choice of a TLS server name
//! gains a client nothing. For an Ingress, the handshake only proves that the client has its certificate's key.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderValue};
use ingress_config::{ClientAuth, VerifyClient};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use tls_verify::ClientVerifier;
use x509_parser::{
    certificate::X509Certificate,
    objects::{oid_registry, oid2abbrev},
    oid_registry::OID_PKCS9_EMAIL_ADDRESS,
    x509::{AttributeTypeAndValue, X509Name},
};

use super::secrets::{AuthSecrets, SecretData, SecretRef};
use crate::error::ProxyError;

/// How long a connection reuses a verification, and so how long it may outlast its certificate.
const VERIFICATION_SECONDS: u64 = 60;
const ESCAPED_IN_PEM: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

/// What a host requires of its clients.
#[derive(Debug)]
pub struct ClientPolicy {
    pub settings: ClientAuth,
    subject_pattern: Option<Arc<Regex>>,
}

/// `ca.crt` and `ca.crl` of a Secret.
#[derive(Debug)]
pub struct ClientCa {
    verifier: ClientVerifier,
}

/// What a Gateway's listener requires of its clients.
#[derive(Clone, Debug)]
pub struct FrontendValidation {
    pub cas: SecretRef,
    /// False with the mode `AllowInsecureFallback`.
    pub is_required: bool,
}

/// Asks for a certificate of a CA in the handshake.
#[derive(Debug)]
pub struct CertificateRequest {
    pub ca: Arc<ClientCa>,
    /// Whether the handshake fails without a valid certificate.
    pub is_required: bool,
}

/// The certificate whose key a client has proven to hold.
pub struct PeerCertificate {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    subject: String,
    issuer: String,
    verified: Mutex<Option<Verification>>,
}

struct Verification {
    ca: Arc<ClientCa>,
    intermediates: usize,
    expires: u64,
    is_trusted: bool,
}

impl ClientPolicy {
    /// If `compile` fails, no subject matches.
    pub fn new(settings: &ClientAuth, compile: impl FnOnce(&str) -> Option<Arc<Regex>>) -> ClientPolicy {
        let subject_pattern = settings.subject_pattern.as_deref().and_then(compile);
        ClientPolicy { settings: settings.clone(), subject_pattern }
    }

    /// Checks a client. Returns the headers that describe it to the backend.
    pub fn check(
        &self,
        ca: &Arc<ClientCa>,
        peer: Option<&PeerCertificate>,
        now: UnixTime,
    ) -> Result<HeaderMap, ProxyError> {
        let is_trusted = peer.map(|peer| peer.is_trusted(ca, self.settings.max_intermediates, now));
        let outcome = match (is_trusted, self.settings.verify) {
            (Some(true), _) => "SUCCESS",
            (Some(false), VerifyClient::OptionalNoCa) => "FAILED:unable to verify the first certificate",
            (Some(false), _) | (None, VerifyClient::On) => return Err(ProxyError::InvalidClientCertificate),
            (None, _) => "NONE",
        };
        let is_match =
            self.subject_pattern.as_ref().zip(peer).is_some_and(|(pattern, peer)| pattern.is_match(&peer.subject));
        if self.settings.subject_pattern.is_some() && !is_match {
            return Err(ProxyError::SubjectDenied);
        }
        let mut headers = HeaderMap::new();
        headers.insert("ssl-client-verify", HeaderValue::from_static(outcome));
        if let Some(peer) = peer {
            let value = |text: &str| HeaderValue::from_str(text).map_err(|_| ProxyError::InvalidClientCertificate);
            headers.insert("ssl-client-subject-dn", value(&peer.subject)?);
            headers.insert("ssl-client-issuer-dn", value(&peer.issuer)?);
            if self.settings.passes_certificate {
                headers.insert("ssl-client-cert", value(&escaped_pem(&peer.leaf))?);
            }
        }
        Ok(headers)
    }
}

impl FrontendValidation {
    /// Checks the client of a request. Its handshake may have been for another listener, or with earlier settings.
    pub fn check(&self, secrets: &AuthSecrets, peer: Option<&PeerCertificate>) -> Result<(), ProxyError> {
        let ca = secrets.ca(&self.cas).ok_or(ProxyError::NoAuthSecret)?;
        let is_admitted = !self.is_required || peer.is_some_and(|peer| peer.is_trusted(&ca, u32::MAX, UnixTime::now()));
        if is_admitted { Ok(()) } else { Err(ProxyError::InvalidClientCertificate) }
    }
}

impl ClientCa {
    pub fn new(data: &SecretData) -> Result<ClientCa, &'static str> {
        let pem = &data.get("ca.crt").ok_or("the key ca.crt is missing")?.0;
        let certificates: Vec<_> =
            CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|_| "ca.crt is not in PEM format")?;
        let pem = data.get("ca.crl").map_or(&[][..], |pem| &pem.0);
        let lists = CertificateRevocationListDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok();
        let lists = lists.filter(|lists| lists.is_empty() == pem.is_empty()).ok_or("ca.crl is not in PEM format")?;
        let verifier = ClientVerifier::new(certificates, lists);
        let verifier = verifier.map_err(|_| "ca.crt has no valid certificate, or ca.crl is not a version 2 CRL")?;
        Ok(ClientCa { verifier })
    }
}

impl PeerCertificate {
    pub fn new(chain: &[CertificateDer<'static>]) -> Option<PeerCertificate> {
        let (leaf, intermediates) = chain.split_first()?;
        let parsed = parse(leaf).ok()?;
        let [subject, issuer] = [parsed.subject(), parsed.issuer()].map(distinguished_name);
        Some(PeerCertificate {
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
            subject,
            issuer,
            verified: Mutex::default(),
        })
    }

    fn is_trusted(&self, ca: &Arc<ClientCa>, max_intermediates: u32, now: UnixTime) -> bool {
        let (mut verified, intermediates) =
            (self.verified.lock(), self.intermediates.len().min(max_intermediates as usize));
        if let Some(last) = &*verified
            && Arc::ptr_eq(&last.ca, ca)
            && last.intermediates == intermediates
            && now.as_secs() < last.expires
        {
            return last.is_trusted;
        }
        let is_trusted = ca.verifier.verify_client_cert(&self.leaf, &self.intermediates[..intermediates], now).is_ok();
        *verified = Some(Verification {
            ca: Arc::clone(ca),
            intermediates,
            expires: now.as_secs() + VERIFICATION_SECONDS,
            is_trusted,
        });
        is_trusted
    }
}

impl ClientCertVerifier for CertificateRequest {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.ca.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.is_required {
            return Ok(ClientCertVerified::assertion());
        }
        self.ca.verifier.verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.ca.verifier.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.ca.verifier.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.ca.verifier.supported_verify_schemes()
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

/// Formats a name as nginx does. <https://www.rfc-editor.org/rfc/rfc2253>
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> =
        name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let kind = match attribute.attr_type() {
        oid if *oid == OID_PKCS9_EMAIL_ADDRESS => "emailAddress".to_owned(),
        oid => oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned),
    };
    let escape = |byte: &u8| match char::from(*byte) {
        special @ (',' | '+' | '"' | '\\' | '<' | '>' | ';' | '=') => format!("\\{special}"),
        plain @ ' '..='~' => plain.to_string(),
        _ => format!("\\{byte:02X}"),
    };
    format!("{kind}={}", attribute.as_slice().iter().map(escape).collect::<String>())
}

fn escaped_pem(der: &[u8]) -> String {
    // 48 bytes give a line of 64 characters.
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    let pem = format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n");
    utf8_percent_encode(&pem, ESCAPED_IN_PEM).to_string()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_openapi::ByteString;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, CertifiedIssuer, KeyIdMethod, KeyPair, RevokedCertParams,
        date_time_ymd,
    };

    use super::*;

    #[test]
    fn refuses_revoked_certificates_and_unusable_lists() {
        utils::tls::install_provider();
        let new_key = || KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(CertificateParams::default(), new_key()).expect("a CA");
        let peers = [1_u64, 2].map(|serial| {
            let mut params = CertificateParams::new(["ann".to_owned()]).expect("a name");
            params.serial_number = Some(serial.into());
            let leaf = params.signed_by(&new_key(), &issuer).expect("a certificate");
            PeerCertificate::new(&[leaf.into()]).expect("a peer")
        });
        let load = |list: &str| {
            let files = [("ca.crt", issuer.pem()), ("ca.crl", list.to_owned())];
            ClientCa::new(&SecretData::from(files.map(|(key, pem)| (key.to_owned(), ByteString(pem.into_bytes())))))
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2022, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: 2_u64.into(),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&issuer).expect("a CRL").pem().expect("PEM");
        let [without_list, with_list] = ["", list.as_str()].map(|list| Arc::new(load(list).expect("a CA")));
        // The peers stay connected, so each step must also discard their cached verification.
        for (ca, year, expected) in
            [(&without_list, 2021, [true, true]), (&with_list, 2021, [true, false]), (&with_list, 2023, [false, false])]
        {
            let seconds = date_time_ymd(year, 1, 1).unix_timestamp().cast_unsigned();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            assert_eq!(peers.each_ref().map(|peer| peer.is_trusted(ca, 1, now)), expected, "{year}");
        }
        assert_eq!(load("not PEM").err(), Some("ca.crl is not in PEM format"));
    }
}
