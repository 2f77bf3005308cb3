//! The ACME server and account to use.

use reqwest::Url;
use rustls::ClientConfig;
use tls_verify::{CaBundle, Verifier};

pub const LETS_ENCRYPT: &str = instant_acme::LetsEncrypt::Production.url();

#[derive(Clone, Debug)]
pub struct Config {
    pub(super) email: String,
    pub(super) directory: String,
    /// `None` for the system's CA certificates.
    tls: Option<Box<ClientConfig>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("expected an https:// URL without credentials")]
    Directory,
    #[error("expected CA certificates in PEM format")]
    CaBundle,
}

impl Config {
    pub fn new(email: &str, directory: &str) -> Result<Config, ConfigError> {
        // instant-acme panics on a URL that the `http` crate rejects.
        let is_valid = |url: &Url| {
            url.scheme() == "https" && !url.authority().contains('@') && url.as_str().parse::<http::Uri>().is_ok()
        };
        let directory = Url::parse(directory).ok().filter(is_valid).ok_or(ConfigError::Directory)?;
        Ok(Config { email: email.to_owned(), directory: directory.into(), tls: None })
    }

    pub fn with_ca(self, pem: &[u8]) -> Result<Config, ConfigError> {
        let bundle = CaBundle::from_pem(pem).ok().filter(|bundle| !bundle.is_empty()).ok_or(ConfigError::CaBundle)?;
        Ok(Config { tls: Some(Box::new(trusting(bundle))), ..self })
    }

    /// Identifies the directory without revealing its URL, in which some CAs put an access token.
    pub(super) fn issuer(&self) -> String {
        super::short_hash(&self.directory)
    }

    /// Each order builds its own clients, and so sees the host's current DNS servers and CA certificates.
    pub(super) fn http_client(&self) -> reqwest::ClientBuilder {
        let tls = self.tls.as_deref().cloned().unwrap_or_else(|| trusting(CaBundle::system()));
        http_client::builder().redirect(reqwest::redirect::Policy::none()).tls_backend_preconfigured(tls)
    }
}

fn trusting(bundle: CaBundle) -> ClientConfig {
    Verifier::new(bundle).into_config().with_no_client_auth()
}
