//! PriorityClass: a named pod priority.

use api::{
    json::{int, is_true},
    meta,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    kind::{GenerateNameCheck, Kind, Scope, Strategy, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["pc"]),
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::integer("Value", "The priority of pods in this class.").integer_at("/value"),
            Column::boolean("Global-Default", "Whether this is the default for pods without a class."),
            Column::age(),
            Column::string("PreemptionPolicy", "Whether pods preempt those with lower priority.")
                .string_at("/preemptionPolicy"),
        ],
        generation_fields: &["value"],
        create_only_fields: &["preemptionPolicy"],
        strategy: &PriorityClasses,
        protected_names: &[SYSTEM_CLASSES[0].0, SYSTEM_CLASSES[1].0],
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("scheduling.k8s.io", "PriorityClass", "priorityclasses")
    }
}

/// The system classes: name, value, description.
pub const SYSTEM_CLASSES: [(&str, i64, &str); 2] = [
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
];

/// Higher values are reserved for the system classes.
const MAX_USER_PRIORITY: i64 = 1_000_000_000;

struct PriorityClasses;

impl Strategy for PriorityClasses {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (name, value) = (meta::name(object), int(object, "value").unwrap_or_default());
        if name.starts_with("system-") {
            let is_system =
                SYSTEM_CLASSES.iter().any(|(system, system_value, _)| (*system, *system_value) == (name, value));
            if !is_system || is_true(object, "globalDefault") {
                let detail = "priority class names with 'system-' prefix are reserved for system use only";
                errors.forbidden(&Path::root("metadata").child("name"), detail);
            }
        } else if value > MAX_USER_PRIORITY {
            errors.forbidden(
                &Path::root("value"),
                &format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}"),
            );
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        if new.get("value") != old.get("value") {
            errors.forbidden(&Path::root("value"), "may not be changed in an update.");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![is_true(object, "globalDefault").into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn high_values_are_reserved() {
        let table = [
            ("a", 1_000_000_000, "Never", ""),
            ("a", -5, "PreemptLowerPriority", ""),
            ("a", 1_000_000_001, "Never", "value"),
            ("a", 1, "Sometimes", "preemptionPolicy"),
            ("system-node-critical", 2_000_001_000, "Never", ""),
            ("system-node-critical", 1, "Never", "metadata.name"),
            ("system-mine", 1, "Never", "metadata.name"),
        ];
        for (name, value, policy, expected) in table {
            let object = json!({"metadata": {"name": name}, "value": value, "preemptionPolicy": policy});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let (name, value, _) = SYSTEM_CLASSES[0];
        let object =
            json!({"metadata": {"name": name}, "value": value, "preemptionPolicy": "Never", "globalDefault": true});
        assert_eq!(kind().validate(&object).len(), 1, "a system class cannot be the global default");
        let old = json!({"metadata": {"name": "a"}, "value": 1, "preemptionPolicy": "Never"});
        let new = json!({"metadata": {"name": "a"}, "value": 2, "preemptionPolicy": "PreemptLowerPriority"});
        let fields: Vec<String> =
            kind().validate_update(&new, &old, UpdateScope::Main).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["value", "preemptionPolicy"]);
    }
}
