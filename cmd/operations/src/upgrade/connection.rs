//! The command's requests, which are retried and fail over while servers restart.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use api::cluster_api::{
    ClusterStatus, paths,
    upgrade::{Upgrade, UpgradeStatus, UpgradeUpdate},
};
use futures_util::stream;
use reqwest::{Body, Method, RequestBuilder, StatusCode, header::CONTENT_LENGTH};
use serde::de::DeserializeOwned;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep},
};
use utils::Backoff;

use super::{plan::View, source::Binary};
use crate::{
    admin_client::{AdminClient, status_of},
    reporting::{one_line::one_line, progress::Progress},
};

/// For small requests, so that a server that hangs is soon left for another.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Spans an election, or the restart of a server.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// A routine restart is shorter, and is not worth a message.
const LONG_OUTAGE: Duration = Duration::from_secs(10);
const UPLOAD_CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
#[error("another command has changed the upgrade, so this one ends: see `minik8s upgrade --status`")]
pub struct Superseded;

pub struct Connection {
    client: AdminClient,
    /// The URLs of the other servers, in the order in which to try them.
    alternatives: VecDeque<String>,
    retry_timeout: Duration,
}

impl Connection {
    pub fn new(client: AdminClient) -> Connection {
        Connection { client, alternatives: VecDeque::new(), retry_timeout: RETRY_TIMEOUT }
    }

    pub fn set_retry_timeout(&mut self, timeout: Duration) {
        self.retry_timeout = timeout;
    }

    pub async fn observe(&mut self) -> Result<View> {
        let status: UpgradeStatus = match self.get(paths::UPGRADE, "read the upgrade").await {
            Err(error) if status_of(&error) == Some(StatusCode::NOT_FOUND) => bail!(
                "{} runs a release without `minik8s upgrade`, so upgrade by hand once: read the release notes, then \
                 run the new release's `sh install.sh`, or install its package, on one server at a time and then on \
                 each agent",
                self.client.server()
            ),
            result => result?,
        };
        let cluster: ClusterStatus = self.get(paths::STATUS, "read the cluster's status").await?;
        for url in cluster.members.iter().filter_map(|member| member.url.as_ref()) {
            if url.starts_with("https://") && url != self.client.server() && !self.alternatives.contains(url) {
                self.alternatives.push_back(url.clone());
            }
        }
        Ok(View { status, cluster })
    }

    /// Replaces the upgrade of this generation, and returns the new generation.
    pub async fn update(&mut self, generation: u64, upgrade: Option<Upgrade>) -> Result<u64> {
        let update = UpgradeUpdate { generation, upgrade };
        let mut attempts = 0;
        let put = async |client: &AdminClient| -> Result<UpgradeStatus> {
            attempts += 1;
            send(client, client.request(Method::PUT, paths::UPGRADE).json(&update), "record the upgrade").await
        };
        match self.retry(put).await {
            Err(error) if status_of(&error) == Some(StatusCode::CONFLICT) => {
                // A server can restart before it has responded to the write that gives it its turn.
                let current = self.observe().await?.status;
                ensure!(attempts > 1 && current.upgrade == update.upgrade, Superseded);
                Ok(current.generation)
            }
            result => Ok(result?.generation),
        }
    }

    pub async fn snapshot(&mut self) -> Result<Vec<u8>> {
        let download = async |client: &AdminClient| {
            client.download(paths::SNAPSHOT, "take a snapshot", Progress::start("downloading the snapshot", 0)).await
        };
        self.retry(download).await
    }

    pub async fn upload(&mut self, binary: &Binary) -> Result<()> {
        self.retry(async |client| upload(client, binary).await).await
    }

    async fn get<T: DeserializeOwned>(&mut self, path: &str, action: &str) -> Result<T> {
        self.retry(async |client| send(client, client.request(Method::GET, path), action).await).await
    }

    async fn retry<T>(&mut self, mut request: impl AsyncFnMut(&AdminClient) -> Result<T>) -> Result<T> {
        let mut backoff = RETRY_BACKOFF;
        let mut first_failure: Option<Instant> = None;
        let mut is_printed = false;
        loop {
            let error = match request(&self.client).await {
                Err(error) if is_transient(status_of(&error), first_failure.is_some()) => error,
                result => return result,
            };
            let outage = first_failure.get_or_insert_with(Instant::now).elapsed();
            if outage > self.retry_timeout {
                return Err(error);
            }
            if outage > LONG_OUTAGE && !is_printed {
                is_printed = true;
                eprintln!("retrying: {}", one_line(&error));
            }
            if let Some(url) = self.alternatives.pop_front() {
                self.alternatives.push_back(self.client.server().to_owned());
                self.client = self.client.with_server(&url);
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

fn is_transient(status: Option<StatusCode>, is_retry: bool) -> bool {
    match status {
        None | Some(StatusCode::TOO_MANY_REQUESTS) => true,
        // A failover may reach a server that is still starting, or one of an earlier release.
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) => is_retry,
        Some(status) => status.is_server_error(),
    }
}

async fn send<T: DeserializeOwned>(client: &AdminClient, request: RequestBuilder, action: &str) -> Result<T> {
    let body = client.send(request.timeout(REQUEST_TIMEOUT), action).await?;
    serde_json::from_slice(&body).with_context(|| format!("cannot {action}"))
}

async fn upload(client: &AdminClient, binary: &Binary) -> Result<()> {
    let file = tokio::fs::File::open(binary.path()).await.with_context(|| format!("cannot read {}", binary.name))?;
    let size = file.metadata().await?.len();
    let progress = Progress::start(&format!("uploading {}", binary.name), size);
    let chunks = stream::try_unfold((file, Arc::clone(&progress.done)), |(mut file, done)| async move {
        let mut chunk = Vec::with_capacity(UPLOAD_CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        done.fetch_add(count as u64, Ordering::Relaxed);
        io::Result::Ok((count > 0).then_some((chunk, (file, done))))
    });
    let request = client.request(Method::PUT, &paths::upgrade_binary(&binary.digest)).header(CONTENT_LENGTH, size);
    client.send(request.body(Body::wrap_stream(chunks)), &format!("upload {}", binary.name)).await?;
    Ok(())
}
