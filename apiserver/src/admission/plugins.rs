//! The built-in admission plugins, named as in kube-apiserver.

use api::meta::{self, group_resource::PODS};
use futures_util::future::BoxFuture;
use kinds::status::Status;

use self::selection::Plugin;
use crate::{app::App, registry::change::Change};

pub mod certificates;
pub mod crd_terminating;
pub mod default_class;
pub mod dra_admin_access;
pub mod event_rate_limit;
pub mod field_authorization;
pub mod limit_ranger;
pub mod namespace_lifecycle;
pub mod node_restriction;
pub mod owner_references;
pub mod pod_resize;
pub mod pod_security;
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

/// Runs the ServiceAccount, Priority and RuntimeClass plugins on a new pod. They share one stage of the write, because
/// they run again together after a webhook or policy has changed the pod.
pub fn admit_new_pod<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let plugins = &app.admission.plugins;
        if plugins.is_enabled(Plugin::ServiceAccount) {
            service_account::admit(&app.storage, change).await?;
        }
        if plugins.is_enabled(Plugin::Priority) {
            priority::admit(&app.storage, change).await?;
        }
        if plugins.is_enabled(Plugin::RuntimeClass) {
            runtime_class::admit(&app.storage, change).await?;
        }
        Ok(())
    })
}

/// Builds the denial of a pod that may have only a `generateName` so far.
fn reject_pod(change: &Change<'_>, message: &str) -> Status {
    let name = Some(meta::name(&change.new)).filter(|name| !name.is_empty());
    Status::forbidden(change.kind, name.unwrap_or(meta::generate_name_base(&change.new)), message)
}
