//! Flags of the ACME controller.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use controllers::acme::{Config, LETS_ENCRYPT};

#[derive(Args, Clone, Debug, Default)]
pub struct Acme {
    /// Get certificates for Ingresses and Gateways annotated with minik8s.io/acme=true, under this contact address.
    /// Setting it accepts the CA's terms of service. Use the same ACME flags on all servers.
    #[arg(long, env = "MINIK8S_ACME_EMAIL", value_name = "EMAIL", value_parser = email)]
    acme_email: Option<String>,
    /// Directory URL of the ACME server. The default is Let's Encrypt.
    #[arg(long, env = "MINIK8S_ACME_DIRECTORY", value_name = "URL")]
    acme_directory: Option<String>,
    /// PEM file with the CA certificates that verify the ACME server, in place of the system's.
    #[arg(long, env = "MINIK8S_ACME_CA_FILE", value_name = "FILE")]
    acme_ca_file: Option<PathBuf>,
}

impl Acme {
    /// Validates the flags and reads the CA file.
    pub fn config(&self) -> Result<Option<Config>> {
        let Some(email) = &self.acme_email else {
            ensure!(self.acme_directory.is_none(), "--acme-directory needs --acme-email");
            ensure!(self.acme_ca_file.is_none(), "--acme-ca-file needs --acme-email");
            return Ok(None);
        };
        let directory = self.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT);
        let config = Config::new(email, directory).context("--acme-directory")?;
        let Some(path) = &self.acme_ca_file else { return Ok(Some(config)) };
        let flag = || format!("--acme-ca-file {}", path.display());
        config.with_ca(&input::read_bytes(path).with_context(flag)?).with_context(flag).map(Some)
    }
}

/// Accepts only what a `mailto:` URL can hold without escapes.
fn email(text: &str) -> Result<String, &'static str> {
    let is_plain = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_+'=~".contains(&byte))
    };
    let is_valid = text.split_once('@').is_some_and(|(user, domain)| is_plain(user) && is_plain(domain));
    if is_valid { Ok(text.to_owned()) } else { Err("expected one email address, such as admin@example.com") }
}
