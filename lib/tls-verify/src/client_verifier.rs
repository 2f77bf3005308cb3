//! Verifies client certificates as Go does.
//!
//! rustls refuses two kinds that OpenSSL creates by default: X.509 v1 certificates, and those that are marked as a CA.
//! Both are accepted here if a trusted CA has signed them directly.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{CryptoProvider, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime},
    server::{
        VerifierBuilderError, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{ParsedExtension, X509Extension},
    oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA},
    time::ASN1Time,
    x509::X509Version,
};

use crate::ecdsa_p521::ALGORITHMS;

/// Requires a certificate, unless it is made [`optional`](ClientVerifier::optional).
#[derive(Debug)]
pub struct ClientVerifier {
    standard: Arc<dyn ClientCertVerifier>,
    /// Empty if there are revocation lists, which only `standard` checks.
    direct_issuers: Vec<CertificateDer<'static>>,
    is_mandatory: bool,
}

impl ClientVerifier {
    /// Fails if no CA can be parsed, or a list is not a version 2 CRL.
    pub fn new(
        cas: Vec<CertificateDer<'static>>,
        revocation_lists: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<ClientVerifier, VerifierBuilderError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(cas.iter().cloned());
        let direct_issuers = if revocation_lists.is_empty() { cas } else { Vec::new() };
        let provider = CryptoProvider { signature_verification_algorithms: *ALGORITHMS, ..utils::tls::provider() };
        let standard = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(provider))
            .with_crls(revocation_lists)
            .enforce_revocation_expiration()
            .build()?;
        Ok(ClientVerifier { standard, direct_issuers, is_mandatory: true })
    }

    /// Also accepts a client without a certificate.
    pub fn optional(self) -> ClientVerifier {
        ClientVerifier { is_mandatory: false, ..self }
    }

    fn has_issued_directly(&self, leaf: &[u8], now: UnixTime) -> bool {
        let (Ok(leaf), Ok(now)) = (parse(leaf), ASN1Time::from_timestamp(now.as_secs().cast_signed())) else {
            return false;
        };
        let is_issuer = |ca: X509Certificate<'_>| {
            ca.subject().as_raw() == leaf.issuer().as_raw()
                && matches!(ca.name_constraints(), Ok(None))
                && leaf.verify_signature(Some(ca.public_key())).is_ok()
        };
        (leaf.version() == X509Version::V1 || leaf.is_ca())
            && leaf.extensions().iter().all(allows_client_auth)
            && leaf.validity().is_valid_at(now)
            && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&leaf.signature_algorithm.algorithm)
            && self.direct_issuers.iter().any(|ca| parse(ca).is_ok_and(is_issuer))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.standard.verify_client_cert(leaf, intermediates, now) {
            Err(_) if self.has_issued_directly(leaf, now) => Ok(ClientCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // For a v1 certificate, only the schemes of TLS 1.3 are accepted.
        let verified = self.standard.verify_tls12_signature(message, leaf, signature);
        verified.or_else(|_| self.verify_tls13_signature(message, leaf, signature))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &parse(leaf)?.public_key().raw.into(), signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

fn allows_client_auth(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.client_auth || usage.any,
        ParsedExtension::KeyUsage(usage) => usage.digital_signature(),
        ParsedExtension::BasicConstraints(_) | ParsedExtension::SubjectAlternativeName(_) => true,
        ParsedExtension::ParseError { .. } => false,
        _ => !extension.critical,
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    x509_parser::parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
    use rustls::pki_types::{PrivateKeyDer, pem::PemObject};
    use utils::tls::{KeyPairError, certified_key};

    use super::*;

    /// From OpenSSL 3.0: a client's certificate, its CA, and its key. Valid from 2027 for a century.
    const V1_CLIENT: &[u8] = include_bytes!("../testdata/v1-client.pem");

    fn v1_leaf_and_ca() -> [CertificateDer<'static>; 2] {
        CertificateDer::pem_slice_iter(V1_CLIENT).map(Result::unwrap).collect::<Vec<_>>().try_into().unwrap()
    }

    fn accepts(ca: &CertificateDer<'static>, leaf: &CertificateDer<'_>, year: u64) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 24 * 3600));
        ClientVerifier::new(vec![ca.clone()], Vec::new()).unwrap().verify_client_cert(leaf, &[], now).is_ok()
    }

    fn ca_params() -> CertificateParams {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    #[test]
    fn accepts_v1_certificate_only_from_its_ca_and_while_valid() {
        let [leaf, ca] = v1_leaf_and_ca();
        assert_eq!([2026, 2030, 2200].map(|year| accepts(&ca, &leaf, year)), [false, true, false]);
        let mut namesake = ca_params();
        namesake.distinguished_name.push(rcgen::DnType::CommonName, "ca");
        assert!(!accepts(namesake.self_signed(&KeyPair::generate().unwrap()).unwrap().der(), &leaf, 2030));
    }

    #[test]
    fn accepts_leaf_that_is_marked_as_ca_unless_it_has_another_purpose() {
        let ca = CertifiedIssuer::self_signed(ca_params(), KeyPair::generate().unwrap()).unwrap();
        for (usages, expected) in [(vec![], true), (vec![ExtendedKeyUsagePurpose::ServerAuth], false)] {
            let mut params = ca_params();
            params.extended_key_usages = usages;
            let leaf = params.signed_by(&KeyPair::generate().unwrap(), &ca).unwrap();
            assert_eq!(accepts(ca.der(), leaf.der(), 2030), expected);
        }
    }

    #[test]
    fn client_presents_v1_certificate_only_with_its_key() {
        let key = || PrivateKeyDer::from_pem_slice(V1_CLIENT).unwrap();
        let [leaf, ca] = v1_leaf_and_ca();
        assert!(certified_key(vec![leaf], key()).is_ok());
        assert_eq!(certified_key(vec![ca], key()).err(), Some(KeyPairError::Mismatch));
    }
}
