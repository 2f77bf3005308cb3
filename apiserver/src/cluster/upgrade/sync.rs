//! The long poll with which a machine stores its report and gets its order.
//!
//! Invariant: a new order comes from a linearizable read, so a lagging server passes on none that was withdrawn.

use std::sync::Arc;

use api::cluster_api::upgrade::{Order, Phase, Report, SYNC_WAIT, State, SyncRequest, SyncResponse};
use axum::body::Body;
use futures_util::stream;
use http::{Request, Response, StatusCode};
use kinds::status::Status;
use store::Revision;
use tokio::time::sleep;

use super::{
    machines,
    records::{self, StoredUpgrade},
};
use crate::{
    app::App,
    request::{body, user::Identity},
    response,
    storage::Storage,
};

/// Reports do not count towards the store's quota. A usual one has 400 bytes.
const MAX_REPORT_BYTES: usize = 8 << 10;
/// A longer message is truncated, so that a failure can always be reported. JSON needs up to 6 bytes for each.
const MAX_MESSAGE_BYTES: usize = 1 << 10;

pub async fn respond(app: Arc<App>, identity: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    let SyncRequest { mut report, seen, wait } = body::read_message(request).await?;
    if *app.lifecycle.stop.borrow() || *app.cluster.partitioned.borrow() {
        return Err(Status::service_unavailable("this server is shutting down or has lost its quorum").retry_after(1));
    }
    // The authorizer admits only nodes and this server's own process.
    let machine = match identity.node() {
        Some(name) => {
            report.node = None;
            machines::node_id(name)
        }
        None => machines::server_id(app.storage.store.raw().status().member_id),
    };
    report.message.truncate(report.message.floor_char_boundary(MAX_MESSAGE_BYTES));
    if serde_json::to_vec(&report).map_err(Status::internal)?.len() > MAX_REPORT_BYTES {
        return Err(Status::request_entity_too_large(MAX_REPORT_BYTES));
    }
    app.storage.read_barrier().await?;
    records::write_report(&app.storage, &machine, &report).await?;
    let stored = record_catch_up(&app.storage, &machine, &report).await?;
    let order = stored.order_for(&machine);
    if !wait || order.as_ref().map(|order| &order.key) != seen.as_ref() {
        return response::message(StatusCode::OK, &SyncResponse { order });
    }
    // The headers go out at once: a node takes a server that withholds them for stalled.
    let revision = stored.revision;
    let body = stream::once(async move {
        serde_json::to_vec(&SyncResponse { order: next_order(&app, &machine, revision, order).await })
    });
    Ok(response::bytes(StatusCode::OK, "application/json", Body::from_stream(body)))
}

/// Removes a machine from `late` once it has carried out its order. Returns the resulting upgrade.
async fn record_catch_up(storage: &Storage, machine: &str, report: &Report) -> Result<StoredUpgrade, Status> {
    let mut stored = records::upgrade(&storage.store.raw().snapshot());
    let is_done = report.state == State::Done && stored.order_for(machine).map(|order| order.key) == report.order;
    if is_done
        && let Some(upgrade) = &mut stored.upgrade
        && matches!(upgrade.phase, Phase::Completed | Phase::RolledBack)
        && upgrade.late.remove(machine)
    {
        if upgrade.late.is_empty() {
            upgrade.binaries.clear();
        }
        let revision = records::replace_upgrade(storage, stored.revision, Some(upgrade)).await?;
        stored.revision =
            revision.ok_or_else(|| Status::too_many_requests("the upgrade has just changed; try again", 1))?;
    }
    Ok(stored)
}

/// Waits for a change of `order`, which was read at `revision`. Returns it unchanged if the wait ends before that.
async fn next_order(app: &App, machine: &str, revision: Revision, order: Option<Order>) -> Option<Order> {
    let mut current = app.cluster.upgrade.current.subscribe();
    let mut stop = app.lifecycle.stop.clone();
    let mut partitioned = app.cluster.partitioned.subscribe();
    let changed = async {
        let _ = current.wait_for(|stored| stored.revision > revision && stored.order_for(machine) != order).await;
        app.storage.read_barrier().await.is_ok()
    };
    let has_changed = tokio::select! {
        is_confirmed = changed => is_confirmed,
        _ = stop.wait_for(|stopping| *stopping) => false,
        _ = partitioned.wait_for(|partitioned| *partitioned) => false,
        () = sleep(SYNC_WAIT) => false,
    };
    if has_changed { records::upgrade(&app.storage.store.raw().snapshot()).order_for(machine) } else { order }
}
