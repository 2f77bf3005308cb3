//! Handlers for `minik8s encryption status` and `rotate`.

use api::meta::status::Status;
use axum::body::Body;
use bytes::Bytes;
use http::{Method, Response, StatusCode};

use crate::{
    app::App,
    cluster::members::forward_to_leader,
    request::{negotiation::Form, paths},
    response,
};

/// Reports the leader's view, since it does the re-encryption.
pub async fn status(app: &App) -> Result<Response<Body>, Status> {
    if let Some(forwarded) = forward_to_leader(app, Method::GET, paths::ENCRYPTION, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    app.read_barrier().await?;
    Ok(response::value(StatusCode::OK, Form::JSON, &app.store.describe()?))
}

/// Returns once the new key is active; re-encryption continues in the background.
pub async fn rotate(app: &App) -> Result<Response<Body>, Status> {
    if let Some(forwarded) = forward_to_leader(app, Method::POST, paths::ROTATE, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    app.read_barrier().await?;
    app.store.rotate().await?;
    Ok(response::value(StatusCode::OK, Form::JSON, &app.store.describe()?))
}
