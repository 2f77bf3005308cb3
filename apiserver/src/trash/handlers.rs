//! The handlers that list, read and purge deleted objects.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use api::{
    cluster_api::trash::{DeletedObject, Selection, Trash},
    meta::time::rfc3339,
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use serde_json::Value;

use super::{
    capture::Stored,
    record::{self, Deletion, Draft, Entry, TrashPolicy},
    setting,
};
use crate::{
    app::App,
    authz,
    replicated_log::{
        Policy,
        log::Snapshot,
        replication::{self, Outcome},
    },
    request::{body, query::Query, user::Identity},
    response,
    storage::{codec, encryption::EncryptedStore},
};

/// Expired objects stay on disk until the next sweep, so a client that purges asks for them too.
pub async fn list(app: &App, user: &Identity, parameters: &Query) -> Result<Response<Body>, Status> {
    authorize(app, user).await?;
    let mut trash = query(app, None).await?;
    let cutoff = app.trash.log.expiry_cutoff(setting::max_age(app, &app.storage.store.snapshot()));
    if let Some(cutoff) = cutoff.filter(|_| !parameters.flag("includeExpired")) {
        trash.objects.retain(|object| object.time >= cutoff);
    }
    response::message(StatusCode::OK, &trash)
}

pub async fn read(app: &App, user: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    authorize(app, user).await?;
    let Selection { uids } = body::read_message(request).await?;
    response::message(StatusCode::OK, &query(app, Some(uids.into_iter().collect())).await?)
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

/// Lists the deleted objects, or those of `selection` with their content.
async fn query(app: &App, selection: Option<HashSet<String>>) -> Result<Trash, Status> {
    app.storage.read_barrier().await?;
    if is_off(app) {
        return Ok(Trash { disabled: true, ..Trash::default() });
    }
    let log = &app.trash.log;
    let outcome = replication::sync(app, log).await;
    let store = app.storage.store.clone();
    let found = log.scan(move |log| find(log, &store, selection.as_ref())).await?;
    let mut trash = Trash { warnings: warnings(app, outcome).await?, ..Trash::default() };
    // After the scan, so that the store has every object that a record names, unless it is deleted.
    app.storage.read_barrier().await?;
    let state = app.storage.store.snapshot();
    for Found { deletion, object, .. } in found {
        let Deletion { key, summary, .. } = *deletion;
        if Stored::is_alive(&state, key.as_bytes(), &summary.uid) {
            continue;
        }
        match object.transpose() {
            Ok(object) => trash.objects.push(DeletedObject { object, ..summary }),
            Err(error) => {
                trash.warnings.push(format!("{} {:?} is damaged: {}", summary.kind, summary.name, error.message))
            }
        }
    }
    Ok(trash)
}

struct Found {
    deletion: Box<Deletion>,
    sequence: u64,
    object: Option<Result<Value, Status>>,
}

impl Found {
    fn order(&self) -> (u64, i64, u64) {
        (self.deletion.summary.revision, self.deletion.summary.time, self.sequence)
    }
}

/// Returns each object's latest attempt at a deletion that is not known to have failed, oldest first.
fn find(log: &Snapshot, store: &EncryptedStore, selection: Option<&HashSet<String>>) -> io::Result<Vec<Found>> {
    let mut purges = TrashPolicy::default();
    let mut retracted = HashSet::new();
    let mut latest: HashMap<String, Found> = HashMap::new();
    // A retraction follows its deletion in the log, so it is visited before.
    log.for_each(|record| {
        purges.observe(record);
        let (mut deletion, sealed) = match record::decode(record) {
            Some((Entry::Deletion(deletion), sealed)) => (deletion, sealed),
            Some((Entry::Retraction { attempt, .. }, _)) => {
                retracted.insert(attempt);
                return;
            }
            _ => return,
        };
        let uid = deletion.summary.uid.clone();
        if retracted.contains(&deletion.attempt) || selection.is_some_and(|uids| !uids.contains(&uid)) {
            return;
        }
        deletion.summary.revision = record.header.revision;
        deletion.summary.time = record.header.time;
        let object = selection.map(|_| open(store, &deletion, sealed));
        let found = Found { deletion, sequence: record.header.position.sequence, object };
        if latest.get(&uid).is_none_or(|other| other.order() < found.order()) {
            latest.insert(uid, found);
        }
    })?;
    // A full disk can delay the removal of purged records.
    latest.retain(|uid, found| !purges.is_purged(uid, found.deletion.summary.revision));
    let mut found: Vec<Found> = latest.into_values().collect();
    found.sort_by_key(Found::order);
    Ok(found)
}

fn open(store: &EncryptedStore, deletion: &Deletion, sealed: &str) -> Result<Value, Status> {
    let Deletion { summary, resource_version, .. } = deletion;
    let value = store.unwrap_secret(&record::secret_name(&summary.uid), sealed)?;
    let mut object = codec::decode(&value, *resource_version).map_err(Status::internal)?;
    object["apiVersion"] = summary.api_version.as_str().into();
    object["kind"] = summary.kind.as_str().into();
    Ok(object)
}

async fn warnings(app: &App, outcome: Outcome) -> Result<Vec<String>, Status> {
    let mut warnings = Vec::new();
    match outcome {
        Outcome::Complete => {}
        Outcome::Unsupported => {
            warnings.push("a server runs 0.3.0 or earlier: objects that were deleted through it are missing".into());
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
