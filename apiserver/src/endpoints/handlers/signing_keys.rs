//! Handlers for `minik8s signing status`, `rotate` and `forget`.

use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::Status;

use crate::{authn::Authentication, response, storage::Storage, util::clock};

pub async fn status(storage: &Storage, authn: &Authentication) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    response::message(StatusCode::OK, &authn.signing_keys.describe(clock::seconds())?)
}

/// Returns once the new key is active.
pub async fn rotate(storage: &Storage, authn: &Authentication) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    let now = clock::seconds();
    authn.signing_keys.rotate(now, now).await?;
    response::message(StatusCode::OK, &authn.signing_keys.describe(now)?)
}

pub async fn forget(storage: &Storage, authn: &Authentication, id: &str) -> Result<Response<Body>, Status> {
    storage.read_barrier().await?;
    let now = clock::seconds();
    authn.signing_keys.forget(id, now).await?;
    response::message(StatusCode::OK, &authn.signing_keys.describe(now)?)
}
