//! The handler of timeline queries.
//!
//! A first scan finds the resources and namespaces to authorize. A second selects among the records that the user may
//! see, so the others affect no limit.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use api::{
    cluster_api::history::{Entry, Timeline},
    meta::time::rfc3339,
};
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::Status;
use tokio::time::timeout;

use super::{
    filter::Filter,
    owners::{LIVE_RESOURCES, Owners},
    record::Repeats,
    redaction::{LiveEvents, hide_values},
    visibility::{Scopes, Visibility},
};
use crate::{
    app::App,
    replicated_log::{
        replication::{self, Outcome},
        snapshot::Snapshot,
    },
    request::{query::Query, user::Identity},
    response,
    util::clock,
};

/// Bounds the wait for other queries, and the calls to authorization webhooks.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Fits the highest `limit` of typical entries.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

pub async fn respond(app: &App, user: &Identity, query: &Query) -> Result<Response<Body>, Status> {
    let filter = Filter::parse(query, app.history.cutoff(clock::seconds()))?;
    if !app.history.is_enabled() {
        return response::message(StatusCode::OK, &Timeline { disabled: true, ..Timeline::default() });
    }
    let timed_out = |_| Status::timeout("the history query took too long: retry, or name a namespace", 1);
    let body = timeout(QUERY_TIMEOUT, run(app, user, Arc::new(filter))).await.map_err(timed_out)??;
    Ok(response::bytes(StatusCode::OK, "application/json", body))
}

/// Returns the [`Timeline`] as JSON.
async fn run(app: &App, user: &Identity, filter: Arc<Filter>) -> Result<Vec<u8>, Status> {
    let outcome = replication::sync(app, &app.history.log).await;
    app.history.flush().await?;
    let for_survey = filter.clone();
    let (scopes, repeats) = app.history.log.scan(move |log| survey(log, &for_survey)).await?;
    app.storage.read_barrier().await?;
    let visibility = Visibility::resolve(app, user, &filter, scopes).await?;
    let dropped_at = app.history.queue.lock().dropped_at.filter(|time| *time >= filter.since);
    let store = app.storage.store.clone();
    let body = app.history.log.scan(move |log| {
        let owners = match filter.owner {
            Some(_) => Owners::load(log, &store.snapshot(), &visibility)?,
            None => Owners::default(),
        };
        let live_events = LiveEvents::load(&store.snapshot(), visibility.limited_to_live_events());
        let mut timeline = select(log, &filter, &visibility, &repeats, &owners, &live_events)?;
        let restored_at = store.raw().snapshot().get(store::GENERATION).map_or(0, |kv| kv.mod_revision);
        let spans_restore = timeline.entries.first().is_some_and(|entry| entry.revision < restored_at);
        timeline.warnings = warnings(outcome, dropped_at, spans_restore);
        Ok(serde_json::to_vec(&timeline)?)
    });
    body.await
}

fn survey(log: &Snapshot, filter: &Filter) -> io::Result<(Scopes, Repeats)> {
    let mut scopes = Scopes::default();
    let mut repeats = Repeats::default();
    log.for_each(|record| {
        let header = &record.header;
        repeats.add(header);
        if filter.owner.is_some() && filter.matches_namespace(header) {
            for resource in LIVE_RESOURCES.into_iter().chain([header.resource]) {
                scopes.add(resource, header.namespace);
            }
        } else if filter.matches_header(header) {
            scopes.add(header.resource, header.namespace);
        }
    })?;
    Ok((scopes, repeats))
}

/// Selects the newest entries. The log is only roughly in the order of revisions.
fn select(
    log: &Snapshot,
    filter: &Filter,
    visibility: &Visibility,
    repeats: &Repeats,
    owners: &Owners,
    live_events: &LiveEvents,
) -> io::Result<Timeline> {
    // Saves decoding most of the records.
    let quoted_name = filter.name.as_ref().filter(|_| filter.owner.is_none()).map(serde_json::to_string).transpose()?;
    let is_owned = |entry: &Entry| filter.owner.as_ref().is_some_and(|owner| owners.controls(owner, entry));
    let mut selected = BTreeMap::new();
    let mut bytes = 0;
    let mut newest_omitted = None;
    log.for_each(|record| {
        let header = &record.header;
        let is_candidate = newest_omitted.is_none_or(|omitted| header.revision > omitted)
            && filter.matches_header(header)
            && !repeats.is_superseded(header)
            && !selected.contains_key(&header.revision)
            && quoted_name.as_ref().is_none_or(|name| record.body.contains(name));
        if is_candidate
            && let Some(mut entry) = visibility.entry(record)
            && (filter.matches_object(&entry.object) || is_owned(&entry))
        {
            let mut length = record.body.len();
            if !visibility.shows_values(header) {
                hide_values(&mut entry, header, live_events);
                // The limit must not reveal the length of what is hidden.
                length = serde_json::to_vec(&entry).map_or(length, |json| json.len());
            }
            selected.insert(header.revision, (entry, length));
            bytes += length;
        }
        while (selected.len() > filter.limit || bytes > MAX_RESPONSE_BYTES)
            && let Some((revision, (_, length))) = selected.pop_first()
        {
            bytes -= length;
            newest_omitted = Some(revision);
        }
    })?;
    let entries = selected.into_values().map(|(entry, _)| entry).collect();
    Ok(Timeline { entries, more: newest_omitted.is_some(), ..Timeline::default() })
}

/// Any user reads these, so they name no server.
fn warnings(outcome: Outcome, dropped_at: Option<i64>, spans_restore: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    match outcome {
        Outcome::Complete => {}
        Outcome::Unsupported => warnings.push("a server keeps no history: changes made through it are missing".into()),
        Outcome::Failed => warnings.push("a server's history could not be fetched: changes may be missing".into()),
    }
    if let Some(time) = dropped_at {
        warnings.push(format!("the server could not write some entries to its disk, last at {}", rfc3339(time)));
    }
    if spans_restore {
        warnings.push("the cluster was restored or recovered, which may have reverted some of these changes".into());
    }
    warnings
}
