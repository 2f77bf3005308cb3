//! Uploads an image archive to one node, through the API server's node proxy.

use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use admin_client::{AdminClient, Request, Transport};
use futures_util::stream;
use image::ClusterImport;
use reporting::{Progress, one_line};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::{io::AsyncReadExt, sync::watch, time::timeout};
use utils::text::escape;

use super::archive::CHUNK_BYTES;

/// Longer than the server's own timeouts, whose errors say more.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// For uploading and unpacking.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("not reached: {0}")]
    Unreachable(String),
    #[error("failed: {0}")]
    Failed(String),
}

pub struct Upload<'a> {
    pub client: &'a AdminClient,
    pub archive: &'a Path,
    pub record: &'a ClusterImport,
    pub progress: Progress,
}

impl Upload<'_> {
    /// Returns the names of the images that the node imported.
    pub async fn to_node(&self, node: &str) -> Result<Vec<String>, UploadError> {
        // Each node gets its own connection, since a stalled upload would use up a shared HTTP/2 window.
        let client = self.client.with_transport(Transport::Requests);
        let ClusterImport { digest, size, generation } = self.record;
        let path = format!("/api/v1/nodes/{node}/proxy/images/import");
        if let Err(error) = send(client.request(Method::GET, &path).timeout(STALL_TIMEOUT)).await {
            self.progress.total.fetch_sub(*size, Ordering::Relaxed);
            return Err(error);
        }
        let file = tokio::fs::File::open(self.archive).await.map_err(|e| UploadError::Failed(e.to_string()))?;
        let (activity, mut chunk_sent) = watch::channel(());
        let state = (file, Arc::clone(&self.progress.done), activity);
        let chunks = stream::try_unfold(state, |(mut file, done, activity)| async move {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let count = file.read_buf(&mut chunk).await?;
            done.fetch_add(count as u64, Ordering::Relaxed);
            activity.send_replace(());
            io::Result::Ok((count > 0).then_some((chunk, (file, done, activity))))
        });
        // Ends without an error after the last chunk, which drops the sender.
        let watchdog = async {
            while timeout(STALL_TIMEOUT, chunk_sent.changed()).await?.is_ok() {}
            anyhow::Ok(())
        };
        let request =
            client.request(Method::POST, &format!("{path}?digest={digest}&size={size}&generation={generation}"));
        let response = tokio::select! {
            response = send(request.timeout(IMPORT_TIMEOUT).body(reqwest::Body::wrap_stream(chunks))) => response?,
            Err(_) = watchdog => return Err(UploadError::Unreachable("the upload stalled".to_owned())),
        };
        serde_json::from_value(response["images"].clone())
            .map_err(|_| UploadError::Failed("the node's response lists no images".to_owned()))
    }
}

async fn send(request: Request) -> Result<Value, UploadError> {
    let failed = |error: reqwest::Error| UploadError::Failed(utils::with_causes(&error.without_url()));
    let response = request.send().await.map_err(|error| UploadError::Failed(one_line(&error)))?;
    let status = response.status();
    let body: Value = serde_json::from_slice(&response.bytes().await.map_err(failed)?).unwrap_or_default();
    let message = escape(body["message"].as_str().unwrap_or(status.as_str()));
    match status {
        StatusCode::OK => Ok(body),
        StatusCode::SERVICE_UNAVAILABLE => Err(UploadError::Unreachable(message)),
        _ => Err(UploadError::Failed(message)),
    }
}
