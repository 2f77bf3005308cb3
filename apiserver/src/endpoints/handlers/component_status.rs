//! ComponentStatus objects, computed on request.

use std::sync::Arc;

use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::Status;
use serde_json::json;
use store::KeyValue;

use crate::{
    metrics::{Metrics, healthz},
    request_context::RequestContext,
    response::{self, ListMeta},
    storage::{self, Storage, keys},
};

pub fn respond(context: &RequestContext) -> Result<Response<Body>, Status> {
    let (view, kind, app) = (context.view()?, &context.target.kind, &context.app);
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
    let requested_name = &*context.target.name;
    let components = components(&app.storage, &app.metrics)
        .into_iter()
        .filter(|(name, _)| requested_name.is_empty() || *name == requested_name);
    let mut items: Vec<_> = components.map(object).collect();
    if requested_name.is_empty() {
        let list_meta = ListMeta { revision, continue_token: None, remaining_item_count: None };
        return response::list::small_list(&view, &items, &list_meta);
    }
    let kv = items.pop().ok_or_else(|| Status::not_found(kind, requested_name))?;
    Ok(response::object(StatusCode::OK, &view, &kv.value, revision))
}

/// Returns the components under their Kubernetes names, each with its failure.
fn components(storage: &Storage, metrics: &Metrics) -> [(&'static str, Option<String>); 3] {
    let stalled = healthz::stalled_components(metrics);
    let failure_of = |names: &[&str]| {
        let component = stalled.iter().find(|component| names.iter().any(|name| component.name.starts_with(name)))?;
        Some(format!("{} {}", component.name, component.check().failure?))
    };
    let leaderless = (!storage.has_leader()).then(|| "the cluster has no leader".to_owned());
    [
        ("controller-manager", failure_of(&["controller/", "loop/"])),
        ("etcd-0", leaderless),
        ("scheduler", failure_of(&["scheduler"])),
    ]
}
