//! The API requests of a move, and their retries.

use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use api::json::items_mut;
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;
use utils::Backoff;

use super::{state::ClusterState, transfer};
use crate::{
    admin_client::{AdminClient, RequestError, status_of},
    cli::transcript::errln,
    reporting::one_line::one_line,
};

/// Long enough for an election, or for a server or an agent to restart.
pub const RETRY_PERIOD: Duration = Duration::from_secs(60);
/// An attempt that lasted longer than any timeout was making progress, so its failure starts a new period.
const LONG_ATTEMPT: Duration = Duration::from_secs(180);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Lets a renewal that hangs be repeated before the record expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

impl ClusterState {
    pub async fn read(admin: &AdminClient) -> Result<ClusterState> {
        Ok(ClusterState {
            nodes: list(admin, "/api/v1/nodes").await?,
            namespaces: list(admin, "/api/v1/namespaces").await?,
            pods: list(admin, "/api/v1/pods").await?,
            volumes: list(admin, "/api/v1/persistentvolumes").await?,
            claims: list(admin, "/api/v1/persistentvolumeclaims").await?,
            stateful_sets: list(admin, "/apis/apps/v1/statefulsets").await?,
            budgets: list(admin, "/apis/policy/v1/poddisruptionbudgets").await?,
        })
    }
}

pub async fn list(admin: &AdminClient, path: &str) -> Result<Vec<Value>> {
    let body = admin.send(admin.request(Method::GET, path).timeout(LIST_TIMEOUT), &format!("list {path}")).await?;
    let mut list: Value = serde_json::from_slice(&body)?;
    Ok(items_mut(&mut list, "items").iter_mut().map(Value::take).collect())
}

pub async fn get(admin: &AdminClient, path: &str) -> Result<Option<Value>> {
    match admin.send(admin.request(Method::GET, path).timeout(REQUEST_TIMEOUT), &format!("get {path}")).await {
        Err(error) if status_of(&error) == Some(StatusCode::NOT_FOUND) => Ok(None),
        body => Ok(Some(serde_json::from_slice(&body?)?)),
    }
}

pub async fn merge_patch(admin: &AdminClient, path: &str, patch: &Value) -> Result<()> {
    let request = admin.request(Method::PATCH, path).header(CONTENT_TYPE, "application/merge-patch+json");
    admin.send(request.body(patch.to_string()).timeout(REQUEST_TIMEOUT), &format!("update {path}")).await.map(drop)
}

pub fn volume_path(volume: &Value) -> String {
    format!("/api/v1/persistentvolumes/{}", api::meta::name(volume))
}

/// Repeats `attempt` while a server or a node is unavailable, for at most `period` after the first failure.
pub async fn retry<T, F: Future<Output = Result<T>>>(period: Duration, attempt: impl Fn() -> F) -> Result<T> {
    let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
    let mut first_failure: Option<Instant> = None;
    loop {
        let started = Instant::now();
        let error = match attempt().await {
            Err(error) if is_transient(&error) => error,
            result => return result,
        };
        match first_failure.filter(|_| started.elapsed() < LONG_ATTEMPT) {
            Some(time) if time.elapsed() >= period => return Err(error),
            Some(_) => {}
            None => {
                errln!("warning: {}; retrying for {} s", one_line(&error), period.as_secs());
                first_failure = Some(Instant::now());
            }
        }
        backoff.sleep().await;
    }
}

pub fn is_transient(error: &Error) -> bool {
    match error.downcast_ref::<RequestError>() {
        Some(refusal) => refusal.status.is_none_or(|status| {
            status.is_server_error() || [StatusCode::TOO_MANY_REQUESTS, StatusCode::CONFLICT].contains(&status)
        }),
        None => error.is::<reqwest::Error>() || transfer::is_transient(error),
    }
}
