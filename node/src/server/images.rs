//! Receives image archives from administrators, and serves shared blobs to other nodes.

use std::{io, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::get,
};
use futures_util::{StreamExt, stream};
use image::{BlobKind, ClusterImport, ImageStore};
use serde_json::json;
use tokio::{io::AsyncReadExt, sync::Semaphore};

use super::{KubeletState, json_response, query, query_value};

pub const SHARED_PREFIX: &str = "/images/shared/";
/// Leaves most of the listener's connection slots to metrics scrapers.
const MAX_DOWNLOADS: usize = 16;
const CHUNK_BYTES: usize = 256 << 10;
/// How long the rest of a failed upload is read, so that the client gets the error and not a reset connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct ImagesState {
    store: ImageStore,
    downloads: Arc<Semaphore>,
}

pub fn routes(store: ImageStore) -> Router<KubeletState> {
    Router::new()
        // With a GET, a client learns before its upload that the node is reachable and supports imports.
        .route("/images/import", get(|| async { json_response(&json!({})) }).post(import))
        .route(&format!("{SHARED_PREFIX}{{kind}}/{{digest}}"), get(shared_blob))
        .with_state(ImagesState { store, downloads: Arc::new(Semaphore::new(MAX_DOWNLOADS)) })
}

async fn import(State(state): State<ImagesState>, uri: Uri, body: Body) -> Response {
    let Some(upload) = parse_upload(&query(&uri)) else {
        return (StatusCode::BAD_REQUEST, "the digest, size and generation are required\n").into_response();
    };
    let mut body = body.into_data_stream().fuse();
    match state.store.import_upload(upload, &mut body).await {
        Ok(images) => {
            let names: Vec<String> = images.into_iter().map(|image| image.reference).collect();
            tracing::info!(images = names.join(" "), "imported an uploaded image archive");
            json_response(&json!({"images": names}))
        }
        Err(error) => {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.next().await {} }).await;
            (StatusCode::BAD_REQUEST, error.to_string()).into_response()
        }
    }
}

fn parse_upload(query: &[(String, String)]) -> Option<ClusterImport> {
    let number = |name: &str| query_value(query, name)?.parse::<u64>().ok();
    let digest = query_value(query, "digest")?.to_owned();
    Some(ClusterImport { digest, size: number("size")?, generation: number("generation")? })
}

async fn shared_blob(State(state): State<ImagesState>, Path((kind, digest)): Path<(String, String)>) -> Response {
    let kind = BlobKind::ALL.into_iter().find(|known| known.name() == kind);
    let Some(file) = kind.and_then(|kind| state.store.open_shared_blob(kind, &digest)) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let Ok(permit) = state.downloads.try_acquire_owned() else { return StatusCode::TOO_MANY_REQUESTS.into_response() };
    let chunks = stream::try_unfold((tokio::fs::File::from_std(file), permit), |(mut file, permit)| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let count = file.read_buf(&mut chunk).await?;
        io::Result::Ok((count > 0).then_some((chunk, (file, permit))))
    });
    Body::from_stream(chunks).into_response()
}
