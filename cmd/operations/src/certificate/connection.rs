//! A client that outlives the replacement of its own certificate.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use api::cluster_api::{CaStatus, paths};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::{
    admin_client,
    admin_client::{AdminClient, RequestError},
    cli::flags::RunningServer,
};

pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Spans an election, or the restart of a server.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

pub enum Connection {
    /// The kubeconfig in a server's data directory. The server rewrites it, so it is read for each request.
    Local(PathBuf),
    Remote(AdminClient),
}

impl Connection {
    pub fn new(server: RunningServer) -> Result<Connection> {
        let path = admin_client::admin_kubeconfig(&server.cluster, server.kubeconfig)?;
        let is_local = path.ends_with("kubeconfig.yaml") && path.with_file_name("tls").join("ca.key").exists();
        Ok(if is_local { Connection::Local(path) } else { Connection::Remote(admin_client::open(&path)?) })
    }

    pub fn client(&self) -> Result<AdminClient> {
        match self {
            Connection::Local(path) => admin_client::open(path),
            Connection::Remote(client) => Ok(client.clone()),
        }
    }

    pub async fn status(&self) -> Result<CaStatus> {
        let action = "read the certificate status";
        serde_json::from_value(self.retry(paths::CA, None, action).await?).context(action)
    }

    /// Sends a GET, or a POST that is safe to repeat, until it succeeds or is rejected.
    pub async fn retry(&self, path: &str, body: Option<Value>, action: &str) -> Result<Value> {
        let mut last_error = anyhow::anyhow!("cannot {action}: the server is not responding");
        let attempts = async {
            loop {
                let client = self.client()?;
                let result: Result<Value> = match &body {
                    Some(body) => client.post(path, body.clone(), action).await,
                    None => client.request_json(Method::GET, path, action).await,
                };
                match result {
                    Err(error) if is_transient(&error) => last_error = error,
                    result => return result,
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let result = timeout(RETRY_TIMEOUT, attempts).await;
        result.unwrap_or(Err(last_error))
    }
}

/// A 401 counts, since the server writes a new kubeconfig just after it revokes the old one.
pub fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<RequestError>().and_then(|error| error.status).is_none_or(|status| {
        matches!(
            status,
            StatusCode::UNAUTHORIZED
                | StatusCode::TOO_MANY_REQUESTS
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
        )
    })
}
