//! Pod: its strategy, subresources and graceful deletion.

use std::sync::Arc;

use api::{
    json::{int, items, str_field},
    pod::is_terminal_phase,
    util::hollow,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::kind::{Body, Context, Kind, READ_WRITE, Strategy, Subresource, SubresourceAction, UpdateScope, cow_strs};

pub(crate) mod containers;
pub(crate) mod defaults;
pub(crate) mod validate;
pub(crate) mod warnings;

pub(crate) use pod_resources::container_totals;
pub(crate) use prepare::qos_class;

pub use annotations::validate_binding;
pub use prepare::admit;
pub use projected::TOKEN_TTL_RANGE;
pub use status::waive_restart_errors;

mod affinity;
mod annotations;
mod dns;
mod env;
mod match_label_keys;
mod pod_resources;
mod prepare;
mod printer;
mod probes;
mod profile_annotations;
mod projected;
mod pull_policy;
mod security;
mod status;
mod update;
mod volumes;
mod windows;

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["po"]),
        categories: cow_strs(&["all"]),
        subresources: subresources(),
        columns: printer::columns(),
        selectable_fields: cow_strs(&[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.nominatedNodeName",
        ]),
        strategy: &Pods,
        validates_only_spec: true,
        returns_deleted_object: true,
        // Nodes write the status and must not change a pod's owners.
        status_metadata_fields: &["labels", "annotations", "finalizers"],
        ..Kind::built_in("", "Pod", "pods")
    }
}

fn subresources() -> Vec<Arc<Subresource>> {
    let core = |kind| Body::Type { group: "", version: "v1", kind };
    let eviction = Body::Type { group: "policy", version: "v1", kind: "Eviction" };
    vec![
        Subresource::new("attach", core("PodAttachOptions"), &["create", "get"], SubresourceAction::Attach),
        Subresource::new("binding", core("Binding"), &["create"], SubresourceAction::Bind),
        Subresource::new("ephemeralcontainers", Body::Object, READ_WRITE, SubresourceAction::EphemeralContainers),
        Subresource::new("eviction", eviction, &["create"], SubresourceAction::Evict),
        Subresource::new("exec", core("PodExecOptions"), &["create", "get"], SubresourceAction::Exec),
        Subresource::new("log", Body::Object, &["get"], SubresourceAction::Log),
        Subresource::new(
            "portforward",
            core("PodPortForwardOptions"),
            &["create", "get"],
            SubresourceAction::PortForward,
        ),
        Subresource::proxy("PodProxyOptions"),
        Subresource::new("resize", Body::Object, READ_WRITE, SubresourceAction::Resize),
        Subresource::status(),
    ]
}

struct Pods;

impl Strategy for Pods {
    /// Supports the hollow agent's label key as a field selector, so that an agent, which simulates nodes, can select
    /// just the pods that it must start or stop.
    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == hollow::HOLLOW_AGENT_LABEL).then(|| hollow::pending_agent(object).unwrap_or_default().to_owned())
    }

    fn default(&self, object: &mut Value) {
        defaults::pod(object);
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        prepare::prepare_new_pod(object);
        match_label_keys::merge_into_selectors(object);
        profile_annotations::copy_apparmor_to_fields(object);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        match scope {
            UpdateScope::Main => prepare::restore_server_fields(new, old),
            UpdateScope::Resources => update::prepare_resize(new, old),
            UpdateScope::Status => status::prepare(new, old),
            UpdateScope::Ephemeral | UpdateScope::Approval => {}
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate::pod(errors, object);
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("spec");
        let spec = object.get("spec").unwrap_or(&Value::Null);
        annotations::validate(errors, &Path::root("metadata.annotations"), object);
        profile_annotations::validate_fields_match(errors, &path, object);
        if !items(spec, "ephemeralContainers").is_empty() {
            errors.forbidden(&path.child("ephemeralContainers"), "cannot be set on create");
        }
        if !str_field(spec, "nodeName").is_empty() && !items(spec, "schedulingGates").is_empty() {
            errors.forbidden(&path.child("nodeName"), "cannot be set until all schedulingGates have been cleared");
        }
    }

    /// Warns only on create: updates rarely come from users.
    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() { Vec::new() } else { warnings::pod(object) }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        annotations::validate_update(errors, new, old);
        match scope {
            UpdateScope::Main => update::validate(errors, new, old),
            UpdateScope::Ephemeral => update::validate_ephemeral(errors, new, old),
            UpdateScope::Resources => update::validate_resize(errors, new, old),
            UpdateScope::Status => status::validate(errors, new, old),
            UpdateScope::Approval => {}
        }
    }

    fn grace_period(&self, object: &Value, requested: Option<i64>) -> i64 {
        let spec = object.get("spec").unwrap_or(&Value::Null);
        let phase = object.get("status").map(|status| str_field(status, "phase")).unwrap_or_default();
        // An unscheduled or finished pod has nothing to stop.
        if str_field(spec, "nodeName").is_empty() || is_terminal_phase(phase) {
            return 0;
        }
        let seconds = requested.or_else(|| int(spec, "terminationGracePeriodSeconds")).unwrap_or_default();
        // A negative period means the shortest graceful one.
        if seconds < 0 { 1 } else { seconds }
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::CELL_FIELDS)
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        printer::cells(object, now)
    }
}
