//! Finds the members that run a release without the cluster's settings. See `api::release_0_3_0`.
//!
//! The record cannot tell them from servers that are off: a server that is rolled back leaves its last report there.

use std::{collections::BTreeSet, convert::Infallible, path::Path, time::Duration};

use admin_client::AdminClient;
use anyhow::{Context, Result};
use api::cluster_api::paths;
use apiserver::SettingsStore;
use cluster_settings::keyring::Keyring;
use futures_util::future::join_all;
use reporting::one_line;
use reqwest::{Method, StatusCode};
use tokio::time::sleep;

use super::{handler::Handler, record::Observation};

/// A server that is off holds up a change for this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// So that such a member is reported by the time that a change ends without it.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Asks the other members for which `is_wanted` holds. One that does not respond is not among the result.
pub async fn find(data_dir: &Path, store: &SettingsStore, is_wanted: impl Fn(u64) -> bool) -> Result<BTreeSet<u64>> {
    let own_id = store.raw().status().member_id;
    let mut members = store.raw().snapshot().members();
    members.retain(|id, member| *id != own_id && !member.removed && is_wanted(*id));
    if members.is_empty() {
        return Ok(BTreeSet::new());
    }
    let admin = AdminClient::of_server(data_dir).context("cannot ask the other servers for their release")?;
    let mut checks = Vec::new();
    for (&id, member) in &members {
        for url in &member.peer_urls {
            let request = admin.with_server(url).request(Method::GET, paths::CLUSTER_SETTINGS).timeout(REQUEST_TIMEOUT);
            checks.push(async move {
                let response = request.send().await.ok()?;
                (response.status() == StatusCode::NOT_FOUND).then_some(id)
            });
        }
    }
    Ok(join_all(checks).await.into_iter().flatten().collect())
}

/// Keeps [`Handler::old_members`] up to date. Asks only the members that lack the latest settings.
pub async fn watch(data_dir: &Path, store: &SettingsStore, handler: &Handler) -> Infallible {
    loop {
        if let Ok(Observation { record, .. }) = Observation::take(store, &mut Keyring::default(), &[]) {
            match find(data_dir, store, |id| record.is_behind(id)).await {
                Ok(found) => *handler.old_members.lock() = found,
                Err(error) => {
                    tracing::warn!(error = one_line(&error), "failed to check why a server lacks the settings")
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
