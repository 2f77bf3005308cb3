//! The requests of an upgrade, which outlast the restarts of servers.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::cluster_api::{
    ClusterStatus, paths,
    upgrade::{Upgrade, UpgradeStatus, UpgradeUpdate},
};
use futures_util::{TryFutureExt, stream};
use reporting::{Cause, Context, Error, Reporter, Result, ensure};
use reqwest::{Body, Method, StatusCode, header::CONTENT_LENGTH};
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;

use super::{plan::View, snapshot::Destination, source::Binary};
use crate::snapshot::secret::SecretKind;

/// For small requests, so that a server that hangs is soon left for another.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_CHUNK_BYTES: usize = 256 << 10;

pub const SUPERSEDED: &str =
    "another command has changed the upgrade, so this one ends: see `minik8s upgrade --status`";

pub struct Connection {
    client: AdminClient,
    reporter: Reporter,
    retry_timeout: Duration,
}

impl Connection {
    pub fn new(client: AdminClient, reporter: &Reporter) -> Connection {
        Connection { client, reporter: reporter.clone(), retry_timeout: RETRY_PERIOD }
    }

    pub fn set_retry_timeout(&mut self, timeout: Duration) {
        self.retry_timeout = timeout;
    }

    pub async fn observe(&self) -> Result<View> {
        let status: UpgradeStatus = self.get(paths::UPGRADE, "read the upgrade").await?;
        let cluster: ClusterStatus = self.get(paths::STATUS, "read the cluster's status").await?;

        self.client.add_servers(&cluster);
        Ok(View { status, cluster })
    }

    /// Replaces the upgrade of this generation, and returns the new generation.
    pub async fn update(&self, generation: u64, upgrade: Option<Upgrade>) -> Result<u64> {
        let update = UpgradeUpdate { generation, upgrade };
        let mut attempts = 0;
        let body = serde_json::to_value(&update)?;
        let put = || {
            attempts += 1;
            self.client
                .request(Method::PUT, paths::UPGRADE)
                .json(&body)
                .timeout(REQUEST_TIMEOUT)
                .fetch_json::<UpgradeStatus>("record the upgrade")
        };
        match self.retry(put).await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => {
                // A server can restart before it has responded to the write that gives it its turn.
                let current = self.observe().await?.status;
                ensure!(attempts > 1 && current.upgrade == update.upgrade, "{SUPERSEDED}");
                Ok(current.generation)
            }
            result => Ok(result?.generation),
        }
    }

    /// Returns the name of the file, and what it is encrypted with.
    pub async fn save_snapshot(&self, destination: &Destination) -> Result<(PathBuf, SecretKind)> {
        let save = || async {
            let progress = self.reporter.progress("downloading the snapshot", 0);
            let download = destination.download(&self.client, progress).await?;
            let destination = destination.clone();
            self.reporter.blocking(move |_| destination.save(download)).await.map_err(|error| match error.kind() {
                Cause::Io(cause) if cause.kind() == io::ErrorKind::ConnectionAborted => error.into_temporary(),
                _ => error,
            })
        };
        self.retry(save).await
    }

    pub async fn upload(&self, binary: &Binary) -> Result<()> {
        self.retry(|| upload(&self.client, binary, &self.reporter)).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, action: &str) -> Result<T> {
        self.retry(|| self.client.request(Method::GET, path).timeout(REQUEST_TIMEOUT).fetch_json(action)).await
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, mut request: impl FnMut() -> F) -> Result<T> {
        let has_failed = std::cell::Cell::new(false);
        let classify = |error: Error| match (error.status(), has_failed.replace(true)) {
            // The server is still starting.
            (Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND), true) => {
                error.into_temporary()
            }
            _ => error,
        };
        retry(self.retry_timeout, &self.reporter, || request().map_err(classify)).await
    }
}

async fn upload(client: &AdminClient, binary: &Binary, reporter: &Reporter) -> Result<()> {
    let file = tokio::fs::File::open(binary.path()).await.with_context(|| format!("cannot read {}", binary.name))?;
    let size = file.metadata().await?.len();
    let progress = reporter.progress(&format!("uploading {}", binary.name), size);
    let chunks = stream::try_unfold((file, Arc::clone(&progress.done)), |(mut file, done)| async move {
        let mut chunk = Vec::with_capacity(UPLOAD_CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        done.fetch_add(count as u64, Ordering::Relaxed);
        io::Result::Ok((count > 0).then_some((chunk, (file, done))))
    });
    let request = client.request(Method::PUT, &paths::upgrade_binary(&binary.digest)).header(CONTENT_LENGTH, size);
    request.body(Body::wrap_stream(chunks)).fetch(&format!("upload {}", binary.name)).await?;
    Ok(())
}
