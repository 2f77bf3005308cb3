//! The built-in admission plugins, named as in kube-apiserver.

use api::meta::{self, group_resource::PODS};
use futures_util::future::BoxFuture;
use kinds::{policy::tolerations, status::Status};

use self::selection::Plugin;
use crate::{
    admission::context::AdmissionContext,
    registry::change::{Change, WriteOp},
};

pub mod always_pull_images;
pub mod anti_affinity;
pub mod backup_hooks;
pub mod certificates;
pub mod crd_terminating;
pub mod default_class;
pub mod default_toleration_seconds;
pub mod deny_external_ips;
pub mod disabled_components;
pub mod dra_admin_access;
pub mod event_rate_limit;
pub mod field_authorization;
pub mod helm;
pub mod limit_ranger;
pub mod local_volumes;
pub mod namespace_exists;
pub mod namespace_lifecycle;
pub mod node_declared_features;
pub mod node_restriction;
pub mod owner_references;
pub mod pod_node_selector;
pub mod pod_resize;
pub mod pod_security;
pub mod pod_toleration_restriction;
pub mod pod_topology_labels;
pub mod preserved_fields;
mod priority;
pub mod pvc_resize;
pub mod rbac_escalation;
pub mod resource_quota;
pub mod runtime_class;
pub mod selection;
mod service_account;
pub mod taint_nodes;

pub fn is_new_pod(change: &Change<'_>) -> bool {
    change.is_new() && change.kind.is(PODS)
}

/// Whether a write creates or updates a pod, other than through a subresource.
pub fn is_pod_write(change: &Change<'_>) -> bool {
    change.kind.is(PODS)
        && change.write.target.subresource_spec.is_none()
        && !matches!(change.write.op, WriteOp::Delete(_))
}

/// Runs the plugins that mutate a pod after LimitRanger, in kube-apiserver's order. They share one stage of the write,
/// because they run again together after a webhook or policy has changed the pod.
pub fn admit_pod<'a>(
    context: &'a AdmissionContext<'_>,
    change: &'a mut Change<'_>,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let plugins = &context.admission.plugins;
        let is_new = change.is_new();
        if is_new && plugins.is_enabled(Plugin::ServiceAccount) {
            service_account::admit(context.storage, change).await?;
        }
        if plugins.is_enabled(Plugin::AlwaysPullImages) {
            always_pull_images::admit(change);
        }
        pod_node_selector::admit(context, change)?;
        if is_new && plugins.is_enabled(Plugin::Priority) {
            priority::admit(context.storage, change).await?;
        }
        pod_toleration_restriction::admit(context, change)?;
        if plugins.is_enabled(Plugin::ExtendedResourceToleration) {
            tolerations::add_for_extended_resources(&mut change.new).map_err(Status::internal)?;
        }
        if is_new && plugins.is_enabled(Plugin::RuntimeClass) {
            runtime_class::admit(context.storage, change).await?;
        }
        // Later than in kube-apiserver, so that no default precedes, and so overrides, a RuntimeClass's toleration.
        context.admission.toleration_seconds.admit(&mut change.new);
        Ok(())
    })
}

/// Builds the denial of a pod that may have only a `generateName` so far.
fn reject_pod(change: &Change<'_>, message: &str) -> Status {
    let name = Some(meta::name(&change.new)).filter(|name| !name.is_empty());
    Status::forbidden(change.kind, name.unwrap_or(meta::generate_name_base(&change.new)), message)
}
