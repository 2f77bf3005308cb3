//! Labels the server's embedded node as control plane, since nodes may not set their own role.

use std::sync::Arc;

use api::{meta, patch::PatchKind, well_known::CONTROL_PLANE_LABEL};
use kinds::{
    catalog::core,
    status::{Reason, Status},
};
use serde_json::json;
use store::WatchError;

use super::{LOG_INTERVAL, RETRY_INTERVAL};
use crate::{
    app::App,
    request::info::{RequestInfo, Verb},
    storage::keys,
    util::clock::LogThrottle,
    write::{Write, WriteOp},
};

/// The value matches k3s.
const ROLE: (&str, &str) = (CONTROL_PLANE_LABEL, "true");

/// Adds the role label whenever the Node lacks it, until shutdown.
pub async fn maintain_role_label(app: Arc<App>, name: String) {
    let (range, mut log_throttle) = (keys::Range::key(keys::object(core("nodes"), "", &name)), LogThrottle::default());
    loop {
        // Watch before reading, so that no change is missed.
        let Ok(mut watcher) = app.storage.store.watch(range.start.clone(), range.end.clone(), 0) else { return };
        if let Err(error) = add_role_label(&app, &name).await {
            if log_throttle.is_due(LOG_INTERVAL) {
                tracing::warn!(%error, node = name, "failed to label the node as control plane; retrying");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        }
        if let Err(WatchError::Closed) = watcher.next().await {
            return;
        }
    }
}

async fn add_role_label(app: &App, name: &str) -> Result<(), Status> {
    let (kind, (label, value)) = (core("nodes"), ROLE);
    let Some(node) = app.storage.find(kind, "", name)? else { return Ok(()) };
    // Respect a value set by the user.
    if meta::labels(&node).is_some_and(|labels| labels.contains_key(label)) {
        return Ok(());
    }
    let target = RequestInfo {
        kind: kind.clone(),
        verb: Verb::Patch,
        namespace: String::new(),
        name: name.to_owned(),
        subresource_spec: None,
    };
    let patch = json!({"metadata": {"labels": {label: value}}});
    match app.write(&Write::internal(target, WriteOp::Patch(PatchKind::Merge, patch, Vec::new()))).await {
        // Ignore `NotFound`: the Node was just deleted, and the watch fires when it is re-created.
        Err(status) if status.reason != Reason::NotFound => Err(status),
        Ok(_) | Err(_) => Ok(()),
    }
}
