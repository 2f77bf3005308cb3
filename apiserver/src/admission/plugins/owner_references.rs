//! The OwnerReferencesPermissionEnforcement admission plugin. An owner reference can get an object deleted, or delay
//! the deletion of its owner, so it needs the permission to do that directly.
//! Messages start as kube-apiserver's.

use api::{
    json::str_field,
    meta::{self, group_resource::PODS},
};
use futures_util::future::BoxFuture;
use kinds::status::Status;
use serde_json::Value;

use super::selection::Plugin;
use crate::{
    admission::context::AdmissionContext,
    authz::{denial_reason, is_allowed, rbac::Attributes},
    registry::change::{Change, WriteOp},
    request::{
        info::{RequestInfo, Route, Verb},
        query::Query,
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

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if !context.admission.plugins.is_enabled(Plugin::OwnerReferencesPermissionEnforcement) {
            return Ok(());
        }
        let (identity, target, name) = (&change.write.identity, &change.write.target, meta::name(&change.new));
        if !change.is_new() {
            // With a route, the Node authorizer is asked too: a node may delete its Lease.
            let delete = RequestInfo { verb: Verb::Delete, ..target.clone() };
            let route = Route::Resource(delete.clone());
            let attributes = Attributes::of(&delete, name);
            if denial_reason(context.authz, identity, &route, &Query::parse(None), &attributes).await?.is_some() {
                let message = "cannot set an ownerRef on a resource you can't delete";
                return Err(Status::forbidden(change.kind, name, message));
            }
        }
        let owners = newly_blocked_owners(&change.new, &change.old);
        let finalize_anything = Attributes::Resource {
            verb: "update",
            group: "*",
            version: "*",
            resource: "*",
            subresource: "finalizers",
            namespace: "",
            name: "*",
        };
        if owners.is_empty() || is_allowed(context.authz, identity, &finalize_anything).await? {
            return Ok(());
        }
        let catalog = context.kinds.catalog();
        for owner in owners {
            let api_version = str_field(owner, "apiVersion");
            let kind_name = str_field(owner, "kind");
            let Some(kind) = catalog.by_kind(api_version, kind_name) else {
                let message = format!(
                    "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
                     {api_version} Kind {kind_name}"
                );
                return Err(Status::forbidden(change.kind, name, &message));
            };
            let finalize = Attributes::Resource {
                verb: "update",
                group: &kind.group,
                version: &kind.version,
                resource: &kind.plural,
                subresource: "finalizers",
                namespace: if kind.namespaced() { &target.namespace } else { "" },
                name: str_field(owner, "name"),
            };
            if !is_allowed(context.authz, identity, &finalize).await? {
                let message = format!(
                    "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers \
                     on: this needs permission to update {}/finalizers",
                    kind.plural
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
