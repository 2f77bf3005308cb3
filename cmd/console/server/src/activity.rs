//! `/console/activity*`: starts, lists and stops what runs in this process, and so outlives a tab.

use axum::{
    body::{Body, to_bytes},
    http::Method,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{Console, reports::classify, response::Failure};

/// A request has a few names and flags.
const MAX_BODY_BYTES: usize = 4096;

/// `path` follows the prefix.
pub async fn serve(console: &Console, method: &Method, path: &str, body: Body) -> Result<Value, Failure> {
    let Console { client, relay_client, operations, forwards, .. } = console;
    let segments: Vec<&str> = path.split('/').collect();
    match (method.as_str(), &segments[..]) {
        ("GET", [""]) => {}
        ("POST", ["", "dry-run"]) => return Ok(operations.dry_run(client, parse(body).await?).await),
        ("POST", ["", "operations"]) => operations.start(client, parse(body).await?)?,
        ("POST", ["", "operations", id, "stop"]) => operations.stop(number(id)?),
        ("DELETE", ["", "operations", id]) => operations.dismiss(number(id)?),
        ("POST", ["", "forwards"]) => {
            if let Err(error) = forwards.start(relay_client, parse(body).await?).await {
                return Err(classify(client, error).await);
            }
        }
        ("DELETE", ["", "forwards", port]) => forwards.stop(number(port)?).await,
        _ => return Err(Failure::not_found()),
    }
    Ok(json!({"operations": operations.list(), "forwards": forwards.list()}))
}

async fn parse<T: DeserializeOwned>(body: Body) -> Result<T, Failure> {
    let invalid = |reason: String| Failure::bad_request(&format!("the request is invalid: {reason}"));
    let body = to_bytes(body, MAX_BODY_BYTES).await.map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))
}

fn number<T: std::str::FromStr>(segment: &str) -> Result<T, Failure> {
    segment.parse().map_err(|_| Failure::not_found())
}
