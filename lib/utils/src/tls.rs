//! The cryptography of all TLS connections.

use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, crypto::CryptoProvider};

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
