//! Reads the cluster's settings. [`change`] changes them.

pub mod change;
pub mod settle;
pub mod target;

use std::time::Duration;

use admin_client::AdminClient;
use api::cluster_api::{
    ClusterStatus,
    cluster_settings::{SettingsStatus, Value},
    paths,
};
use reporting::{Error, Result, one_line};
use reqwest::{Method, StatusCode};

/// A report is more useful without the settings than late.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const ACTION: &str = "get the cluster's settings";

pub async fn fetch(admin: &AdminClient) -> Result<SettingsStatus> {
    match admin.request_json(Method::GET, paths::CLUSTER_SETTINGS, ACTION).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Err(Error::message(format!(
            "the server at {} keeps no settings for its cluster, as in `minik8s dev` or before an upgrade: change its \
             flags instead",
            admin.server()
        ))),
        result => result,
    }
}

/// Returns `None` if the user may not read the settings, or the server keeps none.
pub async fn fetch_if_readable(admin: &AdminClient) -> Result<Option<SettingsStatus>> {
    match admin.request(Method::GET, paths::CLUSTER_SETTINGS).timeout(REPORT_TIMEOUT).fetch_json(ACTION).await {
        Err(error) if matches!(error.status(), Some(StatusCode::FORBIDDEN | StatusCode::NOT_FOUND)) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the settings that go with a status, or else a warning if they should have been readable.
pub async fn fetch_for_status(admin: &AdminClient, status: &ClusterStatus) -> (Option<SettingsStatus>, Option<String>) {
    if !status.has_leader() {
        return (None, None);
    }
    match fetch_if_readable(admin).await {
        Ok(settings) => (settings, None),
        Err(error) => (None, Some(one_line(&error))),
    }
}

/// Returns one setting with its files. The server refuses one that holds credentials.
pub async fn fetch_value(admin: &AdminClient, name: &str) -> Result<Value> {
    admin.request_json(Method::GET, &paths::cluster_setting(name), &format!("get the setting {name}")).await
}
