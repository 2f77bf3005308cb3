//! Makes the nodes replace their pods' tokens when the signing key changes.
//!
//! The leader names the active key in an annotation of `kube-system`. A node copies it to its Node once its pods have
//! tokens of that key. There is none while the cluster's first key signs.

use std::{sync::Arc, time::Duration};

use api::{meta, util::hollow, well_known::SIGNING_KEY_ANNOTATION};
use kinds::{catalog::core, status::Status};
use serde_json::Value;
use store::{Membership, WatchError};
use tokio::time::sleep;

use crate::{
    app::App,
    storage::keys,
    trust::publish,
    util::clock::{self, LogThrottle},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the wait for a scheduled key, because the wall clock may jump.
const MAX_WAIT_SECONDS: i64 = 600;

/// Keeps the annotation up to date while this server leads, until the store closes.
pub async fn announce(app: Arc<App>) {
    let store = app.storage.store.raw();
    let mut membership = store.membership();
    // The trust state has the revoked keys.
    let mut trust = app.trust.pki.subscribe();
    let mut log_throttle = LogThrottle::default();
    let watch = |range: keys::Range| store.watch(range.start, range.end, 0);
    while membership.wait_for(Membership::is_leader).await.is_ok() {
        // Watch before reading, so that no change is missed.
        trust.mark_unchanged();
        let Ok(mut signing_keys) = watch(keys::Range::key(keys::TOKEN_KEYS.into())) else { return };
        let Ok(mut namespace) = watch(keys::Range::key(keys::object(core("namespaces"), "", "kube-system"))) else {
            return;
        };
        let pause = match reconcile(&app).await {
            Ok(pause) => pause,
            Err(status) => {
                if log_throttle.is_due(LOG_INTERVAL) {
                    tracing::warn!(error = status.message, "failed to announce the signing key to nodes; retrying");
                }
                RETRY_INTERVAL
            }
        };
        tokio::select! {
            change = signing_keys.next() => if let Err(WatchError::Closed) = change { return },
            change = namespace.next() => if let Err(WatchError::Closed) = change { return },
            changed = trust.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

/// Lists the nodes that have not confirmed the active signing key.
pub fn pending_nodes(app: &App) -> Result<Vec<String>, Status> {
    let ring = app.authn.signing_keys.ring()?;
    let Some(key_id) = ring.announced_id(clock::seconds()) else { return Ok(Vec::new()) };
    let (snapshot, range) = (app.storage.store.snapshot(), keys::collection(core("nodes"), ""));
    let mut pending = Vec::new();
    for kv in snapshot.range(&range.start, &range.end) {
        let node: Value = serde_json::from_slice(&kv?.value).map_err(Status::internal)?;
        // The pods of a hollow node have no tokens.
        let is_hollow = hollow::parse_name(meta::name(&node)).is_some();
        if !is_hollow && meta::annotation(&node, SIGNING_KEY_ANNOTATION) != Some(key_id) {
            pending.push(meta::name(&node).to_owned());
        }
    }
    Ok(pending)
}

/// Returns how long the active key stays active.
async fn reconcile(app: &App) -> Result<Duration, Status> {
    let (ring, now) = (app.authn.signing_keys.ring()?, clock::seconds());
    let key_id = ring.announced_id(now);
    publish::update(app, "namespaces", "", "kube-system", &|namespace| match key_id {
        Some(key_id) => meta::set_annotation(namespace, SIGNING_KEY_ANNOTATION, key_id),
        None => meta::unset_annotation(namespace, SIGNING_KEY_ANNOTATION),
    })
    .await?;
    let seconds = ring.signs_until(now).map_or(MAX_WAIT_SECONDS, |end| (end - now).clamp(1, MAX_WAIT_SECONDS));
    Ok(Duration::from_secs(seconds.unsigned_abs()))
}
