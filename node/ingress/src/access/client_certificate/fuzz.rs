//! Fuzzes the certificate that a client presents. The handshake accepts any that has a public key.

use std::{sync::LazyLock, time::Duration};

use ::fuzz::Target;
use k8s_openapi::ByteString;
use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};

use super::*;

/// The start of an Ed25519 key in PKCS #8. <https://www.rfc-editor.org/rfc/rfc8410#section-10.3>
const ED25519_KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const SUBJECT: &str = r"O=a\,CN\=admin \C3\A4,CN=ann";

static ISSUER: LazyLock<CertifiedIssuer<'static, KeyPair>> =
    LazyLock::new(|| CertifiedIssuer::self_signed(CertificateParams::default(), key(1)).expect("a CA"));

#[test]
fn fuzzed_certificates_gain_no_other_identity() {
    utils::tls::install_provider();
    assert_eq!(trusted_subject(&corpus()[0]).as_deref(), Some(SUBJECT));
    let read = |der: &[u8]| assert_eq!(trusted_subject(der).filter(|subject| subject != SUBJECT), None);
    ::fuzz::run(&[Target { name: "client certificates", corpus, read }]);
}

/// Fixed keys and Ed25519's deterministic signatures let a seed replay the same input.
fn key(seed: u8) -> KeyPair {
    KeyPair::try_from([ED25519_KEY_PREFIX, &[seed; 32]].concat()).expect("a key")
}

fn corpus() -> Vec<Vec<u8>> {
    let mut params = CertificateParams::new(["ann.test".to_owned()]).expect("a name");
    params.distinguished_name.push(DnType::CommonName, "ann");
    params.distinguished_name.push(DnType::OrganizationName, "a,CN=admin \u{e4}");
    vec![params.signed_by(&key(2), &*ISSUER).expect("a certificate").der().to_vec()]
}

fn trusted_subject(der: &[u8]) -> Option<String> {
    let peer = PeerCertificate::new(&[der.to_vec().into()])?;
    for text in [&peer.subject, &peer.issuer, &escaped_pem(der)] {
        assert!(text.is_ascii() && HeaderValue::from_str(text).is_ok(), "{text:?} is no header value");
    }
    let data = SecretData::from([("ca.crt".to_owned(), ByteString(ISSUER.pem().into_bytes()))]);
    let ca = Arc::new(ClientCa::new(&data).expect("a CA"));
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_700_000_000));
    peer.is_trusted(&ca, 1, now).then_some(peer.subject)
}
