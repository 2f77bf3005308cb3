//! Describes the cluster's CAs and the client certificates that they have signed.

use api::{
    cluster_api::{Authority, Certificate},
    meta::time::rfc3339,
};
use sha2::{Digest, Sha256};
use tls_verify::clients::{is_issued_by, serial};

use super::{Pki, parse_certificate, validity_of};
use crate::request::user::{AUTHENTICATED, Identity};

impl Pki {
    /// The trusted CAs. The first one signs.
    pub fn authorities(&self) -> Vec<Authority> {
        let authorities = self.trusted().map(|ca| Authority {
            fingerprint: digest(&ca.der),
            expires: validity_of(&ca.stored.root.certificate).map(|(_, end)| rfc3339(end)).unwrap_or_default(),
        });
        authorities.collect()
    }

    /// Fails with the reason if `der` is not a client certificate of this cluster.
    pub fn describe_client(&self, der: &[u8]) -> Result<Certificate, &'static str> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|_| "it is not an X.509 certificate")?;
        let ca = self.trusted().find(|ca| is_issued_by(der, &ca.der));
        let ca = ca.ok_or(
            "it is not signed by this cluster's CA directly, so it cannot be revoked. If it is from an intermediate CA \
             under this cluster's, it may be accepted until you run `minik8s certificate rotate-ca`",
        )?;
        if parsed.is_ca() || parsed.extended_key_usage().ok().flatten().is_some_and(|usage| !usage.value.client_auth) {
            return Err("it is not a client certificate; `minik8s certificate rotate-ca` replaces the others");
        }
        let Identity { user, mut groups, .. } = Identity::from_certificate(der).unwrap_or_default();
        groups.retain(|group| group != AUTHENTICATED);
        Ok(Certificate {
            serial: serial(&parsed),
            fingerprint: digest(der),
            issuer: digest(&ca.der),
            user,
            groups,
            expires: rfc3339(parsed.validity().not_after.timestamp()),
            revoked: false,
            members: Vec::new(),
        })
    }

    pub fn describe_client_pem(&self, pem: &str) -> Option<Certificate> {
        self.describe_client(&parse_certificate(pem).ok()?).ok()
    }
}

/// The SHA-256 fingerprint of a PEM certificate. Join tokens pin a CA by it.
pub fn fingerprint(pem: &str) -> Option<String> {
    parse_certificate(pem).ok().map(|der| digest(&der))
}

fn digest(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}
