//! How long deleted objects are kept: an annotation on `kube-system`, which nodes follow too.

use std::time::Duration;

use api::{
    cluster_api::trash::{self, MAX_AGE_ANNOTATION},
    components::NAMESPACE,
    meta::{
        self,
        cause::{Cause, CauseReason},
        group_resource::NAMESPACES,
        time::period,
    },
};
use codec::projection;
use futures_util::future::BoxFuture;
use kinds::{catalog::core, status::Status};
use store::{Revision, WatchError, Watcher};

use crate::{
    app::App,
    authz,
    registry::change::Change,
    storage::{
        encryption::{EncryptedStore, PlainSnapshot},
        keys,
    },
};

/// Development and standalone servers have none, whatever the annotation says. Their data may move to other servers.
pub fn has_trash(app: &App) -> bool {
    app.standalone.is_none() && !app.cluster.is_development
}

/// Zero if the trash is off.
pub fn max_age(app: &App, state: &PlainSnapshot<'_>) -> Duration {
    if !has_trash(app) {
        return Duration::ZERO;
    }
    let namespace = state.get(&key().start).ok().flatten();
    namespace.map_or(trash::DEFAULT_MAX_AGE, |kv| parse(&kv.value))
}

pub fn is_changed(change: &Change<'_>) -> bool {
    change.kind.is(NAMESPACES)
        && meta::name(&change.new) == NAMESPACE
        && meta::annotation(&change.new, MAX_AGE_ANNOTATION) != meta::annotation(&change.old, MAX_AGE_ANNOTATION)
}

/// The write stage that rejects an invalid period. A shorter one purges, so only an administrator may set it.
pub fn admit<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let new = meta::annotation(&change.new, MAX_AGE_ANNOTATION);
        if let Some(text) = new.filter(|text| period(text).is_none()) {
            let cause = Cause {
                reason: CauseReason::FieldValueInvalid,
                message: format!("Invalid value: {text:?}: must be a period such as 7d or 12h, or 0 for no trash"),
                field: format!("metadata.annotations[{MAX_AGE_ANNOTATION}]"),
            };
            return Err(Status::invalid(change.kind, NAMESPACE, vec![cause]));
        }
        let is_shorter = trash::max_age(new) < trash::max_age(meta::annotation(&change.old, MAX_AGE_ANNOTATION));
        if is_shorter && !authz::is_administrator(&app.authz, &change.write.identity).await? {
            let message = format!("shortening {MAX_AGE_ANNOTATION} purges deleted data, which requires cluster-admin");
            return Err(Status::forbidden(change.kind, NAMESPACE, &message));
        }
        Ok(())
    })
}

pub(super) fn key() -> keys::Range {
    keys::Range::key(keys::object(core("namespaces"), "", NAMESPACE))
}

/// Waits for a period other than `current`, and returns it with the revision that set it.
pub(super) async fn next_change(
    store: &EncryptedStore,
    watcher: &mut Watcher,
    current: Duration,
) -> Result<(Duration, Revision), WatchError> {
    loop {
        let batch = watcher.next().await?;
        let namespace = batch.events.last().and_then(|event| store.decrypt_cached(&event.kv).ok());
        if let Some(max_age) = namespace.map(|kv| parse(&kv.value)).filter(|max_age| *max_age != current) {
            return Ok((max_age, batch.revision));
        }
    }
}

fn parse(namespace: &[u8]) -> Duration {
    let json = projection::find(namespace, ["metadata", "annotations", MAX_AGE_ANNOTATION]);
    trash::max_age(json.and_then(|json| serde_json::from_slice::<String>(json).ok()).as_deref())
}
