//! The OCI distribution client: manifests, blobs and token authentication.
//!
//! Registries are untrusted. Every response, including errors, is bounded in size and time. Redirects never downgrade
//! from HTTPS to HTTP, and an error body is not shown if a redirect led to another host.

pub(super) mod auth;
mod blob;
mod redirect;
mod retry;
mod tls;

use std::time::Duration;

use http_client::Proxies;
use jiff::Timestamp;
use parking_lot::Mutex;
use reqwest::{
    Method, Response, StatusCode, Url,
    header::{ACCEPT, AUTHORIZATION, HeaderName},
};
use serde::Deserialize;
use tokio::time::timeout;
use utils::text::printable;

use super::{Auth, Endpoint};

/// Legitimate manifests and configs are kilobytes.
pub(super) const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// Only the first message of an error body is shown.
const MAX_ERROR_BYTES: u64 = 8 << 10;
const MAX_MESSAGE_CHARS: usize = 200;
/// CDNs need one or two redirects.
const MAX_REDIRECTS: usize = 5;

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// Includes DNS. Short, because a pod is waiting and another mirror may work.
    connect: Duration,
    /// Until the response headers arrive.
    response: Duration,
    /// For a whole document, token or error body.
    document: Duration,
    /// For the next [`blob::MIN_PROGRESS_BYTES`] of a blob.
    progress: Duration,
    /// The pause before the first retry of a request.
    backoff: Duration,
}

const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(10),
    response: Duration::from_secs(30),
    document: Duration::from_secs(60),
    progress: Duration::from_secs(60),
    backoff: Duration::from_millis(250),
};

const MEDIA_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json";

/// Why a request to a registry failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RegistryError {
    /// Some registries also report private images as missing.
    #[error("not found")]
    NotFound,
    /// Registries do not distinguish a missing image from a forbidden one.
    #[error("pull access denied: it does not exist, or it may require credentials")]
    CredentialsRequired,
    #[error("pull access denied: it does not exist, or the credentials do not grant access to it")]
    CredentialsRejected,
    /// A 429 or a `Retry-After` that retries did not get past. Rate limits depend on the account.
    #[error("{0}")]
    Throttled(String),
    /// Any other error status. Some registries deny access with a 400 or 500.
    #[error("{0}")]
    Status(String),
    /// The TLS handshake failed, because the server does not use TLS.
    #[error("{0}")]
    NotTls(String),
    #[error("{0}")]
    Other(String),
}

impl RegistryError {
    /// Whether to try the next credentials: yes after any error status from the registry, or a denied token.
    pub fn other_credentials_may_succeed(&self) -> bool {
        !matches!(self, RegistryError::NotTls(_) | RegistryError::Other(_))
    }
}

/// Why a whole body could not be read.
#[derive(Debug, thiserror::Error)]
enum BodyError {
    #[error("was interrupted: {0}")]
    Interrupted(String),
    #[error("is longer than {0} bytes")]
    TooLong(u64),
    #[error("did not arrive within {0:?}")]
    TimedOut(Duration),
}

/// A client for one repository at one endpoint.
pub(super) struct Registry {
    http: reqwest::Client,
    base: Url,
    plain_http: bool,
    repository: String,
    namespace: Option<String>,
    auth: Option<Auth>,
    timeouts: Timeouts,
    /// The Authorization header for the last challenge.
    authorization: Mutex<Option<String>>,
}

impl Registry {
    /// Fails if the endpoint's settings cannot be used.
    pub fn new(endpoint: &Endpoint, auth: Option<&Auth>) -> Result<Registry, String> {
        Registry::with_timeouts(endpoint, auth, TIMEOUTS)
    }

    fn with_timeouts(endpoint: &Endpoint, auth: Option<&Auth>, timeouts: Timeouts) -> Result<Registry, String> {
        let http = http_client::builder_with(Proxies::for_images())
            .user_agent(concat!("minik8s/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(timeouts.connect)
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(tls::client_config(endpoint)?);
        let base = endpoint.url();
        let authorization = match auth {
            Some(Auth::Bearer(token)) => Some(format!("Bearer {token}")),
            Some(Auth::Basic { .. } | Auth::Identity(_)) | None => None,
        };
        Ok(Registry {
            http: http.build().map_err(|e| root_cause(&e))?,
            base: base.parse().map_err(|e| format!("{base} is not a URL: {e}"))?,
            plain_http: endpoint.plain_http,
            repository: endpoint.repository.clone(),
            namespace: endpoint.namespace.clone(),
            auth: auth.cloned(),
            timeouts,
            authorization: Mutex::new(authorization),
        })
    }

    /// Whether one request without credentials gets any response but a server error, as from a proxy that is offline.
    pub async fn responds_within(&self, limit: Duration) -> bool {
        // Some registries redirect a repository's path to another host.
        let base = self.base.as_str();
        let api_root = base.strip_suffix(&format!("{}/", self.repository)).unwrap_or(base);
        match self.http.get(api_root).timeout(limit).send().await {
            Ok(response) => !response.status().is_server_error(),
            Err(error) => matches!(send_error(&error, limit), RegistryError::NotTls(_)),
        }
    }

    /// Returns the digest that the registry reports for a manifest, if any. Docker Hub does not count this as a pull.
    pub async fn manifest_digest(&self, selector: &str) -> Result<Option<String>, RegistryError> {
        let response =
            self.request(Method::HEAD, &format!("manifests/{selector}"), Some((ACCEPT, MEDIA_TYPES))).await?;
        Ok(response.headers().get("docker-content-digest").and_then(|value| value.to_str().ok()).map(str::to_owned))
    }

    /// A manifest or an index, by tag or digest.
    pub async fn manifest(&self, selector: &str) -> Result<Vec<u8>, RegistryError> {
        let (path, mut retries) = (format!("manifests/{selector}"), 0);
        loop {
            let response = self.request(Method::GET, &path, Some((ACCEPT, MEDIA_TYPES))).await?;
            let body = self.read_bounded(response, MAX_DOCUMENT_BYTES).await;
            match (body, retry::pause(retries, self.timeouts.backoff, None)) {
                (Err(BodyError::Interrupted(_)), Some(pause)) => tokio::time::sleep(pause).await,
                (body, _) => return body.map_err(|e| RegistryError::Other(format!("its manifest {e}"))),
            }
            retries += 1;
        }
    }

    /// Sends a request, and again if challenged. Only the registry's own challenge is answered with credentials.
    async fn request(
        &self,
        method: Method,
        path: &str,
        header: Option<(HeaderName, &str)>,
    ) -> Result<Response, RegistryError> {
        let mut url = self.base.join(path).map_err(|e| RegistryError::Other(e.to_string()))?;
        if let Some(namespace) = &self.namespace {
            url.query_pairs_mut().append_pair("ns", namespace);
        }
        let mut challenged = false;
        let mut authorization = self.authorization.lock().clone();
        loop {
            let mut request = self.http.request(method.clone(), url.clone());
            if let Some((name, value)) = &header {
                request = request.header(name, *value);
            }
            if let Some(authorization) = &authorization {
                request = request.header(AUTHORIZATION, authorization.as_str());
            }
            let response = self.send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED && !challenged {
                challenged = true;
                if response.url().origin() == self.base.origin() {
                    authorization = self.authorize(response.headers(), self.auth.as_ref()).await?;
                    self.authorization.lock().clone_from(&authorization);
                } else {
                    authorization = self.authorize(response.headers(), None).await?;
                    // A redirect to another origin drops the Authorization header, so go there directly.
                    url = response.url().clone();
                }
                continue;
            }
            return if response.status().is_success() { Ok(response) } else { Err(self.error(response).await) };
        }
    }

    /// Sends a request, and follows redirects.
    async fn send(&self, request: reqwest::RequestBuilder) -> Result<Response, RegistryError> {
        let first = request.build().map_err(|error| RegistryError::Other(root_cause(&error)))?;
        let mut url = first.url().clone();
        for _ in 0..=MAX_REDIRECTS {
            let request =
                redirect::request_to(&first, url).map_err(|reason| RegistryError::Other(reason.to_owned()))?;
            let response = self.send_with_retries(request).await?;
            let Some(location) = redirect::location(&response) else { return Ok(response) };
            url = location;
        }
        Err(RegistryError::Other("too many redirects".to_owned()))
    }

    /// Sends a request, and repeats it after a transient error status or a dropped connection.
    async fn send_with_retries(&self, mut request: reqwest::Request) -> Result<Response, RegistryError> {
        let Timeouts { connect, response: limit, backoff, .. } = self.timeouts;
        let mut retries = 0;
        loop {
            let copy = request.try_clone();
            let result = timeout(limit, self.http.execute(request))
                .await
                .map_err(|_| RegistryError::Other(format!("did not respond within {limit:?}")))?;
            let pause = match &result {
                Ok(response) if retry::is_transient(response.status()) => {
                    retry::pause(retries, backoff, retry::retry_after(response.headers(), Timestamp::now()))
                }
                Err(error) if retry::is_dropped_connection(error) => retry::pause(retries, backoff, None),
                Ok(_) | Err(_) => None,
            };
            let Some((pause, copy)) = pause.zip(copy) else {
                return result.map_err(|error| send_error(&error, connect));
            };
            drop(result);
            tokio::time::sleep(pause).await;
            (request, retries) = (copy, retries + 1);
        }
    }

    /// Reads a whole body within size and time limits.
    async fn read_bounded(&self, response: Response, limit: u64) -> Result<Vec<u8>, BodyError> {
        match timeout(self.timeouts.document, read(response, limit)).await {
            Ok((_, Err(error))) => Err(BodyError::Interrupted(error)),
            Ok((bytes, Ok(()))) if bytes.len() as u64 > limit => Err(BodyError::TooLong(limit)),
            Ok((bytes, Ok(()))) => Ok(bytes),
            Err(_) => Err(BodyError::TimedOut(self.timeouts.document)),
        }
    }

    fn denied(&self) -> RegistryError {
        if self.auth.is_some() { RegistryError::CredentialsRejected } else { RegistryError::CredentialsRequired }
    }

    /// Classifies an error response.
    async fn error(&self, response: Response) -> RegistryError {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Errors {
            errors: Vec<ErrorEntry>,
        }
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct ErrorEntry {
            message: String,
        }
        let status = response.status();
        match status {
            StatusCode::NOT_FOUND => return RegistryError::NotFound,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return self.denied(),
            _ => {}
        }
        let retry_after = retry::retry_after(response.headers(), Timestamp::now());
        let is_throttled = retry_after.is_some() || status == StatusCode::TOO_MANY_REQUESTS;
        let error: fn(String) -> RegistryError =
            if is_throttled { RegistryError::Throttled } else { RegistryError::Status };
        let summary = match retry_after {
            Some(pause) => format!("the registry returned {status} (retry after {}s)", pause.as_secs()),
            None => format!("the registry returned {status}"),
        };
        // A redirect may lead to any host that the node can reach, so show only the registry's own error body.
        if response.url().host_str() != self.base.host_str() {
            return error(summary);
        }
        let text = timeout(self.timeouts.document, read_prefix(response, MAX_ERROR_BYTES)).await.unwrap_or_default();
        let entries = super::go_json::from_slice::<Errors>(&text).unwrap_or_default().errors;
        match entries.first().map(|entry| printable(&entry.message, MAX_MESSAGE_CHARS)).filter(|m| !m.is_empty()) {
            Some(message) => error(format!("{summary}: {message}")),
            None => error(summary),
        }
    }
}

/// Reads at most `limit` bytes of a body.
async fn read_prefix(response: Response, limit: u64) -> Vec<u8> {
    let (mut bytes, _) = read(response, limit).await;
    bytes.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    bytes
}

/// Reads until the body ends or exceeds `limit`.
async fn read(mut response: Response, limit: u64) -> (Vec<u8>, Result<(), String>) {
    let mut bytes = Vec::new();
    while bytes.len() as u64 <= limit {
        match response.chunk().await {
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => break,
            Err(error) => return (bytes, Err(root_cause(&error))),
        }
    }
    (bytes, Ok(()))
}

fn send_error(error: &reqwest::Error, connect_timeout: Duration) -> RegistryError {
    let route = Proxies::for_images().describe_route(error);
    let message = match (error.is_connect(), error.is_timeout()) {
        (true, true) => format!("cannot be reached{route}: no connection in {connect_timeout:?}"),
        (true, false) => format!("cannot be reached{route}: {}", root_cause(error)),
        (false, _) => root_cause(error),
    };
    if tls::is_not_tls(&innermost_text(error)) { RegistryError::NotTls(message) } else { RegistryError::Other(message) }
}

fn root_cause(error: &reqwest::Error) -> String {
    tls::explain(innermost_text(error))
}

/// Returns the innermost cause; outer errors only say that the request failed.
fn innermost_text(error: &reqwest::Error) -> String {
    let innermost = std::iter::successors(std::error::Error::source(error), |e| e.source()).last();
    innermost.map_or_else(|| error.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests;
