//! Reads the certificate of a TLS Secret. Times are Unix seconds. Pure.

use std::collections::BTreeSet;

use client::object;
use ingress_config::acme::ISSUER_LABEL;
use instant_acme::CertificateIdentifier;
use k8s_openapi::api::core::v1::Secret;
use rustls::pki_types::CertificateDer;
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

/// cert-manager sets this when it takes a Secret over, and keeps the labels.
const CERT_MANAGER_ANNOTATION: &str = "cert-manager.io/certificate-name";
/// Let's Encrypt recommends renewal at half the lifetime below ten days.
const SHORT_LIFETIME: i64 = 10 * 24 * 3600;
/// A real identifier has about 55 characters, but a tenant can put any certificate into its Secret.
const MAX_ID_LEN: usize = 128;

/// A certificate chain and its private key, in PEM format.
pub struct KeyPair {
    pub chain: String,
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub hosts: BTreeSet<String>,
    /// Names the certificate to the CA. `None` without an authority key identifier.
    pub id: Option<CertificateIdentifier<'static>>,
    /// When a third of the lifetime is left, or half of a short one, unless the CA suggests a time.
    pub renew_at: i64,
    pub not_after: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretState {
    /// Missing, damaged, or from another ACME directory.
    Unissued,
    Issued(Certificate),
    /// Not the controller's to write.
    Foreign,
}

impl SecretState {
    pub fn of(secret: &Secret, issuer: &str) -> SecretState {
        if !is_managed(secret) {
            return SecretState::Foreign;
        }
        let field = |name: &str| String::from_utf8(secret.data.as_ref()?.get(name)?.0.clone()).ok();
        let pair =
            field("tls.crt").zip(field("tls.key")).filter(|_| object::label(secret, ISSUER_LABEL) == Some(issuer));
        pair.and_then(|(chain, key)| KeyPair { chain, key }.certificate())
            .map_or(SecretState::Unissued, SecretState::Issued)
    }

    pub fn certificate(&self) -> Option<&Certificate> {
        match self {
            SecretState::Issued(certificate) => Some(certificate),
            SecretState::Unissued | SecretState::Foreign => None,
        }
    }
}

pub fn is_managed(secret: &Secret) -> bool {
    object::label(secret, ISSUER_LABEL).is_some() && object::annotation(secret, CERT_MANAGER_ANNOTATION).is_none()
}

impl KeyPair {
    /// Returns `None` unless the chain starts with a certificate for the key.
    pub fn certificate(&self) -> Option<Certificate> {
        let (_, pem) = parse_x509_pem(self.chain.as_bytes()).ok()?;
        let (leaf, key) = (pem.parse_x509().ok()?, rcgen::KeyPair::from_pem(&self.key).ok()?);
        if *leaf.public_key().subject_public_key.data != *key.public_key_raw() {
            return None;
        }
        let names = &leaf.subject_alternative_name().ok()??.value.general_names;
        let hosts = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_lowercase()),
            _ => None,
        });
        let not_after = leaf.validity().not_after.timestamp();
        let lifetime = not_after - leaf.validity().not_before.timestamp();
        let margin = if lifetime < SHORT_LIFETIME { lifetime / 2 } else { lifetime / 3 };
        let id = CertificateIdentifier::try_from(&CertificateDer::from(pem.contents.as_slice())).ok();
        let id = id.filter(|id| id.to_string().len() <= MAX_ID_LEN);
        Some(Certificate { hosts: hosts.collect(), id, renew_at: not_after - margin, not_after })
    }
}
