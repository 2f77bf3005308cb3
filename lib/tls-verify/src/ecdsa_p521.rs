//! Adds ECDSA on the curve P-521, which Go accepts and ring lacks, to ring's signature algorithms.

use std::sync::LazyLock;

use p521::ecdsa::{Signature, VerifyingKey, signature::hazmat::PrehashVerifier};
use rustls::{
    SignatureScheme,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id},
};
use sha2::{Digest, Sha256, Sha384, Sha512};

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// A certificate may be signed with any hash. OpenSSL uses SHA-256 by default, whatever the curve.
const FOR_CERTIFICATES: Algorithms = &[&P521::Sha256, &P521::Sha384, &P521::Sha512];
const FOR_HANDSHAKES: Algorithms = &[&P521::Sha512];

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = utils::tls::provider().signature_verification_algorithms;
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, FOR_HANDSHAKES);
    WebPkiSupportedAlgorithms {
        all: ring.all.iter().chain(FOR_CERTIFICATES).copied().collect::<Vec<_>>().leak(),
        mapping: ring.mapping.iter().copied().chain([scheme]).collect::<Vec<_>>().leak(),
    }
});

/// Verifies the signature of a JWT, which is the two integers in a row. `public_key` is a SEC 1 point.
pub fn verify_es512(public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let (Ok(key), Ok(signature)) = (VerifyingKey::from_sec1_bytes(public_key), Signature::from_slice(signature)) else {
        return false;
    };
    key.verify_prehash(&Sha512::digest(message), &signature).is_ok()
}

#[derive(Debug)]
enum P521 {
    Sha256,
    Sha384,
    Sha512,
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self {
            P521::Sha256 => Sha256::digest(message).to_vec(),
            P521::Sha384 => Sha384::digest(message).to_vec(),
            P521::Sha512 => Sha512::digest(message).to_vec(),
        };
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(&hash, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            P521::Sha256 => alg_id::ECDSA_SHA256,
            P521::Sha384 => alg_id::ECDSA_SHA384,
            P521::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}
