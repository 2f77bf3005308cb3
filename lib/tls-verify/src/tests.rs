use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType,
    date_time_ymd,
};

use super::*;

/// In January 2027.
const NOW: u64 = 1_800_000_000;
const YEAR: u64 = 365 * 24 * 3600;

fn ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.not_before, params.not_after) = (date_time_ymd(2027, 1, 1), date_time_ymd(2027, 12, 31));
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn leaf(ca: &CertifiedIssuer<'static, KeyPair>) -> CertificateDer<'static> {
    let mut params = CertificateParams::new(["a.example.com".to_owned()]).unwrap();
    params.subject_alt_names.push(SanType::URI("spiffe://a/b".try_into().unwrap()));
    params.signed_by(&KeyPair::generate().unwrap(), ca).unwrap().der().clone()
}

fn bundle(pem: &str) -> CaBundle {
    CaBundle::from_pem(pem.as_bytes()).unwrap()
}

fn verify(verifier: &Verifier, leaf: &CertificateDer<'_>, name: &str, now: u64) -> Result<(), Error> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    verifier.verify_server_cert(leaf, &[], &ServerName::try_from(name).unwrap(), &[], now).map(drop)
}

#[test]
fn checks_issuer_and_server_name() {
    let (trusted, untrusted) = (ca("ca"), ca("other"));
    let verifier = Verifier::new(bundle(&trusted.pem()));
    assert_eq!(verify(&verifier, &leaf(&trusted), "a.example.com", NOW), Ok(()));
    assert!(verify(&verifier, &leaf(&trusted), "b.example.com", NOW).is_err());
    assert!(verify(&verifier, &leaf(&untrusted), "a.example.com", NOW).is_err());
    assert!(verify(&Verifier::new(bundle("")), &leaf(&trusted), "a.example.com", NOW).is_err());
    assert_eq!(verify(&Verifier::insecure(), &leaf(&untrusted), "b.example.com", NOW), Ok(()));
}

#[test]
fn accepts_a_ca_certificate_as_leaf_only_if_it_is_in_the_bundle() {
    let (trusted, untrusted) = (ca("webhook"), ca("webhook"));
    let verifier = Verifier::new(bundle(&trusted.pem()));
    assert_eq!(verify(&verifier, trusted.der(), "webhook", NOW), Ok(()));
    assert!(verify(&verifier, trusted.der(), "other", NOW).is_err());
    assert_eq!(verify(&verifier, trusted.der(), "webhook", NOW - YEAR), Err(CertificateError::NotValidYet.into()));
    assert_eq!(verify(&verifier, trusted.der(), "webhook", NOW + YEAR), Err(CertificateError::Expired.into()));
    assert_eq!(verify(&verifier, untrusted.der(), "webhook", NOW), Err(CertificateError::UnknownIssuer.into()));
}

#[test]
fn rejects_a_client_certificate_that_is_in_the_bundle() {
    let mut params = CertificateParams::new(["client".to_owned()]).unwrap();
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    let client = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let verifier = Verifier::new(bundle(&client.pem()));
    assert_eq!(verify(&verifier, client.der(), "client", NOW), Err(CertificateError::InvalidPurpose.into()));
}

#[test]
fn expected_names_replace_the_server_name() {
    let ca = ca("ca");
    let dns = |name: &str| SubjectAltName::Dns(name.to_owned());
    let uri = |name: &str| SubjectAltName::Uri(name.to_owned());
    for (names, server_name, is_accepted) in [
        (vec![dns("a.example.com")], "other.org", true),
        (vec![dns("b.example.com"), uri("spiffe://a/b")], "other.org", true),
        (vec![dns("b.example.com")], "a.example.com", false),
        (vec![uri("spiffe://a")], "a.example.com", false),
        (vec![], "a.example.com", false),
    ] {
        let verifier = Verifier::for_names(bundle(&ca.pem()), names);
        assert_eq!(verify(&verifier, &leaf(&ca), server_name, NOW).is_ok(), is_accepted, "{:?}", verifier.names);
    }
}
