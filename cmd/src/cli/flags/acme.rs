//! Flags of the ACME controller.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, builder::NonEmptyStringValueParser};
use controllers::acme::{Config, DnsConfig, LETS_ENCRYPT};

#[derive(Args, Clone, Debug, Default)]
pub struct Acme {
    /// Get certificates for Ingresses and Gateways annotated with minik8s.io/acme=true, under this contact address.
    /// Setting it accepts the CA's terms of service.
    #[arg(long, env = "MINIK8S_ACME_EMAIL", value_name = "EMAIL", value_parser = email)]
    acme_email: Option<String>,
    /// Directory URL of the ACME server. The default is Let's Encrypt.
    #[arg(long, env = "MINIK8S_ACME_DIRECTORY", value_name = "URL")]
    acme_directory: Option<String>,
    /// PEM file with the CA certificates that verify the ACME server, in place of the system's.
    #[arg(long, env = "MINIK8S_ACME_CA_FILE", value_name = "FILE")]
    acme_ca_file: Option<PathBuf>,
    /// YAML file with the domains to validate by DNS-01, which wildcards need: their DNS providers' credentials, and
    /// the namespaces that may get their certificates.
    #[arg(long, env = "MINIK8S_ACME_DNS_CONFIG", value_name = "FILE")]
    acme_dns_config: Option<PathBuf>,
    /// Key ID for a CA that requires an external account binding (EAB).
    #[arg(long, env = "MINIK8S_ACME_EAB_KEY_ID", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    acme_eab_key_id: Option<String>,
    /// File with the HMAC key of the external account binding, in base64url.
    #[arg(long, env = "MINIK8S_ACME_EAB_HMAC_KEY_FILE", value_name = "FILE")]
    acme_eab_hmac_key_file: Option<PathBuf>,
}

impl Acme {
    /// Validates the flags and reads their files.
    pub fn config(&self) -> Result<Option<Config>> {
        let Some(email) = &self.acme_email else {
            ensure!(self.acme_directory.is_none(), "--acme-directory needs --acme-email");
            ensure!(self.acme_ca_file.is_none(), "--acme-ca-file needs --acme-email");
            ensure!(self.acme_dns_config.is_none(), "--acme-dns-config needs --acme-email");
            ensure!(self.acme_eab_key_id.is_none(), "--acme-eab-key-id needs --acme-email");
            ensure!(self.acme_eab_hmac_key_file.is_none(), "--acme-eab-hmac-key-file needs --acme-email");
            return Ok(None);
        };
        let directory = self.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT);
        let mut config = Config::new(email, directory).context("--acme-directory")?;
        if let Some(path) = &self.acme_ca_file {
            let flag = || format!("--acme-ca-file {}", path.display());
            config = config.with_ca(&input::read_bytes(path).with_context(flag)?).with_context(flag)?;
        }
        if let Some(path) = &self.acme_dns_config {
            let flag = || format!("--acme-dns-config {}", path.display());
            config = config.with_dns(read_dns_config(path).with_context(flag)?);
        }
        match (&self.acme_eab_key_id, &self.acme_eab_hmac_key_file) {
            (Some(key_id), Some(path)) => {
                let flag = || format!("--acme-eab-hmac-key-file {}", path.display());
                let hmac_key = input::read(path).with_context(flag)?;
                config.with_external_account(key_id, &hmac_key).with_context(flag).map(Some)
            }
            (None, None) => Ok(Some(config)),
            _ => bail!("--acme-eab-key-id and --acme-eab-hmac-key-file must be given together"),
        }
    }
}

fn read_dns_config(path: &Path) -> Result<DnsConfig> {
    Ok(DnsConfig::new(input::document(&input::read(path)?)?.deserialize()?)?)
}

/// Accepts only what a `mailto:` URL can hold without escapes.
fn email(text: &str) -> Result<String, &'static str> {
    let is_plain = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_+'=~".contains(&byte))
    };
    let is_valid = text.split_once('@').is_some_and(|(user, domain)| is_plain(user) && is_plain(domain));
    if is_valid { Ok(text.to_owned()) } else { Err("expected one email address, such as admin@example.com") }
}
