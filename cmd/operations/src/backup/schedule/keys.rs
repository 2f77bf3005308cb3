//! Saves the keys and revocations to the repository whenever they change, so that none waits for the next backup.
//!
//! Every server does so, since only some may reach the repository. The first one's are kept.

use std::time::Duration;

use apiserver::Snapshots;
use client::Client;
use k8s_openapi::api::core::v1::Namespace;
use reporting::{Context, Error, Result};
use utils::Backoff;

use super::job::on_thread;
use crate::{
    backup::{keys, repository::RepositoryConfig},
    snapshot::schedule::credentials_changed,
};

const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Opening a repository is slow by design.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Never returns.
pub async fn run(config: RepositoryConfig, snapshots: Snapshots, client: Client) {
    let mut saved = 0;
    loop {
        credentials_changed(&snapshots, saved).await;
        saved = snapshots.credentials_revision();
        let mut backoff = Backoff::new(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
        while let Err(error) = save(config.clone(), &snapshots, &client).await {
            // Another server may have the directory, and the backups report a repository that is lost.
            if !matches!(error.library_cause(), Some(backup::Error::NoRepository(_))) {
                tracing::warn!("failed to save the revocations to the backup repository; retrying: {error:#}");
            }
            backoff.sleep().await;
        }
    }
}

async fn save(config: RepositoryConfig, snapshots: &Snapshots, client: &Client) -> Result<()> {
    let credentials = snapshots.take().await.map_err(Error::message)?.credentials();
    if credentials.trust_version().map_err(Error::library)? == 0 {
        return Ok(());
    }
    let namespace = client.get::<Namespace>("", "kube-system").await?;
    let cluster = namespace.metadata.uid.context("the namespace kube-system has no UID")?;
    on_thread(move || keys::save(&config.open()?, &cluster, &credentials)).await
}
