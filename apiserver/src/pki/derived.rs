//! Secrets that each server derives from the cluster CA's key: the kubelet serving CA, the front-proxy CA and rotated
//! join tokens. They need no distribution and no place in snapshots.
//!
//! Only servers trust the kubelet serving CA, so no client can mistake a node for the API server, whatever its SANs.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SerialNumber,
};
use ring::hkdf;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};

/// HKDF salt and labels. Changing them changes every derived secret.
const SALT: &[u8] = b"minik8s, of the key of the cluster's CA";
const KUBELET_CA_LABEL: &[u8] = b"the authority of nodes' servers";
const FRONT_PROXY_CA_LABEL: &[u8] = b"the authority of requests that are passed on";
const JOIN_TOKEN_LABEL: &[u8] = b"the secret of the join token of ";

/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410).
const PKCS8_HEAD: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The HKDF key from which all these secrets are expanded.
pub struct Derived {
    root: hkdf::Prk,
}

impl Derived {
    /// Takes the CA's key in PEM.
    pub fn of(ca_key: &str) -> Result<Derived, String> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(ca_key.as_bytes()).map_err(|e| e.to_string())?;
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, SALT).extract(der.secret_pkcs8_der());
        Ok(Derived { root })
    }

    /// # Panics
    /// Never: 32 bytes are within HKDF's output limit.
    fn expand(&self, info: &[&[u8]]) -> [u8; 32] {
        let mut out = [0; 32];
        let okm = self.root.expand(info, hkdf::HKDF_SHA256).expect("the length is the hash's");
        okm.fill(&mut out).expect("the length is the hash's");
        out
    }

    /// Derives the join token secret of a rotation.
    pub fn token_secret(&self, rotation: &str) -> String {
        hex::encode(&self.expand(&[JOIN_TOKEN_LABEL, rotation.as_bytes()])[..16])
    }

    pub fn kubelet_serving_ca(&self) -> Result<DerivedCa, rcgen::Error> {
        self.derive_ca(KUBELET_CA_LABEL, "minik8s-nodes-ca")
    }

    /// The CA by which extension servers authenticate proxied requests.
    pub fn front_proxy_ca(&self) -> Result<DerivedCa, rcgen::Error> {
        self.derive_ca(FRONT_PROXY_CA_LABEL, "minik8s-front-proxy-ca")
    }

    fn derive_ca(&self, label: &[u8], name: &str) -> Result<DerivedCa, rcgen::Error> {
        let pkcs8 = [&PKCS8_HEAD[..], &self.expand(&[label])].concat();
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        params.serial_number = Some(SerialNumber::from_slice(&[1]));
        // Only the name and key of a trust anchor matter.
        let certificate = params.self_signed(&pair)?;
        let certificate = CertificateDer::from(certificate.der().to_vec());
        Ok(DerivedCa { issuer: Issuer::new(params, pair), certificate })
    }
}

/// A derived CA.
pub struct DerivedCa {
    pub issuer: Issuer<'static, KeyPair>,
    pub certificate: CertificateDer<'static>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derivation_depends_only_on_ca_key() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        let derive = |key: &str| Derived::of(key).unwrap();
        let public = |key: &str| derive(key).kubelet_serving_ca().unwrap().issuer.key().public_key_raw().to_vec();
        assert_eq!(public(&key), public(&key));
        assert_ne!(public(&key), public(&other));
        assert_eq!(derive(&key).token_secret("a"), derive(&key).token_secret("a"));
        assert_ne!(derive(&key).token_secret("a"), derive(&key).token_secret("b"));
        assert_ne!(derive(&key).token_secret("a"), derive(&other).token_secret("a"));
        assert!(Derived::of("nonsense").is_err());
    }
}
