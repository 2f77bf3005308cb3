//! The image registry of a development cluster: the push and pull API of the OCI distribution specification, over plain
//! HTTP on loopback and without authentication.

pub mod content;
mod error;
mod route;
mod storage;
#[cfg(test)]
mod tests;

use std::{io, ops::Range, path::Path, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use machine::loopback_http;
use netdata::dev::network::Listener;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncSeekExt},
    time::timeout,
};
use utils::connection_limits::Limiter;

use self::{
    error::Error,
    route::{Digest, Reference, Repository, Route, UploadId},
    storage::Storage,
};

/// The size that the specification asks registries to accept.
const MAX_MANIFEST_BYTES: usize = 4 << 20;
/// For a whole manifest, and for each chunk of a blob. A client may compress a layer while it uploads it.
const BODY_TIMEOUT: Duration = Duration::from_secs(300);
const READ_BUFFER_BYTES: usize = 256 << 10;
const DIGEST_HEADER: &str = "docker-content-digest";
const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];

#[derive(Clone)]
pub struct Registry {
    storage: Arc<Storage>,
    /// Shared by the listeners on the host and in the workers.
    limiter: Limiter,
}

impl Registry {
    /// Opens or creates the registry in `dir`, and discards unfinished uploads.
    pub fn open(dir: &Path) -> io::Result<Registry> {
        Ok(Registry { storage: Arc::new(Storage::open(dir)?), limiter: Limiter::new(loopback_http::LIMITS) })
    }

    pub async fn serve(self, listener: Listener) {
        let limiter = self.limiter.clone();
        loopback_http::serve(listener, limiter, move |request| self.clone().respond(request)).await;
    }

    async fn respond(self, request: Request) -> Response {
        let headers = [("docker-distribution-api-version", "registry/2.0"), ("x-content-type-options", "nosniff")];
        (headers, self.handle(request).await).into_response()
    }

    async fn handle(&self, request: Request) -> Result<Response, Error> {
        let (request, body) = request.into_parts();
        route::check_client(&request.headers)?;
        let digest_in = |name| route::digest_parameter(&request.uri, name);
        match (Route::parse(request.uri.path())?, request.method) {
            (Route::Base, Method::GET | Method::HEAD) => Ok(json_response(&json!({}))),
            (Route::Catalog, Method::GET) => {
                list_response(&request.uri, json!({}), "repositories", self.storage.repositories().await?)
            }
            (Route::Tags(repository), Method::GET) => {
                let tags = self.storage.tags(&repository).await?;
                list_response(&request.uri, json!({ "name": repository.as_str() }), "tags", tags)
            }
            (Route::Manifest(repository, reference), Method::DELETE) => {
                self.storage.delete_manifest(&repository, &reference).await?;
                Ok(StatusCode::ACCEPTED.into_response())
            }
            (Route::Manifest(repository, reference), Method::GET | Method::HEAD) => {
                let (digest, media_type) = self.storage.resolve(&repository, &reference).await?;
                self.get_blob(&digest, &media_type, None).await
            }
            (Route::Manifest(repository, reference), Method::PUT) => {
                self.put_manifest(&repository, &reference, &request.headers, body).await
            }
            (Route::Blob(digest), Method::GET | Method::HEAD) => {
                self.get_blob(&digest, "application/octet-stream", route::header_text(&request.headers, header::RANGE))
                    .await
            }
            (Route::Uploads(repository), Method::POST) => {
                if let Some(digest) = digest_in("mount")?.filter(|digest| self.storage.has_blob(digest)) {
                    return Ok(created(&repository, "blobs", &digest));
                }
                let digest = digest_in("digest")?;
                let id = self.storage.begin_upload()?;
                self.upload(&repository, &id, &request.headers, body, digest).await
            }
            (Route::Upload(repository, id), Method::GET) => {
                Ok(upload_status(StatusCode::NO_CONTENT, &repository, &id, self.storage.upload_size(&id)?))
            }
            (Route::Upload(repository, id), Method::PATCH) => {
                self.upload(&repository, &id, &request.headers, body, None).await
            }
            (Route::Upload(repository, id), Method::PUT) => {
                let digest = digest_in("digest")?.ok_or(Error::InvalidDigest)?;
                self.upload(&repository, &id, &request.headers, body, Some(digest)).await
            }
            (Route::Upload(_, id), Method::DELETE) => {
                self.storage.cancel_upload(&id)?;
                Ok(StatusCode::NO_CONTENT.into_response())
            }
            _ => Err(Error::UnsupportedMethod),
        }
    }

    async fn get_blob(&self, digest: &Digest, media_type: &str, range: Option<&str>) -> Result<Response, Error> {
        let mut file = self.storage.open_blob(digest).await?;
        let size = file.metadata().await?.len();
        let range = range.and_then(|range| route::byte_range(range, size));
        if range.as_ref().is_some_and(Range::is_empty) {
            let headers = [("content-range", format!("bytes */{size}"))];
            return Ok((StatusCode::RANGE_NOT_SATISFIABLE, headers).into_response());
        }
        let status = if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let Range { start, end } = range.clone().unwrap_or(0..size);
        let content_range = range.map(|_| [("content-range", format!("bytes {start}-{}/{size}", end - 1))]);
        let headers = [
            ("accept-ranges", "bytes".to_owned()),
            ("content-type", media_type.to_owned()),
            ("content-length", (end - start).to_string()),
            (DIGEST_HEADER, digest.to_string()),
        ];
        file.seek(io::SeekFrom::Start(start)).await?;
        let chunks = futures_util::stream::try_unfold(file.take(end - start), |mut file| async move {
            let mut chunk = Vec::with_capacity(READ_BUFFER_BYTES);
            io::Result::Ok((file.read_buf(&mut chunk).await? > 0).then_some((chunk, file)))
        });
        Ok((status, headers, content_range, Body::from_stream(chunks)).into_response())
    }

    /// Appends a chunk to an upload. With `digest`, it is the last one.
    async fn upload(
        &self,
        repository: &Repository,
        id: &UploadId,
        headers: &HeaderMap,
        body: Body,
        digest: Option<Digest>,
    ) -> Result<Response, Error> {
        let size = self.storage.append(id, route::chunk_offset(headers)?, body).await?;
        let Some(digest) = digest else { return Ok(upload_status(StatusCode::ACCEPTED, repository, id, size)) };
        self.storage.commit_upload(id, &digest).await?;
        Ok(created(repository, "blobs", &digest))
    }

    async fn put_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Response, Error> {
        let content_type = route::header_text(headers, header::CONTENT_TYPE).and_then(|text| text.split(';').next());
        let media_type = MANIFEST_TYPES.into_iter().find(|known| content_type == Some(known));
        let media_type = media_type.ok_or(Error::InvalidManifest("Content-Type is no OCI or Docker manifest type"))?;
        let bytes =
            timeout(BODY_TIMEOUT, axum::body::to_bytes(body, MAX_MANIFEST_BYTES)).await.ok().and_then(Result::ok);
        let bytes = bytes.ok_or(Error::InvalidManifest("it is incomplete or larger than 4 MiB"))?;
        let digest = Digest::from(ring::digest::digest(&ring::digest::SHA256, &bytes));
        if matches!(reference, Reference::Digest(named) if *named != digest) {
            return Err(Error::DigestMismatch);
        }
        if let Some(missing) = referenced_blobs(&bytes)?.into_iter().find(|blob| !self.storage.has_blob(blob)) {
            return Err(Error::ManifestBlobUnknown(missing));
        }
        let id = self.storage.begin_upload()?;
        self.storage.append(&id, None, bytes.into()).await?;
        self.storage.commit_upload(&id, &digest).await?;
        self.storage.record_manifest(repository, reference, &digest, media_type).await?;
        Ok(created(repository, "manifests", &digest))
    }
}

/// Returns the configuration and the layers of a manifest. An index has neither, and may be pushed with only some of
/// its platforms.
fn referenced_blobs(manifest: &[u8]) -> Result<Vec<Digest>, Error> {
    let manifest = serde_json::from_slice::<Value>(manifest).ok().filter(|manifest| manifest["schemaVersion"] == 2);
    let manifest = manifest.ok_or(Error::InvalidManifest("expected a JSON object with schemaVersion 2"))?;
    let descriptors = manifest["layers"].as_array().into_iter().flatten().chain(manifest.get("config"));
    // A layer with `urls` is stored elsewhere.
    let stored = descriptors.filter(|descriptor| descriptor["urls"].is_null());
    stored.map(|descriptor| Digest::parse(descriptor["digest"].as_str().unwrap_or_default())).collect()
}

fn created(repository: &Repository, collection: &str, digest: &Digest) -> Response {
    let location = format!("/v2/{}/{collection}/{digest}", repository.as_str());
    (StatusCode::CREATED, [("location", location), (DIGEST_HEADER, digest.to_string())]).into_response()
}

fn upload_status(status: StatusCode, repository: &Repository, id: &UploadId, size: u64) -> Response {
    let headers = [
        ("location", format!("/v2/{}/blobs/uploads/{id}", repository.as_str())),
        ("range", format!("0-{}", size.saturating_sub(1))),
        ("docker-upload-uuid", id.to_string()),
    ];
    (status, headers).into_response()
}

/// Responds with the page of `names` that the parameters `n` and `last` select, as `field` of `body`.
fn list_response(uri: &Uri, mut body: Value, field: &str, mut names: Vec<String>) -> Result<Response, Error> {
    let limit = route::parameter(uri, "n").map_or(Ok(usize::MAX), |text| text.parse());
    let limit = limit.map_err(|_| Error::InvalidPageSize)?;
    let last = route::parameter(uri, "last").unwrap_or_default();
    names.retain(|name| *name > last);
    names.sort();
    let has_more = names.len() > limit;
    names.truncate(limit);
    let next = names.last().filter(|_| has_more);
    let link = next.map(|last| [("link", format!("<{}?n={limit}&last={last}>; rel=\"next\"", uri.path()))]);
    body[field] = names.into();
    Ok((link, json_response(&body)).into_response())
}

fn json_response(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
