//! Loads and generates cluster CAs.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::CertificateDer;

use super::{
    CA_VALIDITY, KeyError, Leaf, Pki, TrustState,
    derived::{Derived, DerivedCa},
    parse_certificate, set_validity,
    trust_state::Ca,
};
use crate::{
    error::Error,
    util::{
        data_dir::{read, write, write_if_changed},
        random,
    },
};

const COMMON_NAME: &str = "minik8s-ca";

/// A cluster CA, with what derives from its key.
pub struct LoadedCa {
    pub stored: Ca,
    pub der: CertificateDer<'static>,
    pub issuer: Issuer<'static, KeyPair>,
    pub derived: Derived,
    /// Signs kubelet serving certificates. Only servers trust it.
    pub kubelet: DerivedCa,
    /// Signs front-proxy client certificates.
    pub front_proxy: DerivedCa,
}

/// Returns the CA that signs, and the other trusted one during a rotation.
pub fn load(tls_dir: &Path, state: &TrustState, now: i64) -> Result<(LoadedCa, Option<LoadedCa>), Error> {
    let Some(authorities) = &state.authorities else {
        let first = Ca { root: load_or_generate_first(tls_dir, now)?, cross_certificates: Vec::new() };
        return Ok((parse(tls_dir, first)?, None));
    };
    // For snapshots, joining servers and etcdctl. A crash between the two writes is repaired by the next load.
    write_if_changed(&tls_dir.join("ca.key"), authorities.signer.root.key.as_bytes())?;
    write_if_changed(&tls_dir.join("ca.crt"), authorities.signer.root.certificate.as_bytes())?;
    let other = authorities.other.clone().map(|ca| parse(tls_dir, ca)).transpose()?;
    Ok((parse(tls_dir, authorities.signer.clone())?, other))
}

/// Fails unless `ca.crt` and `ca.key` make a CA.
pub fn check_files(tls_dir: &Path) -> Result<(), Error> {
    let certificate = read(&tls_dir.join("ca.crt"))?.unwrap_or_default();
    let key = read(&tls_dir.join("ca.key"))?.unwrap_or_default();
    parse(tls_dir, Ca { root: Leaf { certificate, key }, cross_certificates: Vec::new() }).map(drop)
}

impl Pki {
    /// Generates the next CA, and returns the state in which the rotation to it has begun.
    pub fn begin_rotation(&self, now: i64) -> Result<TrustState, rcgen::Error> {
        // Some clients look for an issuer by its name alone.
        let name = format!("{COMMON_NAME}-{}", hex::encode(random::bytes::<4>()));
        let (pair, root) = generate(&name, now)?;
        let mut cross = params(&name, now);
        cross.use_authority_key_identifier_extension = true;
        let new = Ca { root, cross_certificates: vec![cross.signed_by(&pair, &self.ca.issuer)?.pem()] };
        let (mut current, mut state) = (self.ca.stored.clone(), self.state.clone());
        // A file that a user supplied may lack the final line break, which a bundle needs.
        if !current.root.certificate.ends_with('\n') {
            current.root.certificate.push('\n');
        }
        state.begin(current, new, now);
        Ok(state)
    }

    /// Whether clients accept a CA below the one that signs. A stored CA may have a path length of zero.
    pub fn can_cross_sign(&self) -> bool {
        x509_parser::parse_x509_certificate(&self.ca.der).is_ok_and(|(_, ca)| {
            ca.basic_constraints().ok().flatten().is_some_and(|it| it.value.path_len_constraint != Some(0))
        })
    }
}

fn parse(tls_dir: &Path, stored: Ca) -> Result<LoadedCa, Error> {
    let damaged = |file: &str, problem: String| Error::Damaged { path: tls_dir.join(file), problem };
    let issue_error = |subject: &str, source| Error::Issue { subject: subject.into(), source };
    let Leaf { certificate, key } = &stored.root;
    let pair = KeyPair::from_pem(key).map_err(|error| damaged("ca.key", error.to_string()))?;
    let issuer = Issuer::from_ca_cert_pem(certificate, pair).map_err(|error| damaged("ca.crt", error.to_string()))?;
    let der = parse_certificate(certificate).map_err(|problem| damaged("ca.crt", problem))?;
    let is_pair = x509_parser::parse_x509_certificate(&der)
        .is_ok_and(|(_, ca)| ca.public_key().subject_public_key.data.as_ref() == issuer.key().public_key_raw());
    if !is_pair {
        return Err(KeyError::Mismatch { tls_dir: tls_dir.to_owned() }.into());
    }
    let derived = Derived::of(key).map_err(|problem| damaged("ca.key", problem))?;
    let kubelet = derived.kubelet_serving_ca().map_err(|error| issue_error("the kubelet serving CA", error))?;
    let front_proxy = derived.front_proxy_ca().map_err(|error| issue_error("the front-proxy CA", error))?;
    Ok(LoadedCa { stored, der, issuer, derived, kubelet, front_proxy })
}

fn load_or_generate_first(tls_dir: &Path, now: i64) -> Result<Leaf, Error> {
    let (certificate_path, key_path) = (tls_dir.join("ca.crt"), tls_dir.join("ca.key"));
    if let Some(key) = read(&key_path)? {
        return match read(&certificate_path)? {
            Some(certificate) => Ok(Leaf { certificate, key }),
            None => Err(Error::Damaged { path: certificate_path, problem: "it is missing while ca.key exists".into() }),
        };
    }
    let issue_error = |source| Error::Issue { subject: "the cluster's certificate authority".into(), source };
    let (_, root) = generate(COMMON_NAME, now).map_err(issue_error)?;
    // Write the key last: its presence implies both files.
    write(&certificate_path, root.certificate.as_bytes())?;
    write(&key_path, root.key.as_bytes())?;
    Ok(root)
}

fn generate(name: &str, now: i64) -> Result<(KeyPair, Leaf), rcgen::Error> {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let root = Leaf { certificate: params(name, now).self_signed(&pair)?.pem(), key: pair.serialize_pem() };
    Ok((pair, root))
}

fn params(name: &str, now: i64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    // No path length, so that it can cross-sign its successor.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    set_validity(&mut params, now, CA_VALIDITY);
    // Valid from 1970: if the clock is ahead now and is corrected later, a CA dated by it would not be valid yet.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params
}
