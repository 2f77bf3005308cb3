//! The cryptography of all TLS connections.

use std::{fmt, sync::Arc};

use rustls::{
    ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier,
    client::WantsClientCert,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::{CertifiedKey, SingleCertAndKey},
};

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but aws-lc would be a second, large C library")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`provider`] the process's default, which reqwest needs. Further calls have no effect.
pub fn install_provider() {
    let _ = provider().install_default();
}

pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider().into());
    builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3")
}

pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(provider().into());
    builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3")
}

/// Why a certificate and a key cannot be used together.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyPairError {
    NoCertificate,
    UnsupportedKey,
    Mismatch,
}

impl fmt::Display for KeyPairError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyPairError::NoCertificate => "there is no certificate",
            KeyPairError::UnsupportedKey => "expected an RSA (2048 to 4096 bits), P-256, P-384 or Ed25519 key",
            KeyPairError::Mismatch => "the key is not that of the first certificate",
        })
    }
}

/// Pairs a user's certificate with its key. rustls' own check cannot parse the X.509 v1 certificates that
/// `openssl x509 -req` creates before OpenSSL 3.2.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, KeyPairError> {
    let leaf = chain.first().ok_or(KeyPairError::NoCertificate)?;
    let key = provider().key_provider.load_private_key(key).map_err(|_| KeyPairError::UnsupportedKey)?;
    // A certificate of any version contains its public key verbatim.
    if key.public_key().is_some_and(|public| !leaf.windows(public.len()).any(|bytes| bytes == &public[..])) {
        return Err(KeyPairError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Finishes a client configuration that presents a [`certified_key`].
pub fn with_client_certificate(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, KeyPairError> {
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(chain, key)?))))
}
