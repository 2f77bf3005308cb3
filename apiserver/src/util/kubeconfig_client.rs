//! HTTP clients for external endpoints named in configuration files (OIDC issuers and kubeconfig webhooks), and a TTL
//! cache for their responses.

use std::{collections::HashMap, error::Error, hash::Hash, path::PathBuf, time::Duration};

use api::json::{items, non_empty_str, str_field};
use base64::{Engine, prelude::BASE64_STANDARD};
use input::Numbers;
use parking_lot::Mutex;
use reqwest::{Client, RequestBuilder, Url};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use crate::util::{
    clock,
    tls::{self, ClientIdentity},
};

const MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_CACHE_ENTRIES: usize = 4096;

/// Builds a client that trusts these PEM certificates, or the system's if there are none.
pub fn client(ca_pem: &[u8]) -> Result<Client, String> {
    build((*tls::config(ca_pem, None)?).clone())
}

fn build(tls: rustls::ClientConfig) -> Result<Client, String> {
    let client = Client::builder().tls_backend_preconfigured(tls).user_agent("minik8s");
    client.build().map_err(|error| reason(&error))
}

/// Sends a request and parses its JSON response.
pub async fn fetch_json(request: RequestBuilder, timeout: Duration) -> Result<Value, String> {
    let response = request.timeout(timeout).send().await.and_then(reqwest::Response::error_for_status);
    let mut response = response.map_err(|error| reason(&error))?;
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| reason(&error))? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_RESPONSE_BYTES {
            return Err(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes"));
        }
    }
    serde_json::from_slice(&bytes).map_err(|error| format!("the response is not valid JSON: {error}"))
}

/// Returns the root cause; the outer errors only say that the request failed.
fn reason(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "request timed out".to_owned();
    }
    let mut cause: &dyn Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

/// A webhook endpoint from a kubeconfig.
pub struct Endpoint {
    http: Client,
    url: Url,
    token: Option<String>,
    /// The files that the kubeconfig references, watched for changes.
    pub files: Vec<PathBuf>,
}

impl Endpoint {
    pub fn read(kubeconfig: &str) -> Result<Endpoint, String> {
        let config = input::document(kubeconfig).and_then(|document| document.to_value_with(Numbers::Strings));
        let config = config.map_err(|error| error.to_string())?;
        let find_entry = |list: &str, field: &str, name: &str| {
            let found = items(&config, list).iter().find(|entry| str_field(entry, "name") == name);
            found.map(|entry| entry[field].clone()).ok_or_else(|| format!("{list}: no entry is named {name:?}"))
        };
        let context = find_entry("contexts", "context", str_field(&config, "current-context"))?;
        let cluster = find_entry("clusters", "cluster", str_field(&context, "cluster"))?;
        let user = match str_field(&context, "user") {
            "" => Value::Null,
            name => find_entry("users", "user", name)?,
        };
        if let Some(method) =
            ["exec", "auth-provider", "username"].into_iter().find(|method| user.get(method).is_some())
        {
            return Err(format!("users: {method} is not supported: use a token or a certificate"));
        }
        // The URL may contain a password, so errors do not quote it.
        let url: Url = str_field(&cluster, "server").parse().map_err(|error| format!("clusters: server: {error}"))?;
        if url.scheme() != "https" {
            return Err("clusters: server: it must be https://".to_owned());
        }
        let identity = client_certificate(&user)?;
        let tls = match cluster["insecure-skip-tls-verify"] == true {
            true => tls::insecure_config(identity)?,
            false => tls::config(&pem(&cluster, "certificate-authority")?, identity)?,
        };
        let token = match non_empty_str(&user, "tokenFile") {
            Some(path) => {
                let text = input::read(path.as_ref()).map_err(|error| format!("{path}: {error}"))?;
                Some(input::first_line(&text).to_owned())
            }
            None => non_empty_str(&user, "token").map(str::to_owned),
        };
        let file_fields = [
            (&cluster, "certificate-authority"),
            (&user, "client-certificate"),
            (&user, "client-key"),
            (&user, "tokenFile"),
        ];
        let files =
            file_fields.iter().filter_map(|(section, name)| non_empty_str(section, name)).map(PathBuf::from).collect();
        Ok(Endpoint { http: build((*tls).clone())?, url, token, files })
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

/// Reads a PEM field, inline or from its file.
fn pem(section: &Value, name: &str) -> Result<Vec<u8>, String> {
    match (non_empty_str(section, &format!("{name}-data")), non_empty_str(section, name)) {
        (Some(data), _) => {
            let bytes = BASE64_STANDARD.decode(data).map_err(|_| format!("{name}-data: not valid base64"))?;
            Ok(input::to_utf8(&bytes).map_err(|error| format!("{name}-data: {error}"))?.into_owned())
        }
        (None, Some(path)) => input::read_bytes(path.as_ref()).map_err(|error| format!("{name} {path}: {error}")),
        (None, None) => Ok(Vec::new()),
    }
}

fn client_certificate(user: &Value) -> Result<ClientIdentity, String> {
    let (certificate, key) = (pem(user, "client-certificate")?, pem(user, "client-key")?);
    if certificate.is_empty() && key.is_empty() {
        return Ok(None);
    }
    let certificate =
        CertificateDer::from_pem_slice(&certificate).map_err(|_| "client-certificate: not a PEM certificate")?;
    Ok(Some((
        certificate,
        PrivateKeyDer::from_pem_slice(&key).map_err(|_| "client-key: not an unencrypted PEM private key")?,
    )))
}

/// A bounded cache. Each entry is stored with its expiry time.
pub struct TtlCache<K, A>(Mutex<HashMap<K, (Instant, A)>>);

impl<K, A> Default for TtlCache<K, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, A: Clone> TtlCache<K, A> {
    pub fn get(&self, key: &K) -> Option<A> {
        let entries = self.0.lock();
        entries.get(key).filter(|(expires_at, _)| clock::instant() < *expires_at).map(|(_, response)| response.clone())
    }

    pub fn put(&self, key: K, response: A, ttl: Duration) {
        let mut entries = self.0.lock();
        let now = clock::instant();
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.retain(|_, (expires_at, _)| now < *expires_at);
        }
        // Still full of unexpired entries: drop them all, so that the new one can be cached.
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(key, (now + ttl, response));
    }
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
}
