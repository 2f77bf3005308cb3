//! A backup runs the commands in a pod's hook annotations, so setting one on an existing pod needs `pods/exec`.
//!
//! The creator of a pod or of a pod template chooses its commands anyway. No built-in controller copies annotations to
//! an existing pod. The `status` and `binding` subresources can change them, and are checked too.

use api::{
    meta::{self, group_resource::PODS},
    well_known::{HOOK_CONTAINER_ANNOTATION, POST_HOOK_ANNOTATION, PRE_HOOK_ANNOTATION},
};
use futures_util::future::BoxFuture;
use kinds::status::Status;

use crate::{
    admission::context::AdmissionContext,
    authz::{is_allowed, rbac::Attributes},
    registry::change::Change,
    request::user::MASTERS,
};

pub fn applies(change: &Change<'_>) -> bool {
    change.kind.is(PODS)
        && !change.is_new()
        && !change.write.identity.in_group(MASTERS)
        && changed_annotation(change).is_some()
}

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let name = meta::name(&change.old);
        let exec = Attributes::Resource {
            verb: "create",
            group: "",
            version: "v1",
            resource: "pods",
            subresource: "exec",
            namespace: &change.write.target.namespace,
            name,
        };
        if is_allowed(context.authz, &change.write.identity, &exec).await? {
            return Ok(());
        }
        let key = changed_annotation(change).unwrap_or_default();
        let message = format!("changing the annotation {key} needs permission to create pods/exec: it runs a command");
        Err(Status::forbidden(change.kind, name, &message))
    })
}

/// Returns an annotation that gives a hook a new command or container. Removing a hook runs nothing.
fn changed_annotation(change: &Change<'_>) -> Option<&'static str> {
    let commands = [PRE_HOOK_ANNOTATION, POST_HOOK_ANNOTATION];
    let hooks = commands.into_iter().filter(|command| meta::annotation(&change.new, command).is_some());
    let mut keys = hooks.flat_map(|command| [command, HOOK_CONTAINER_ANNOTATION]);
    keys.find(|key| meta::annotation(&change.new, key) != meta::annotation(&change.old, key))
}
