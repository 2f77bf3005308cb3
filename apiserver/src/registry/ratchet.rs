//! Keeps objects working that were stored under laxer defaults and validation. The built-in controllers and the
//! nodes copy stored values into their writes, and cannot correct them. Pure.

use api::{
    json::copy_field,
    meta::{self, cause::Cause, group_resource::PODS},
};
use kinds::{built_in::core::pod, kind::UpdateScope};
use serde_json::Value;

use super::change::Change;
use crate::request::user::MASTERS;

const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

/// Applies all defaults to the request's object.
pub fn default(change: &mut Change<'_>) {
    // A controller's copy must stay equal to its source: a Deployment recognizes its ReplicaSet by the template.
    if is_from_controller(change) {
        if change.is_new() && change.kind.is(PODS) && change.new["spec"]["preemptionPolicy"] == "" {
            // A stored template may have this. The Priority plugin would reject the pod.
            copy_field(&mut change.new["spec"], &Value::Null, "preemptionPolicy");
        }
    } else if !is_pod_status_from_node(change) {
        change.kind.default_ratcheted(&mut change.new, &change.old);
    }
    change.kind.default(&mut change.new);
}

/// Removes the validation errors that do not apply to this client.
pub fn waive(change: &Change<'_>, causes: &mut Vec<Cause>) {
    if causes.is_empty() || change.kind.schema.crd_schema.is_some() {
        return;
    }
    if change.is_new() && is_from_controller(change) && meta::controller(&change.new).is_some() {
        *causes = change.kind.validate_from_template(&change.new);
    } else if is_pod_status_from_node(change) {
        // In a new sandbox, as after a reboot, init containers run again whatever the restart policy.
        pod::waive_restart_errors(causes, &change.new, &change.old);
    }
}

fn is_from_controller(change: &Change<'_>) -> bool {
    change.write.identity.user == CONTROLLER_MANAGER && change.write.identity.in_group(MASTERS)
}

fn is_pod_status_from_node(change: &Change<'_>) -> bool {
    change.kind.is(PODS) && change.write.update_scope() == UpdateScope::Status && change.write.identity.node().is_some()
}
