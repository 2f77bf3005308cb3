//! The HTTP client for external endpoints that configuration files name: OIDC issuers and kubeconfig webhooks.

use std::{error::Error, time::Duration};

use reqwest::{Client, RequestBuilder};
use serde_json::Value;

use crate::util::tls;

const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Builds a client that trusts these PEM certificates, or the system's if there are none.
pub fn with_ca(ca_pem: &[u8]) -> Result<Client, String> {
    with_tls((*tls::config(ca_pem, None)?).clone())
}

pub fn with_tls(tls: rustls::ClientConfig) -> Result<Client, String> {
    let client = http_client::builder().tls_backend_preconfigured(tls).user_agent("minik8s");
    client.build().map_err(|error| reason(&error))
}

/// Sends a request and parses its JSON response.
pub async fn fetch_json(request: RequestBuilder, timeout: Duration) -> Result<Value, String> {
    let bytes = fetch(request, timeout).await?;
    serde_json::from_slice(&bytes).map_err(|error| format!("the response is not valid JSON: {error}"))
}

pub async fn fetch(request: RequestBuilder, timeout: Duration) -> Result<Vec<u8>, String> {
    let response = request.timeout(timeout).send().await.and_then(reqwest::Response::error_for_status);
    let mut response = response.map_err(|error| reason(&error))?;
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| reason(&error))? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MAX_RESPONSE_BYTES {
            return Err(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes"));
        }
    }
    Ok(bytes)
}

/// Returns the root cause; the outer errors only say that the request failed.
pub fn reason(error: &reqwest::Error) -> String {
    let route = http_client::Proxies::from_env().describe_route(error);
    if error.is_timeout() {
        return format!("request{route} timed out");
    }
    let mut cause: &dyn Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    format!("{cause}{route}")
}
