//! Server-side apply for custom resources whose managers use different versions with webhook conversion. As in
//! Kubernetes, changes are computed in each manager's version.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kinds::{
    kind::Kind,
    managed_fields::{
        ApplyState, FieldSet, VersionDiffs, all_fields, is_equal_except, other_versions, restore,
        update_across_versions,
    },
    rules,
    status::Status,
};
use serde_json::Value;

use super::{
    change::{Change, WriteOp},
    field_manager,
};
use crate::{
    crd_watch::ServedKinds,
    egress::{Egress, conversion_webhook},
};

/// Completes [`field_manager::apply`], which left the configuration as the new object.
pub fn apply<'a>(
    kinds: &'a ServedKinds,
    egress: &'a Egress,
    change: &'a mut Change<'_>,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let (write, kind) = (change.write, change.kind);
        let WriteOp::Apply(_, force) = write.op else { return Ok(()) };
        let (live, config, now) = (change.old.clone(), change.new.take(), field_manager::now());
        let versions = Versions::of(kinds, egress, change);
        let (apply_state, merged) = ApplyState::begin(&kind.schema, &live, &config, &write.manager, &now);
        let new = versions.prune(&apply_state, merged).await?;
        let version_diffs = versions.compare(&live, &new).await?;
        change.new = field_manager::finish_apply(change, &live, &config, force, |force| {
            apply_state.clone().end(new.clone(), force, &version_diffs)
        })?;
        Ok(())
    })
}

/// Tracks an update's field ownership across versions.
pub fn update<'a>(
    kinds: &'a ServedKinds,
    egress: &'a Egress,
    change: &'a mut Change<'_>,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if let WriteOp::Replace(_) | WriteOp::Patch(..) = change.write.op {
            // Field tracking must not fail an update: if the webhook fails, fields are compared by name.
            let version_diffs =
                Versions::of(kinds, egress, change).compare(&change.old, &change.new).await.unwrap_or_default();
            let (schema, manager) = (&change.kind.schema, &change.write.manager);
            update_across_versions(
                schema,
                &change.old,
                &mut change.new,
                manager,
                &field_manager::now(),
                &version_diffs,
            );
        }
        Ok(())
    })
}

/// The versions in which the fields of an object are owned.
struct Versions<'a> {
    egress: &'a Egress,
    /// The request's version. It also stands in for versions that are not served.
    request_kind: Arc<Kind>,
    others: Vec<Arc<Kind>>,
}

impl<'a> Versions<'a> {
    fn of(kinds: &ServedKinds, egress: &'a Egress, change: &Change<'_>) -> Versions<'a> {
        let (request_kind, catalog) = (change.kind.clone(), kinds.catalog());
        let has_manager = |kind: &&Arc<Kind>| {
            kind.group == request_kind.group
                && kind.plural == request_kind.plural
                && other_versions(&change.old).any(|version| version == kind.api_version())
        };
        let others = catalog.iter().filter(has_manager).cloned().collect();
        Versions { egress, request_kind, others }
    }

    /// Computes a write's changes in the other versions.
    async fn compare(&self, old: &Value, new: &Value) -> Result<VersionDiffs, Status> {
        let mut version_diffs = VersionDiffs::default();
        // Metadata is the same in every version.
        if is_equal_except(old, new, "metadata") {
            return Ok(version_diffs);
        }
        for kind in &self.others {
            let [old, new] = self.convert(kind, [old, new]).await?;
            version_diffs.add(&kind.schema, &old, &new);
        }
        Ok(version_diffs)
    }

    /// Removes the fields that the manager applied last time, unless they are still owned in some version. Works in the
    /// version of that earlier apply.
    async fn prune(&self, apply_state: &ApplyState<'_>, merged: Value) -> Result<Value, Status> {
        let last_kind = self.kind_for(apply_state.last_version());
        let [full] = self.convert(last_kind, [&merged]).await?;
        // The object without the previously applied fields, except `retained`; `None` if that removes nothing.
        let without = |retained: &FieldSet| {
            let mut object = full.clone();
            apply_state.prune(&last_kind.schema, &mut object, retained);
            Some(object).filter(|object| *object != full)
        };
        let owned = |kind: &Kind| apply_state.owned(|version| self.kind_for(version).version == kind.version);
        let mut retained = owned(last_kind);
        let Some(mut remaining) = without(&retained) else { return Ok(merged) };
        for kind in self.others.iter().chain([&self.request_kind]) {
            if kind.version != last_kind.version {
                let [unpruned, reduced] = self.convert(kind, [&merged, &remaining]).await?;
                remaining = restore(&kind.schema, unpruned, &reduced, owned(kind));
            }
        }
        // Converting back and forth may have lost unrelated fields, so `remaining` is not the result. Its fields only
        // extend the set to keep, and the full object is pruned again.
        let [remaining] = self.convert(last_kind, [&remaining]).await?;
        retained.add(all_fields(&last_kind.schema, &remaining));
        let Some(pruned) = without(&retained) else { return Ok(merged) };
        let [pruned] = self.convert(&self.request_kind, [&pruned]).await?;
        Ok(pruned)
    }

    fn kind_for(&self, api_version: &str) -> &Kind {
        self.others.iter().find(|kind| kind.api_version() == api_version).unwrap_or(&self.request_kind)
    }

    /// Converts without defaulting, which would restore pruned fields.
    async fn convert<const N: usize>(&self, to: &Kind, objects: [&Value; N]) -> Result<[Value; N], Status> {
        let (api_version, mut objects) = (to.api_version(), objects.map(Value::clone));
        let mut to_convert: Vec<&mut Value> =
            objects.iter_mut().filter(|object| object["apiVersion"] != *api_version).collect();
        let inputs = to_convert.iter_mut().map(|object| object.take()).collect();
        let converted =
            conversion_webhook::convert_objects(self.egress, &self.request_kind, &api_version, inputs).await?;
        for (object, converted) in to_convert.into_iter().zip(converted) {
            *object = converted;
            // Validation reports any errors later.
            let _ = rules::decode(&to.schema, object);
        }
        Ok(objects)
    }
}
