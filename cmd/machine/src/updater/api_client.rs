//! The updater's requests. They use the client's transport, since both outlast the timeout of ordinary requests.

use std::{path::Path, time::Duration};

use api::cluster_api::{
    paths,
    upgrade::{MAX_BINARY_BYTES, Order, SYNC_WAIT, SyncRequest, SyncResponse},
};
use axum::body::{Body, Bytes, to_bytes};
use client::Client;
use futures_util::StreamExt;
use hyper::{Request, header::CONTENT_TYPE};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use reporting::{Cause, Context, Error, Result, bail, ensure};
use tokio::{io::AsyncWriteExt, time::timeout};

/// How long a server may stay silent when it has something to send.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that lacks the binary first fetches it from a peer.
const DOWNLOAD_START_TIMEOUT: Duration = Duration::from_secs(300);
/// An order has a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Whether the server has refused the request, so that an early retry is futile.
pub fn is_refused(error: &Error) -> bool {
    matches!(error.kind(), Cause::Refused(_))
}

pub async fn sync(client: &Client, request: &SyncRequest) -> Result<Option<Order>> {
    let limit = if request.wait { SYNC_WAIT + STALL_TIMEOUT } else { STALL_TIMEOUT };
    let body = Bytes::from(serde_json::to_vec(request)?);
    let request = Request::post(paths::UPGRADE_SYNC)
        .header(CONTENT_TYPE, "application/json")
        .body(body)
        .map_err(Error::library)?;
    let exchange = async { to_bytes(send(client, request).await?, MAX_RESPONSE_BYTES).await.map_err(Error::library) };
    let response = timeout(limit, exchange).await.context("no response from the server")??;
    Ok(serde_json::from_slice::<SyncResponse>(&response)?.order)
}

/// Writes a file that is not executable. The caller verifies it.
pub async fn download(client: &Client, digest: &str, path: &Path) -> Result<()> {
    let request = Request::get(paths::upgrade_binary(digest)).body(Bytes::new()).map_err(Error::library)?;
    let body =
        timeout(DOWNLOAD_START_TIMEOUT, send(client, request)).await.context("no response from the server")??;
    let operation = || format!("write {}", path.display());
    let mut file = tokio::fs::File::create(path).await.with_context(operation)?;
    let mut chunks = body.into_data_stream();
    let mut size = 0;
    while let Some(chunk) = timeout(STALL_TIMEOUT, chunks.next()).await.context("the server has stopped sending")? {
        let chunk = chunk.map_err(Error::library)?;
        size += chunk.len() as u64;
        ensure!(size <= MAX_BINARY_BYTES, "the binary exceeds {MAX_BINARY_BYTES} bytes");
        file.write_all(&chunk).await.with_context(operation)?;
    }
    file.flush().await.with_context(operation)
}

async fn send(client: &Client, request: Request<Bytes>) -> Result<Body> {
    let response = client.transport().send(request).await.map_err(Cause::Library)?;
    let code = response.status();
    let body = Body::new(response.into_body());
    if code.is_success() {
        return Ok(body);
    }
    let status: Status =
        serde_json::from_slice(&to_bytes(body, MAX_RESPONSE_BYTES).await.map_err(Error::library)?).unwrap_or_default();
    let message = format!("the server responded with {code}: {}", status.message.unwrap_or_default());
    bail!(if code.is_client_error() { Cause::Refused(message) } else { Cause::Temporary(message) })
}
