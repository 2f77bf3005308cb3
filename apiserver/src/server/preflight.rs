//! Checks of a server's flags and files that write nothing, so that a refused start changes no data directory.

use crate::{
    admission::Admission,
    audit::Audit,
    authn::oidc::{AuthenticationConfig, TokenWebhook},
    authz::config::Authorizers,
    config::{self, Config},
    error::Error,
    pki, server,
    storage::encryption,
    util::reloadable_file::Reloadable,
};

impl Config {
    /// Validates the flags, and the files that they name.
    pub fn validate(&self) -> Result<(), Error> {
        let ranges = config::service_ranges(self)?;
        config::pod_cidrs(self, &ranges)?;
        config::advertised(self, &ranges)?;
        encryption::resources(&self.encrypt)?;
        if let Some(name) = self.tls_sans.iter().find(|name| !name.is_ascii()) {
            let problem = "must be an IP address or a DNS name in ASCII";
            return Err(Error::Flag { flag: "tls-san", value: name.clone(), problem });
        }
        if let Some(token) = &self.token {
            pki::check_token(&self.data_dir, token)?;
        }
        let access = &self.access;
        AuthenticationConfig::load(access.authentication.clone(), access.oidc.as_ref())?;
        Reloadable::<TokenWebhook>::load(access.token_webhook.clone())?;
        Reloadable::<Authorizers>::load(access.authorization.clone())?;
        Admission::load(access.admission.clone(), &access.admission_plugins, access.toleration_seconds)?;
        access.audit.as_ref().map_or(Ok(()), Audit::validate)
    }

    /// Fails if the server could not listen on its address now.
    pub async fn check_port(&self) -> Result<(), Error> {
        server::listen(config::listen_address(self)).await.map(drop)
    }
}
