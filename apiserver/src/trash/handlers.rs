//! The handlers that list, read and purge deleted objects.

use std::io;

use api::{
    cluster_api::trash::{Read, Selection, Trash},
    meta::time::rfc3339,
};
use axum::body::Body;
use futures_util::{StreamExt, stream};
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use serde_json::json;
use utils::spawn_blocking;

use super::{
    query::{self, Filter, Listing},
    record::{Draft, Entry},
    setting,
};
use crate::{
    app::App,
    authz,
    replicated_log::replication::{self, Outcome},
    request::{body, user::Identity},
    response,
};

/// Streams a [`Trash`] whose objects lack their content.
pub async fn list(app: &App, user: &Identity) -> Result<Response<Body>, Status> {
    authorize(app, user).await?;
    app.storage.read_barrier().await?;
    if is_off(app) {
        return response::message(StatusCode::OK, &Trash { disabled: true, ..Trash::default() });
    }
    let outcome = replication::sync(app, &app.trash.log).await;
    let listing = app.trash.log.scan(Listing::of).await?;
    let warnings = warnings(app, outcome).await?;
    // After the scan, so that the store has every object that a record names, unless it is deleted.
    app.storage.read_barrier().await?;
    let objects = stream::try_unfold((listing, filter(app).await?), |(mut listing, filter)| async move {
        let next = move || listing.next_chunk(&filter).map(|it| (!it.is_empty()).then_some((it, (listing, filter))));
        spawn_blocking(next).await.map_err(io::Error::other)?
    });
    let text = |text: String| stream::iter([Ok::<_, io::Error>(text.into_bytes())]);
    let head = format!(r#"{{"disabled":false,"warnings":{},"objects":["#, json!(warnings));
    let body = text(head).chain(objects).chain(text("]}".to_owned()));
    Ok(response::bytes(StatusCode::OK, "application/json", Body::from_stream(body)))
}

pub async fn read(app: &App, user: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    authorize(app, user).await?;
    let Read { records } = body::read_message(request).await?;
    app.storage.read_barrier().await?;
    if is_off(app) {
        return response::message(StatusCode::OK, &Trash { disabled: true, ..Trash::default() });
    }
    let log = &app.trash.log;
    // The client may have its list from another server.
    let cursor = log.with(|log| Ok(log.cursor.clone())).await?;
    if !records.iter().all(|record| cursor.contains(query::position(record))) {
        replication::sync(app, log).await;
    }
    let filter = filter(app).await?;
    let body = log.scan(move |log| Ok(serde_json::to_vec(&filter.read(log, &records)?)?)).await?;
    Ok(response::bytes(StatusCode::OK, "application/json", body))
}

/// Responds with a [`Trash`] that has only warnings.
pub async fn purge(app: &App, user: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    authorize(app, user).await?;
    let Selection { uids } = body::read_message(request).await?;
    app.storage.read_barrier().await?;
    let revision = app.storage.store.snapshot().revision();
    let mut response = Trash { disabled: is_off(app), ..Trash::default() };
    if !uids.is_empty() && !response.disabled {
        // A purge must be later than all that it covers.
        replication::sync(app, &app.trash.log).await;
        if app.trash.writer.store(Draft::purge(Entry::Purge(uids), revision)).await? != Outcome::Complete {
            let warning = "a server has not confirmed the purge: it removes its copies once it is running and upgraded";
            response.warnings.push(warning.into());
        }
    }
    response::message(StatusCode::OK, &response)
}

/// The trash has the Secrets of all namespaces, so a permission for its path is not enough.
async fn authorize(app: &App, user: &Identity) -> Result<(), Status> {
    if authz::is_administrator(&app.authz, user).await? {
        return Ok(());
    }
    Err(Status::new(Reason::Forbidden, "listing, reading and purging deleted objects requires cluster-admin"))
}

fn is_off(app: &App) -> bool {
    setting::max_age(app, &app.storage.store.snapshot()).is_zero()
}

async fn filter(app: &App) -> Result<Filter, Status> {
    let purges = app.trash.log.with(|log| Ok(log.policy.clone())).await?;
    Ok(Filter { storage: app.storage.clone(), purges })
}

async fn warnings(app: &App, outcome: Outcome) -> Result<Vec<String>, Status> {
    let mut warnings = Vec::new();
    match outcome {
        Outcome::Complete => {}
        Outcome::Unsupported => {
            // 0.3.0 has no trash. See `api::release_0_3_0`.
            warnings.push("a server runs 0.3.0: objects that were deleted through it are missing".into());
        }
        Outcome::Failed => warnings.push("a server's trash could not be fetched: objects may be missing".into()),
    }
    if let Some(time) = app.trash.writer.last_failure() {
        warnings
            .push(format!("the server could not write some deleted objects to its disk, last at {}", rfc3339(time)));
    }
    if app.trash.log.with(|log| Ok(log.has_overflowed)).await? {
        warnings.push("the trash or its disk has been full, so some objects were removed early".into());
    }
    Ok(warnings)
}
