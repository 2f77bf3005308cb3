//! Validates Job spec updates. Scheduling directives and resources are mutable only while the Job is suspended.

use api::{
    json::{int, is_true, items_mut, str_field},
    validation::field::{Errors, Path},
};
use serde_json::Value;

use super::has_condition;

const IMMUTABLE_FIELDS: [&str; 6] =
    ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"];

/// The pod's scheduling directives.
const DIRECTIVES: [&str; 3] = ["nodeSelector", "tolerations", "schedulingGates"];

pub fn check(errors: &mut Errors, new: &Value, old: &Value) {
    let (path, spec, previous) = (Path::root("spec"), &new["spec"], &old["spec"]);
    for key in IMMUTABLE_FIELDS {
        errors.immutable(&path.child(key), spec.get(key), previous.get(key));
    }
    let (completions, field_path) = (spec.get("completions"), path.child("completions"));
    if str_field(spec, "completionMode") != "Indexed" {
        errors.immutable(&field_path, completions, previous.get("completions"));
    } else if let Some(completions) = completions
        && Some(completions) != previous.get("completions")
        && Some(completions) != spec.get("parallelism")
    {
        errors.invalid(&field_path, completions, "can only be changed together with `parallelism`, to the same number");
    }
    let field_path = path.child("template");
    let (template, previous) = (&spec["template"], &previous["template"]);
    if !is_fully_suspended(old) {
        errors.immutable(&field_path, Some(template), Some(previous));
    } else if immutable_part(&template["spec"]) != immutable_part(&previous["spec"]) {
        let detail = "only scheduling directives and container resources may change while the job is suspended";
        errors.invalid(&field_path.child("spec"), &template["spec"], detail);
    }
}

/// Returns whether the Job is suspended and has no active pods. If it ever started, its controller must also have
/// confirmed the suspension with the `Suspended` condition.
fn is_fully_suspended(job: &Value) -> bool {
    let status = &job["status"];
    let is_unconfirmed = status.get("startTime").is_some() && !has_condition(job, "Suspended");
    is_true(&job["spec"], "suspend") && !is_unconfirmed && int(status, "active").unwrap_or_default() == 0
}

/// Returns the part of a pod spec that is immutable even while suspended.
fn immutable_part(pod: &Value) -> Value {
    let mut pod = pod.clone();
    for list in ["containers", "initContainers"] {
        items_mut(&mut pod, list).iter_mut().filter_map(Value::as_object_mut).for_each(|container| {
            container.remove("resources");
        });
    }
    let Some(fields) = pod.as_object_mut() else { return pod };
    for key in DIRECTIVES {
        fields.remove(key);
    }
    if let Some(affinity) = fields.get_mut("affinity").and_then(Value::as_object_mut) {
        affinity.remove("nodeAffinity");
        if affinity.is_empty() {
            fields.remove("affinity");
        }
    }
    pod
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{
        built_in::batch::job::{
            kind,
            tests::{error_fields, job},
        },
        kind::UpdateScope,
    };

    #[test]
    fn rejects_immutable_changes() {
        // A change is a container name (empty for the pod spec itself), a field and its value.
        let pod = |change: (&str, &str, serde_json::Value)| {
            let mut pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
            match change {
                ("", key, value) => pod[key] = value,
                (_, key, value) => pod["containers"][0][key] = value,
            }
            json!({"spec": pod})
        };
        let (zone, cpu) = (json!({"zone": "a"}), json!({"requests": {"cpu": "2"}}));
        let indexed = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2});
        let scaled_up =
            |completions: i64| json!({"completionMode": "Indexed", "completions": completions, "parallelism": 3});
        let table = [
            (json!({}), json!({"completions": 1, "parallelism": 5, "suspend": true, "backoffLimit": 1}), ""),
            (json!({}), json!({"completions": 2}), "spec.completions"),
            (indexed.clone(), scaled_up(3), ""),
            (indexed, scaled_up(4), "spec.completions"),
            (json!({}), json!({"managedBy": "x.io/y"}), "spec.managedBy"),
            (json!({}), json!({"template": pod(("", "nodeSelector", zone.clone()))}), "spec.template"),
            (json!({"suspend": true}), json!({"template": pod(("", "nodeSelector", zone))}), ""),
            (json!({"suspend": true}), json!({"template": pod(("c", "resources", cpu))}), ""),
            (json!({"suspend": true}), json!({"template": pod(("c", "image", json!("j")))}), "spec.template.spec"),
        ];
        for (old, new, expected) in table {
            let (old, new) = (job(&old), job(&new));
            assert_eq!(
                error_fields(kind().validate_update(&new, &old, UpdateScope::Main)),
                expected,
                "{}",
                new["spec"]
            );
        }
    }
}
