//! ComponentStatus objects, computed on request.

use std::sync::Arc;

use api::meta::status::Status;
use axum::body::Body;
use http::{Response, StatusCode};
use serde_json::json;
use store::KeyValue;

use crate::{
    metrics::{Metrics, healthz},
    request_context::RequestContext,
    response::{self, ListMeta},
    storage::{self, Storage, keys},
};

pub fn respond(call: &RequestContext) -> Result<Response<Body>, Status> {
    let (view, kind, app) = (call.view()?, &call.target.kind, &call.app);
    let revision = app.storage.store.snapshot().revision();
    let object = |(name, failure): (&str, Option<String>)| {
        let health = match failure {
            None => json!({"type": "Healthy", "status": "True", "message": "ok"}),
            Some(message) => json!({"type": "Healthy", "status": "False", "message": message}),
        };
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name},
            "conditions": [health]});
        let (key, value) = (keys::object(kind, "", name), storage::codec::encode(&object));
        Arc::new(KeyValue { key, value, create_revision: revision, mod_revision: revision, version: 1, lease: None })
    };
    let wanted = &*call.target.name;
    let components =
        components(&app.storage, &app.metrics).into_iter().filter(|(name, _)| wanted.is_empty() || *name == wanted);
    let mut all: Vec<_> = components.map(object).collect();
    if wanted.is_empty() {
        return Ok(response::list(
            &view,
            all,
            &ListMeta { revision, next: None, remaining: None },
            &app.caches.list_bodies,
        ));
    }
    let kv = all.pop().ok_or_else(|| Status::not_found(kind, wanted))?;
    Ok(response::object(StatusCode::OK, &view, &kv.value, revision))
}

/// Returns the components under their Kubernetes names, each with its failure.
fn components(storage: &Storage, metrics: &Metrics) -> [(&'static str, Option<String>); 3] {
    let stalled = healthz::stalled_components(metrics);
    let of = |names: &[&str]| {
        let part = stalled.iter().find(|part| names.iter().any(|name| part.name.starts_with(name)))?;
        Some(format!("{} {}", part.name, part.check().failure?))
    };
    let leaderless = (!storage.has_leader()).then(|| "no server leads the cluster".to_owned());
    [("controller-manager", of(&["controller/", "loop/"])), ("etcd-0", leaderless), ("scheduler", of(&["scheduler"]))]
}
