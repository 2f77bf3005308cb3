//! The routes of the cluster's settings.

use std::sync::Arc;

use api::cluster_api::cluster_settings::ChangeResponse;
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};

use super::{RequestCredentials, SettingsHandler, SettingsStore, credentials::Replay};
use crate::{
    app::App,
    authn::Peer,
    authz,
    cluster::members,
    request::{body, user::Identity},
    response,
};

pub async fn status(app: &Arc<App>, identity: &Identity) -> Result<Response<Body>, Status> {
    let handler = handler_for(app, identity).await?;
    response::message(StatusCode::OK, &handler.status(&SettingsStore::new(app))?)
}

pub async fn value(app: &App, identity: &Identity, name: &str) -> Result<Response<Body>, Status> {
    let handler = handler_for(app, identity).await?;
    match handler.value(name) {
        None => Err(Status::new(Reason::NotFound, format!("{name:?} is not set"))),
        Some(_) if handler.is_credential(name) => {
            Err(Status::new(Reason::Forbidden, format!("{name} may hold credentials, so it is never shown")))
        }
        Some(value) => response::message(StatusCode::OK, &value),
    }
}

/// The filter chain has added the request's [`Peer`] to its extensions.
pub async fn change(app: &App, identity: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    let handler = handler_for(app, identity).await?;
    if request.extensions().get::<Replay>().is_some() {
        return response::message(StatusCode::OK, &ChangeResponse::default());
    }
    if !app.cluster.settings.is_admitted() {
        return Err(super::not_admitted(&app.storage));
    }
    let peer = request.extensions().get::<Peer>().cloned().ok_or_else(|| Status::internal("the peer is unknown"))?;
    let credentials = RequestCredentials::new(&identity.user, peer, request.headers());
    let change = body::read_message(request).await?;
    response::message(StatusCode::OK, &handler.change(change, credentials).await?)
}

/// For a server that is about to join, or that lacks a passphrase.
pub async fn export(app: &Arc<App>, identity: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, content) = request.into_parts();
    members::authenticate_server(app, identity, &head.headers).await?;
    body::discard(content).await;
    let handler = handler(app)?;
    app.storage.read_barrier().await?;
    response::message(StatusCode::OK, &handler.export(&SettingsStore::new(app))?)
}

/// A role for these paths is not enough: the settings decide who is an administrator.
async fn handler_for<'a>(app: &'a App, identity: &Identity) -> Result<&'a dyn SettingsHandler, Status> {
    if !authz::is_administrator(&app.authz, identity).await? {
        let message = format!("only an administrator may use the cluster's settings, and {:?} is none", identity.user);
        return Err(Status::new(Reason::Forbidden, message));
    }
    handler(app)
}

fn handler(app: &App) -> Result<&dyn SettingsHandler, Status> {
    match &app.cluster.settings.handler {
        Some(handler) => Ok(handler.as_ref()),
        None => Err(Status::new(
            Reason::NotFound,
            "a development or test cluster keeps no settings: start it again with other flags",
        )),
    }
}
