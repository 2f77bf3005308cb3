//! The client for a webhook that a kubeconfig describes: authentication, authorization or audit.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use input::kubeconfig::{self, Cluster, Kubeconfig, User};
use reqwest::{Client, RequestBuilder, Url};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::Serialize;
use serde_json::Value;

use crate::util::{
    http_client::{self, fetch_json, reason},
    tls::{self, ClientIdentity},
};

const REFUSED_USER_FIELDS: [&str; 3] = ["exec", "auth-provider", "username"];

/// A webhook endpoint from a kubeconfig.
pub struct Endpoint {
    http: Client,
    url: Url,
    token: Option<String>,
    /// The files that the kubeconfig references, watched for changes.
    pub files: Vec<PathBuf>,
}

impl Endpoint {
    /// Reads the current context, which needs no user. Relative paths are relative to the working directory.
    pub fn read(kubeconfig: &str) -> Result<Endpoint, String> {
        let config = Kubeconfig::parse(kubeconfig, Path::new("")).map_err(|error| error.to_string())?;
        let context = config.context(config.current_context().unwrap_or_default()).map_err(describe)?;
        let cluster = config.cluster(context.cluster).map_err(describe)?;
        let url = https_url(&cluster)?;
        let mut files = cluster.files();
        let mut credentials = Credentials::default();
        let mut unused_fields = cluster.unsupported_fields();
        if !context.user.is_empty() {
            let user = config.user(context.user).map_err(describe)?;
            credentials = Credentials::read(&user)?;
            files.extend(user.files());
            unused_fields.extend(user.unsupported_fields());
            if user.impersonates() {
                unused_fields.push("as");
            }
        }
        let ca_pem = cluster.certificate_authority().map_err(describe)?.unwrap_or_default();
        let tls = match cluster.skips_tls_verify() {
            true if ca_pem.is_empty() => tls::insecure_config(credentials.identity)?,
            true => return Err("clusters: set either certificate-authority or insecure-skip-tls-verify".to_owned()),
            false => tls::config(&ca_pem, credentials.identity)?,
        };
        // An error would keep a server with such a file from starting after an upgrade.
        for field in unused_fields {
            let webhook = without_credentials(&url);
            tracing::warn!(field, webhook, "a field of a webhook's kubeconfig is not supported, and has no effect");
        }
        Ok(Endpoint { http: http_client::with_tls((*tls).clone())?, url, token: credentials.token, files })
    }

    fn post(&self, body: &impl Serialize) -> RequestBuilder {
        let request = self.http.post(self.url.clone()).json(body);
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    fn post_error(&self, cause: &str) -> String {
        format!("Post \"{}\": {cause}", without_credentials(&self.url))
    }

    /// Posts a review and returns the response.
    pub async fn review(&self, review: &Value, timeout: Duration) -> Result<Value, String> {
        fetch_json(self.post(review), timeout).await.map_err(|cause| self.post_error(&cause))
    }

    /// Posts a body and checks only the status.
    pub async fn notify(&self, body: &impl Serialize, timeout: Duration) -> Result<(), String> {
        let response = self.post(body).timeout(timeout).send().await.and_then(reqwest::Response::error_for_status);
        response.map(drop).map_err(|error| self.post_error(&reason(&error)))
    }
}

#[derive(Default)]
struct Credentials {
    identity: ClientIdentity,
    token: Option<String>,
}

impl Credentials {
    fn read(user: &User<'_>) -> Result<Credentials, String> {
        if let Some(field) = REFUSED_USER_FIELDS.into_iter().find(|field| user.has_key(field)) {
            return Err(format!("users: {field} is not supported: use a token or a certificate"));
        }
        let identity = client_certificate(user)?;
        let token = match user.token_file() {
            Some(path) => {
                let text = input::read(&path).map_err(|error| format!("tokenFile {}: {error}", path.display()))?;
                Some(input::first_line(&text).to_owned())
            }
            None => user.token().map(str::to_owned),
        };
        Ok(Credentials { identity, token })
    }
}

fn client_certificate(user: &User<'_>) -> Result<ClientIdentity, String> {
    let certificate = user.client_certificate().map_err(describe)?.unwrap_or_default();
    let key = user.client_key().map_err(describe)?.unwrap_or_default();
    if certificate.is_empty() && key.is_empty() {
        return Ok(None);
    }
    let certificate =
        CertificateDer::from_pem_slice(&certificate).map_err(|_| "client-certificate: not a PEM certificate")?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| "client-key: not an unencrypted PEM private key")?;
    Ok(Some((certificate, key)))
}

/// The URL may contain a password, so errors do not quote it.
fn https_url(cluster: &Cluster<'_>) -> Result<Url, String> {
    let url = Url::parse(cluster.server().unwrap_or_default()).map_err(|error| format!("clusters: server: {error}"))?;
    if url.scheme() != "https" {
        return Err("clusters: server: it must be https://".to_owned());
    }
    Ok(url)
}

fn describe(error: kubeconfig::Error) -> String {
    utils::with_causes(&error)
}

/// Drops the user, password and query, any of which may be a secret.
fn without_credentials(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_no_credentials() {
        let url = "https://user:secret@hook.example:8443/review?token=secret".parse().unwrap();
        assert_eq!(without_credentials(&url), "https://hook.example:8443/review");
    }

    #[test]
    fn refuses_plain_http_and_unsupported_credentials() {
        for (server, user, expected) in [
            ("http://ann:hunter2@hook.example", "token: hunter2", "clusters: server: it must be https://"),
            ("https://hook.example", "exec: null", "users: exec is not supported"),
            ("https://hook.example", "username: ann, password: hunter2", "users: username is not supported"),
            ("https://hook.example", "client-key-data: a2V5", "client-certificate: not a PEM certificate"),
            ("https://hook.example", "token: hunter2, tokenFile: no-such-file", "tokenFile no-such-file: "),
        ] {
            let kubeconfig = format!(
                "contexts: [{{context: {{cluster: c, user: u}}}}]\n\
                 clusters: [{{name: c, cluster: {{server: '{server}'}}}}]\n\
                 users: [{{name: u, user: {{{user}}}}}]"
            );
            let error = Endpoint::read(&kubeconfig).err().expect("an error");
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn refuses_a_ca_that_would_not_be_checked() {
        let kubeconfig = "contexts: [{context: {cluster: c}}]\nclusters: [{name: c, cluster: {\
            server: 'https://hook.example', insecure-skip-tls-verify: true, certificate-authority-data: cGVt}}]";
        assert!(Endpoint::read(kubeconfig).is_err_and(|error| error.contains("set either")));
    }
}
