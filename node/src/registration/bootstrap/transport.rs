//! Requests to a server that only the token's CA hash vouches for.

use std::time::Duration;

use serde::Serialize;
use sha2::{Digest, Sha256};

use super::{identity::first_der, token::Token};
use crate::Error;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, so that a dead server does not delay the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit of a response.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Why a join attempt at one server failed.
pub enum JoinFailure {
    /// A retry or another server may succeed.
    Retryable(String),
    /// A node of this name is alive.
    NameInUse(String),
    /// The server belongs to another cluster.
    WrongCluster(String),
    /// Needs operator action.
    Fatal(Error),
}

/// Posts a request with the token, after verifying the server against the token's CA hash. `client_pem` is a client
/// certificate with its key.
pub async fn post_with_token(
    client_pem: Option<&[u8]>,
    server: &str,
    token: &Token,
    path: &str,
    request: &impl Serialize,
) -> Result<String, JoinFailure> {
    let retryable = |error| JoinFailure::Retryable(request_failure(server, &error));
    // Nothing secret is sent and nothing is trusted before the CA hash is verified.
    let UnverifiedCa { der, hash, .. } = fetch_ca(server, "").await.map_err(JoinFailure::Retryable)?;
    if hash != token.ca_hash {
        return Err(JoinFailure::WrongCluster(format!(
            "{server} belongs to a different cluster than the token, or has rotated its CA: its CA has the hash \
             {hash}, the token wants {}. Take the token from that server, or correct --join",
            token.ca_hash
        )));
    }
    let root = reqwest::Certificate::from_der(&der).map_err(retryable)?;
    let mut verified = builder().tls_certs_only([root]);
    if let Some(client_pem) = client_pem {
        verified = verified.identity(reqwest::Identity::from_pem(client_pem).map_err(retryable)?);
    }
    let verified = verified.build().map_err(retryable)?;
    let mut post = verified.post(format!("{server}{path}")).json(request);
    if !token.text.is_empty() {
        post = post.bearer_auth(&token.text);
    }
    let response = post.send().await.map_err(retryable)?;
    let code = response.status();
    let text = body(response).await.map_err(retryable)?;
    if code.is_success() {
        return Ok(text);
    }
    let message = serde_json::from_str::<serde_json::Value>(&text)
        .ok()
        .and_then(|status| Some(status.get("message")?.as_str()?.to_owned()))
        .unwrap_or_else(|| format!("{server} returned {code}"));
    if code.is_server_error() || code == http::StatusCode::TOO_MANY_REQUESTS {
        return Err(JoinFailure::Retryable(message));
    }
    if code == http::StatusCode::CONFLICT {
        return Err(JoinFailure::NameInUse(message));
    }
    Err(JoinFailure::Fatal(Error::Refused(message)))
}

/// The CA that a server claims to have.
pub struct UnverifiedCa {
    /// Only the first certificate of the response. The hash does not cover any others, so they must not be trusted.
    der: Vec<u8>,
    pub hash: String,
    pub headers: http::HeaderMap,
}

/// Fetches a server's CA without verifying the server. `query` is empty or starts with `?`.
pub async fn fetch_ca(server: &str, query: &str) -> Result<UnverifiedCa, String> {
    let failed = |error| request_failure(server, &error);
    let insecure = builder().tls_danger_accept_invalid_certs(true).build().map_err(failed)?;
    let response = insecure.get(format!("{server}/cacerts{query}")).send().await;
    let response = response.and_then(reqwest::Response::error_for_status).map_err(failed)?;
    let headers = response.headers().clone();
    let der = first_der(&body(response).await.map_err(failed)?);
    let der = der.ok_or_else(|| format!("{server} returned no CA certificate: is it minik8s?"))?;
    Ok(UnverifiedCa { hash: hex::encode(Sha256::digest(&der)), der, headers })
}

fn request_failure(server: &str, error: &reqwest::Error) -> String {
    format!("{server} ({}{})", default_port_hint(server), client::failover::failure_reason(error))
}

/// Returns a hint for a URL without a port, where 443 is rarely intended.
pub(super) fn default_port_hint(server: &str) -> &'static str {
    let has_no_port = reqwest::Url::parse(server).is_ok_and(|url| url.port().is_none());
    if has_no_port { "on port 443, as the URL has no port: " } else { "" }
}

fn builder() -> reqwest::ClientBuilder {
    let builder = http_client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    builder.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT)
}

async fn body(mut response: reqwest::Response) -> Result<String, reqwest::Error> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_BODY_BYTES {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
