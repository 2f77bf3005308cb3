//! Server-side apply for custom resources whose managers use different versions with webhook conversion. As in
//! Kubernetes, changes are computed in each manager's version.

use std::sync::Arc;

use api::{
    kind::Kind,
    managed_fields::{
        ApplyState, FieldSet, VersionDiffs, all_fields, is_equal_except, other_versions, restore, update_across,
    },
    meta::status::Status,
    schema,
};
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::{
    change::{Change, WriteOp},
    field_manager,
};
use crate::{app::App, egress::conversion_webhook};

/// Completes [`field_manager::apply`], which left the configuration as the new object.
pub fn apply<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let (write, kind) = (change.write, change.kind);
        let WriteOp::Apply(_, force) = write.op else { return Ok(()) };
        let (live, config, now) = (change.old.clone(), change.new.take(), field_manager::now());
        let versions = Versions::of(app, change);
        let (applying, merged) = ApplyState::begin(&kind.schema, &live, &config, &write.manager, &now);
        let new = versions.prune(&applying, merged).await?;
        let elsewhere = versions.compare(&live, &new).await?;
        field_manager::finish_apply(change, &live, &config, force, |force| {
            applying.clone().end(new.clone(), force, &elsewhere)
        })
    })
}

/// Tracks an update's field ownership across versions.
pub fn update<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if let WriteOp::Replace(_) | WriteOp::Patch(..) = change.write.op {
            // Field tracking must not fail an update: without the webhook, fields are compared by name.
            let elsewhere = Versions::of(app, change).compare(&change.old, &change.new).await.unwrap_or_default();
            let (schema, manager) = (&change.kind.schema, &change.write.manager);
            update_across(schema, &change.old, &mut change.new, manager, &field_manager::now(), &elsewhere);
        }
        Ok(())
    })
}

/// The versions in which the fields of an object are owned.
struct Versions<'a> {
    app: &'a App,
    /// The request's version. It also stands in for versions that are not served.
    own: Arc<Kind>,
    others: Vec<Arc<Kind>>,
}

impl<'a> Versions<'a> {
    fn of(app: &'a App, change: &Change<'_>) -> Versions<'a> {
        let (own, catalog) = (change.kind.clone(), app.kinds.catalog());
        let has_manager = |kind: &&Arc<Kind>| {
            kind.group == own.group
                && kind.plural == own.plural
                && other_versions(&change.old).any(|version| version == kind.api_version())
        };
        let others = catalog.iter().filter(has_manager).cloned().collect();
        Versions { app, own, others }
    }

    /// Computes a write's changes in the other versions.
    async fn compare(&self, old: &Value, new: &Value) -> Result<VersionDiffs, Status> {
        let mut elsewhere = VersionDiffs::default();
        // Metadata is the same in every version.
        if is_equal_except(old, new, "metadata") {
            return Ok(elsewhere);
        }
        for kind in &self.others {
            let [old, new] = self.convert(kind, [old, new]).await?;
            elsewhere.add(&kind.schema, &old, &new);
        }
        Ok(elsewhere)
    }

    /// Removes the fields that the manager applied before, in that version, except those owned in any version.
    async fn prune(&self, applying: &ApplyState<'_>, merged: Value) -> Result<Value, Status> {
        let last = self.named(applying.last_version());
        let [whole] = self.convert(last, [&merged]).await?;
        let without = |stays: &FieldSet| {
            let mut object = whole.clone();
            applying.prune(&last.schema, &mut object, stays);
            Some(object).filter(|object| *object != whole)
        };
        let owned = |kind: &Kind| applying.owned(|version| self.named(version).version == kind.version);
        let mut stays = owned(last);
        let Some(mut left) = without(&stays) else { return Ok(merged) };
        for kind in self.others.iter().chain([&self.own]) {
            if kind.version != last.version {
                let [all, less] = self.convert(kind, [&merged, &left]).await?;
                left = restore(&kind.schema, all, &less, owned(kind));
            }
        }
        // The round trip may have lost more than was applied, so use it only to decide what stays.
        let [left] = self.convert(last, [&left]).await?;
        stays.add(all_fields(&last.schema, &left));
        let Some(pruned) = without(&stays) else { return Ok(merged) };
        let [pruned] = self.convert(&self.own, [&pruned]).await?;
        Ok(pruned)
    }

    fn named(&self, api_version: &str) -> &Kind {
        self.others.iter().find(|kind| kind.api_version() == api_version).unwrap_or(&self.own)
    }

    /// Converts without defaulting, which would restore pruned fields.
    async fn convert<const N: usize>(&self, to: &Kind, objects: [&Value; N]) -> Result<[Value; N], Status> {
        let (wanted, mut objects) = (to.api_version(), objects.map(Value::clone));
        let mut others: Vec<&mut Value> = objects.iter_mut().filter(|object| object["apiVersion"] != *wanted).collect();
        let inputs = others.iter_mut().map(|object| object.take()).collect();
        let converted = conversion_webhook::convert_objects(&self.app.egress, &self.own, &wanted, inputs).await?;
        for (object, converted) in others.into_iter().zip(converted) {
            *object = converted;
            // Validation reports any errors later.
            let _ = schema::decode(&to.schema, object);
        }
        Ok(objects)
    }
}
