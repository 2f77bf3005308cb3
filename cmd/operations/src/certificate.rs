//! Revokes client certificates, and rotates the cluster's CA.

pub mod revoke;
pub mod rotate;

use std::time::Duration;

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::cluster_api::{CaStatus, paths};
use futures_util::TryFutureExt;
use reporting::{Error, Reporter, Result};
use reqwest::{Method, StatusCode};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// So that a server that hangs is soon left for another.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

async fn status(admin: &AdminClient, reporter: &Reporter) -> Result<CaStatus> {
    let read = || {
        admin
            .request(Method::GET, paths::CA)
            .timeout(REQUEST_TIMEOUT)
            .fetch_json("read the certificate status")
            .map_err(await_new_kubeconfig)
    };
    retry(RETRY_PERIOD, reporter, read).await
}

/// A server writes its new kubeconfig just after it has revoked the old one.
pub(crate) fn await_new_kubeconfig(error: Error) -> Error {
    if error.status() == Some(StatusCode::UNAUTHORIZED) { error.into_temporary() } else { error }
}
