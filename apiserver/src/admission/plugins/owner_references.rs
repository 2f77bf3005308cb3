//! The OwnerReferencesPermissionEnforcement admission plugin. An owner reference can get an object deleted, or delay
//! the deletion of its owner, so it needs the permission to do that directly.

use api::{
    json::str_field,
    meta::{self, group_resource::PODS},
};
use futures_util::future::BoxFuture;
use kinds::status::Status;
use serde_json::Value;

use super::selection::Plugin;
use crate::{
    app::App,
    authz::{is_allowed, rbac::Attributes},
    registry::change::{Change, WriteOp},
    request::{
        info::{RequestInfo, Verb},
        user::MASTERS,
    },
};

pub fn applies(change: &Change<'_>) -> bool {
    let is_pod_status = change.kind.is(PODS) && change.write.target.subresource() == "status";
    !change.write.identity.in_group(MASTERS)
        && !matches!(change.write.op, WriteOp::Delete(_))
        && !is_pod_status
        && meta::owner_references(&change.new) != meta::owner_references(&change.old)
}

pub fn run<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if !app.admission.plugins.is_enabled(Plugin::OwnerReferencesPermissionEnforcement) {
            return Ok(());
        }
        let (identity, target, name) = (&change.write.identity, &change.write.target, meta::name(&change.new));
        let delete = RequestInfo { verb: Verb::Delete, ..target.clone() };
        if !change.is_new() && !is_allowed(&app.authz, identity, &Attributes::of(&delete, name)).await? {
            let message = "cannot change ownerReferences without permission to delete the object";
            return Err(Status::forbidden(change.kind, name, message));
        }
        let catalog = app.kinds.catalog();
        for owner in newly_blocked_owners(&change.new, &change.old) {
            // An owner of an unknown kind needs the permission on all resources.
            let kind = catalog.by_kind(str_field(owner, "apiVersion"), str_field(owner, "kind"));
            let (resource, owner_name) = (kind.map_or("*", |kind| &kind.plural), str_field(owner, "name"));
            let finalize = Attributes::Resource {
                verb: "update",
                group: kind.map_or("*", |kind| &kind.group),
                version: kind.map_or("*", |kind| &kind.version),
                resource,
                subresource: "finalizers",
                namespace: if kind.is_some_and(|kind| kind.namespaced()) { &target.namespace } else { "" },
                name: owner_name,
            };
            if !is_allowed(&app.authz, identity, &finalize).await? {
                let message = format!(
                    "cannot set blockOwnerDeletion without permission to update {resource}/finalizers of {owner_name:?}"
                );
                return Err(Status::forbidden(change.kind, name, &message));
            }
        }
        Ok(())
    })
}

fn newly_blocked_owners<'v>(new: &'v Value, old: &Value) -> Vec<&'v Value> {
    let blocks = |owner: &Value| owner["blockOwnerDeletion"] == true;
    let was_blocked = |uid: &Value| meta::owner_references(old).iter().any(|it| it["uid"] == *uid && blocks(it));
    meta::owner_references(new).iter().filter(|owner| blocks(owner) && !was_blocked(&owner["uid"])).collect()
}
