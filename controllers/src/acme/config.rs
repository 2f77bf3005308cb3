//! The ACME server and account to use.

use std::{fmt, sync::Arc};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use instant_acme::ExternalAccountKey;
use reqwest::Url;
use rustls::ClientConfig;
use tls_verify::{CaBundle, Verifier};

use super::DnsConfig;

pub const LETS_ENCRYPT: &str = instant_acme::LetsEncrypt::Production.url();

#[derive(Clone, Debug)]
pub struct Config {
    pub(super) email: String,
    pub(super) directory: String,
    /// `None` for the system's CA certificates.
    tls: Option<Box<ClientConfig>>,
    pub(super) external_account: Option<ExternalAccount>,
    pub(super) dns: Arc<DnsConfig>,
}

#[derive(Clone)]
pub(super) struct ExternalAccount(pub Arc<ExternalAccountKey>);

impl fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ExternalAccount").finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("expected an https:// URL without credentials")]
    Directory,
    #[error("expected CA certificates in PEM format")]
    CaBundle,
    #[error("expected only the HMAC key, in base64url as the CA shows it")]
    HmacKey,
}

impl Config {
    pub fn new(email: &str, directory: &str) -> Result<Config, ConfigError> {
        // instant-acme panics on a URL that the `http` crate rejects.
        let is_valid = |url: &Url| {
            url.scheme() == "https" && !url.authority().contains('@') && url.as_str().parse::<http::Uri>().is_ok()
        };
        let directory = Url::parse(directory).ok().filter(is_valid).ok_or(ConfigError::Directory)?;
        Ok(Config {
            email: email.to_owned(),
            directory: directory.into(),
            tls: None,
            external_account: None,
            dns: Arc::default(),
        })
    }

    pub fn with_ca(self, pem: &[u8]) -> Result<Config, ConfigError> {
        let bundle = CaBundle::from_pem(pem).ok().filter(|bundle| !bundle.is_empty()).ok_or(ConfigError::CaBundle)?;
        Ok(Config { tls: Some(Box::new(trusting(bundle))), ..self })
    }

    pub fn with_external_account(self, key_id: &str, hmac_key: &str) -> Result<Config, ConfigError> {
        // Some CAs show the key in standard base64.
        let encoded = hmac_key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok().filter(|key| !key.is_empty());
        let key = ExternalAccountKey::new(key_id.to_owned(), &key.ok_or(ConfigError::HmacKey)?);
        Ok(Config { external_account: Some(ExternalAccount(Arc::new(key))), ..self })
    }

    pub fn with_dns(self, dns: DnsConfig) -> Config {
        Config { dns: Arc::new(dns), ..self }
    }

    /// Identifies the directory without revealing its URL, in which some CAs put an access token.
    pub(super) fn issuer(&self) -> String {
        super::short_hash(&self.directory)
    }

    /// Each order builds its own clients, and so sees the host's current DNS servers and CA certificates.
    pub(super) fn http_client(&self) -> reqwest::ClientBuilder {
        self.tls.as_deref().cloned().map_or_else(public_http_client, http_client_with)
    }
}

/// Trusts the system's CA certificates, whatever `--acme-ca-file` says.
pub(super) fn public_http_client() -> reqwest::ClientBuilder {
    http_client_with(trusting(CaBundle::system()))
}

fn http_client_with(tls: ClientConfig) -> reqwest::ClientBuilder {
    http_client::builder().redirect(reqwest::redirect::Policy::none()).tls_backend_preconfigured(tls)
}

fn trusting(bundle: CaBundle) -> ClientConfig {
    Verifier::new(bundle).into_config().with_no_client_auth()
}
