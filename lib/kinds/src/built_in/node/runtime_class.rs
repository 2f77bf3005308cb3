//! RuntimeClass: a container runtime handler, with its pod overhead and scheduling constraints.

use std::collections::HashSet;

use api::{
    json::{items, object_mut},
    validation::field::{Errors, Path},
};
use serde_json::{Value, json};

use crate::{
    built_in::core::pod::{
        containers,
        warnings::{self, Warnings},
    },
    kind::{FinalizerNames, Kind, Scope, Strategy},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::string("Handler", "The CRI runtime handler.").string_at("/handler"),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &RuntimeClasses,
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        create_on_update: true,
        ..Kind::built_in("node.k8s.io", "RuntimeClass", "runtimeclasses")
    }
}

/// Returns whether a pod sets an overhead although it has no RuntimeClass, or one without an overhead.
pub fn has_unexpected_overhead(pod: &Value, class: Option<&Value>) -> bool {
    let has_overhead = pod["spec"]["overhead"].as_object().is_some_and(|overhead| !overhead.is_empty());
    has_overhead && !class.is_some_and(|class| class["overhead"]["podFixed"].is_object())
}

/// Applies a RuntimeClass's overhead and scheduling to a pod. Fails on a conflict.
pub fn apply_to_pod(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let overhead = class.and_then(|class| class.pointer("/overhead/podFixed")).filter(|overhead| overhead.is_object());
    let spec = object_mut(pod, "spec");
    match (spec.get("overhead").filter(|existing| existing.is_object()), overhead) {
        (Some(existing), Some(overhead)) if existing != overhead => {
            return Err("Pod's Overhead doesn't match RuntimeClass's defined Overhead".to_owned());
        }
        (_, Some(overhead)) => spec["overhead"] = overhead.clone(),
        // Leave a pod's own overhead in place. Validating admission rejects it later; see `has_unexpected_overhead`.
        (_, None) => {}
    }
    let Some(scheduling) = class.and_then(|class| class.get("scheduling")) else { return Ok(()) };
    for (label, value) in scheduling["nodeSelector"].as_object().into_iter().flatten() {
        let selector = object_mut(spec, "nodeSelector");
        let existing = selector.get(label).cloned().unwrap_or_else(|| value.clone());
        if existing != *value {
            return Err(format!("conflict: runtimeClass and pod have different nodeSelector values for {label:?}"));
        }
        selector[label] = existing;
    }
    let (mut tolerations, class_tolerations) = (items(spec, "tolerations").to_vec(), items(scheduling, "tolerations"));
    let new: Vec<Value> =
        class_tolerations.iter().filter(|toleration| !tolerations.contains(toleration)).cloned().collect();
    if !new.is_empty() {
        tolerations.extend(new);
        spec["tolerations"] = tolerations.into();
    }
    Ok(())
}

struct RuntimeClasses;

impl Strategy for RuntimeClasses {
    /// Like Kubernetes, reports errors in `overhead.podFixed` at `overhead.limits`.
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let limits = json!({"limits": object["overhead"]["podFixed"]});
        let (path, no_claims) = (Path::root("overhead"), HashSet::new());
        containers::validate_resources(errors, &path, &limits, &no_claims, containers::check_container_resource);
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut out = Warnings::default();
        warnings::node_labels(&mut out, &Path::root("scheduling"), &object["scheduling"]);
        out.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_runtime_classes() {
        let table = [
            (json!({"handler": "runsc", "overhead": {"podFixed": {"cpu": "100m"}}}), ""),
            (json!({"handler": "a", "overhead": {"podFixed": {"storage": "1"}}}), "overhead.limits[storage]"),
            (json!({"handler": "a", "scheduling": {"nodeSelector": {"a": "-"}}}), "scheduling.nodeSelector"),
            (
                json!({"handler": "a", "scheduling": {"tolerations": [{"operator": "Exists"}, {"operator": "Exists"}]}}),
                "scheduling.tolerations[1]",
            ),
            (json!({}), "handler"),
        ];
        for (mut object, expected) in table {
            object["metadata"] = json!({"name": "a"});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
    }

    #[test]
    fn applies_class_to_pod() {
        let class = json!({"overhead": {"podFixed": {"cpu": "10m"}}, "scheduling": {
            "nodeSelector": {"a": "b"}, "tolerations": [{"operator": "Exists"}]}});
        let merged_spec =
            json!({"overhead": {"cpu": "10m"}, "nodeSelector": {"a": "b"}, "tolerations": [{"operator": "Exists"}]});
        for (spec, class, want) in [
            (json!({}), Some(&class), Ok(&merged_spec)),
            (merged_spec.clone(), Some(&class), Ok(&merged_spec)),
            (merged_spec.clone(), None, Ok(&merged_spec)),
            (json!({"overhead": {"cpu": "1"}}), Some(&class), Err("Pod's Overhead doesn't match")),
            (json!({"nodeSelector": {"a": "c"}}), Some(&class), Err("conflict: ")),
        ] {
            let mut pod = json!({"spec": spec});
            match (apply_to_pod(&mut pod, class), want) {
                (Ok(()), Ok(want)) => assert_eq!(&pod["spec"], want),
                (Err(error), Err(want)) => assert!(error.starts_with(want), "{error}"),
                (got, want) => panic!("{spec}: {got:?}, not {want:?}"),
            }
        }
        let pod = json!({"spec": merged_spec});
        assert!(has_unexpected_overhead(&pod, None) && has_unexpected_overhead(&pod, Some(&json!({}))));
        assert!(
            !has_unexpected_overhead(&pod, Some(&class))
                && !has_unexpected_overhead(&json!({"spec": {"overhead": {}}}), None)
        );
    }
}
