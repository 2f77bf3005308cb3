//! Validates pod updates: the spec, ephemeral containers and in-place resize.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use api::{
    json::{copy_field, entries, int, items, items_mut, str_field},
    pod::is_sidecar,
    validation::field::{Errors, Path},
};
use serde_json::{Value, json};

use super::{annotations::is_mirror, pod_resources, qos_class, validate::NO_FIELD};

pub fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("spec");
    let (new, old) = (new.get("spec").unwrap_or(&Value::Null), old.get("spec").unwrap_or(&Value::Null));
    if new == old {
        return;
    }
    for key in ["containers", "initContainers"] {
        let (before, after) = (items(old, key).len(), items(new, key).len());
        if before != after {
            return errors.forbidden(&path.child(key), "containers may not be added or removed");
        }
    }
    if !validate_deadline(errors, &path.child("activeDeadlineSeconds"), new, old) {
        return;
    }
    validate_tolerations(errors, &path.child("tolerations"), new, old);
    validate_gates(errors, &path.child("schedulingGates"), new, old);
    // Mask the mutable fields; any remaining difference is forbidden.
    let mut masked = new.clone();
    for key in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        copy_field(&mut masked, old, key);
    }
    if !items(old, "schedulingGates").is_empty() {
        // A gated pod is not scheduled yet, so its placement may still be narrowed.
        validate_placement(errors, &path, new, old);
        copy_field(&mut masked, old, "nodeSelector");
        restore_node_affinity(&mut masked, old);
    }
    if int(old, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0)
        && int(new, "terminationGracePeriodSeconds") == Some(1)
    {
        copy_field(&mut masked, old, "terminationGracePeriodSeconds");
    }
    for key in ["containers", "initContainers"] {
        for (container, before) in items_mut(&mut masked, key).iter_mut().zip(items(old, key)) {
            copy_field(container, before, "image");
        }
    }
    let mut found = Vec::new();
    collect_differences(&mut found, &path, &masked, old);
    if !found.is_empty() {
        let detail = format!(
            "only image of containers, activeDeadlineSeconds, tolerations (additions) and terminationGracePeriodSeconds \
             (to 1, if it was negative) may change; {}",
            found.join("; ")
        );
        errors.forbidden(&path, &detail);
    }
}

/// Checks that existing ephemeral containers are neither changed nor removed.
pub fn validate_ephemeral(errors: &mut Errors, new: &Value, old: &Value) {
    const KEY: &str = "ephemeralContainers";
    if is_mirror(old) {
        return errors.forbidden(&NO_FIELD, "a static pod cannot have ephemeral containers");
    }
    let path = Path::root("spec");
    let list = path.child(KEY);
    for before in items(&old["spec"], KEY) {
        let name = str_field(before, "name");
        match items(&new["spec"], KEY).iter().rfind(|after| str_field(after, "name") == name) {
            Some(after) if after == before => {}
            Some(_) => errors.forbidden(&list, &format!("existing ephemeral container {name} may not be changed")),
            None => errors.forbidden(&list, &format!("existing ephemeral container {name} may not be removed")),
        }
    }
}

const RESIZABLE_RESOURCES: [&str; 2] = ["cpu", "memory"];
const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];

/// Prepares a resize: takes container resources, resize policies and pod-level resources from the request, and
/// everything else from the old spec.
pub fn prepare_resize(new: &mut Value, old: &Value) {
    // Like Kubernetes, validate the whole submitted spec if the number of containers differs. That always fails.
    let has_same_counts =
        CONTAINER_LISTS.iter().all(|list| items(&new["spec"], list).len() == items(&old["spec"], list).len());
    let mut spec = if has_same_counts { old["spec"].clone() } else { new["spec"].clone() };
    for list in CONTAINER_LISTS {
        let submitted = items(&new["spec"], list);
        let has_same_containers = submitted
            .iter()
            .map(|container| str_field(container, "name"))
            .eq(items(&spec, list).iter().map(|container| str_field(container, "name")));
        if !has_same_containers {
            // Keep the changed list so that validation rejects it.
            copy_field(&mut spec, &new["spec"], list);
            continue;
        }
        for (container, submitted) in items_mut(&mut spec, list).iter_mut().zip(submitted) {
            copy_field(container, submitted, "resources");
            copy_field(container, submitted, "resizePolicy");
        }
    }
    // Clients unaware of pod-level resources omit them, so keep the old ones unless the request has some.
    let source = if new["spec"]["resources"].is_null() { old } else { &*new };
    copy_field(&mut spec, &source["spec"], "resources");
    pod_resources::default(&mut spec);
    new["spec"] = spec;
}

/// Validates an in-place resize: only CPU and memory change, and the QoS class stays.
pub fn validate_resize(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("spec");
    if is_mirror(old) || old["spec"]["os"]["name"] == "windows" {
        return errors.forbidden(&NO_FIELD, "static pods and Windows pods cannot be resized");
    }
    // A kubelet that can resize reports the resources of its running containers.
    let running =
        items(&old["status"], "containerStatuses").iter().find(|status| status["state"]["running"].is_object());
    if running.is_some_and(|status| status.get("resources").is_none()) {
        errors.forbidden(&path, "the pod's node does not support resizing");
    }
    let class = str_field(&old["status"], "qosClass");
    if !class.is_empty() && qos_class(&new["spec"]) != class {
        errors.invalid(&path, &class.into(), "Pod QOS Class may not change as a result of resizing");
    }
    let (new, old) = (&new["spec"], &old["spec"]);
    forbid_removal(errors, &path.child("resources"), &new["resources"], &old["resources"], "pod-level resource");
    let has_amounts = |spec: &Value| ["requests", "limits"].iter().any(|key| spec["resources"].get(key).is_some());
    let adds_empty = old["resources"].is_null() && new["resources"] == json!({});
    let changes_other = non_resizable(&new["resources"]) != non_resizable(&old["resources"]);
    if adds_empty && errors.causes.is_empty() || changes_other && (has_amounts(new) || has_amounts(old)) {
        errors.forbidden(&path, "only cpu and memory resources are mutable at pod-level");
    }
    let errors_before = errors.causes.len();
    CONTAINER_LISTS.iter().for_each(|list| validate_container_order(errors, &path, list, new, old));
    if errors.causes.len() > errors_before {
        return;
    }
    for list in CONTAINER_LISTS {
        let list_path = path.child(list);
        for (index, (container, before)) in items(new, list).iter().zip(items(old, list)).enumerate() {
            let field_path = list_path.index(index);
            let (resources, previous) = (&container["resources"], &before["resources"]);
            forbid_removal(errors, &field_path.child("resources"), resources, previous, "resource");
            let mut masked = container.clone();
            copy_field(&mut masked, before, "resources");
            let only_resizes = masked == *before && non_resizable(resources) == non_resizable(previous);
            if list == "containers" {
                if !only_resizes {
                    errors.forbidden(&path, "only cpu and memory resources are mutable");
                }
                continue;
            }
            if !only_resizes {
                errors
                    .forbidden(&field_path, "only cpu and memory resources for init or sidecar containers are mutable");
            }
            let restarts = items(container, "resizePolicy")
                .iter()
                .any(|policy| str_field(policy, "restartPolicy") == "RestartContainer");
            if restarts && container != before && !is_sidecar(container["restartPolicy"].as_str()) {
                let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                errors.forbidden(&field_path, detail);
            }
        }
    }
}

/// Rejects the removal of a request or limit.
fn forbid_removal(errors: &mut Errors, field_path: &Path<'_>, current: &Value, previous: &Value, description: &str) {
    for key in ["requests", "limits"] {
        let mut names = previous[key].as_object().into_iter().flatten().map(|(name, _)| name);
        if names.any(|name| current[key].get(name).is_none()) {
            errors.forbidden(&field_path.child(key), &format!("{description} {key} cannot be removed"));
        }
    }
}

/// Returns the resources that cannot be resized.
fn non_resizable(resources: &Value) -> Value {
    let filtered = |key: &str| -> Value {
        let entries = resources[key].as_object().into_iter().flatten();
        entries
            .filter(|(name, _)| !RESIZABLE_RESOURCES.contains(&name.as_str()))
            .map(|(name, amount)| (name.clone(), amount.clone()))
            .collect()
    };
    json!([filtered("requests"), filtered("limits"), resources["claims"]])
}

/// Requires the same containers in the same order.
fn validate_container_order(errors: &mut Errors, path: &Path<'_>, list: &str, new: &Value, old: &Value) {
    let (list_path, current, previous) = (path.child(list), items(new, list), items(old, list));
    if current.len() != previous.len() {
        return errors.forbidden(&list_path, &format!("{list} may not be added or removed on resize"));
    }
    for (index, (current, previous)) in current.iter().zip(previous).enumerate() {
        if str_field(current, "name") != str_field(previous, "name") {
            let detail = format!("{list} may not be renamed or reordered on resize");
            errors.forbidden(&list_path.index(index).child("name"), &detail);
        }
    }
}

/// Validates `activeDeadlineSeconds`. Returns whether validation should continue.
fn validate_deadline(errors: &mut Errors, field_path: &Path<'_>, new: &Value, old: &Value) -> bool {
    let key = "activeDeadlineSeconds";
    match (int(old, key), int(new, key)) {
        (_, Some(after)) if !(0..=i32::MAX.into()).contains(&after) => {
            errors.invalid(field_path, &after.into(), &format!("must be between 0 and {}", i32::MAX));
            false
        }
        (Some(before), Some(after)) if after > before => {
            errors.invalid(field_path, &after.into(), "must be less than or equal to previous value");
            false
        }
        (Some(_), None) => {
            errors.invalid(field_path, &Value::Null, "must not be removed");
            true
        }
        _ => true,
    }
}

/// Tolerations may be added, and their seconds changed.
fn validate_tolerations(errors: &mut Errors, field_path: &Path<'_>, new: &Value, old: &Value) {
    fn toleration_keys(spec: &Value) -> HashSet<[&str; 4]> {
        let entries = items(spec, "tolerations").iter();
        entries.map(|toleration| ["key", "operator", "value", "effect"].map(|key| str_field(toleration, key))).collect()
    }
    if !toleration_keys(new).is_superset(&toleration_keys(old)) {
        errors.forbidden(field_path, "existing tolerations may not be removed or changed but for tolerationSeconds");
    }
}

/// Scheduling gates may only be removed.
fn validate_gates(errors: &mut Errors, list: &Path<'_>, new: &Value, old: &Value) {
    let names = |spec| items(spec, "schedulingGates").iter().map(|gate| str_field(gate, "name"));
    // A repeated name is reported once, at its last index.
    let mut added: BTreeMap<&str, usize> = names(new).zip(0..).collect();
    for name in names(old) {
        added.remove(name);
    }
    for (name, index) in added {
        let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
        errors.forbidden(&list.index(index).child("name"), &detail);
    }
}

const REQUIRED_AFFINITY: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Node selectors and required node affinity may only be narrowed.
fn validate_placement(errors: &mut Errors, path: &Path<'_>, new: &Value, old: &Value) {
    let selector_value =
        |spec: &Value, key: &str| spec.get("nodeSelector").and_then(|selector| selector.get(key)).cloned();
    if entries(old, "nodeSelector").any(|(key, _)| selector_value(new, key) != selector_value(old, key)) {
        let (field_path, selector) = (path.child("nodeSelector"), new.get("nodeSelector").unwrap_or(&Value::Null));
        errors.invalid(
            &field_path,
            selector,
            "only additions to spec.nodeSelector are allowed (no mutations or deletions)",
        );
    }
    let terms =
        |spec: &Value| items(&spec["affinity"]["nodeAffinity"][REQUIRED_AFFINITY], "nodeSelectorTerms").to_vec();
    let (before, after) = (terms(old), terms(new));
    if before.is_empty() {
        return;
    }
    let field_path = path.child("affinity.nodeAffinity");
    let field_path = field_path.child(REQUIRED_AFFINITY);
    let list = field_path.child("nodeSelectorTerms");
    if before.len() != after.len() {
        return errors.invalid(
            &list,
            &after.into(),
            "no additions/deletions to non-empty NodeSelectorTerms list are allowed",
        );
    }
    for (index, (before, after)) in before.iter().zip(&after).enumerate() {
        let only_appends = |key| items(after, key).starts_with(items(before, key));
        // An empty term matches no node, so adding a requirement to it would widen the placement.
        let is_empty_term =
            |term: &Value| ["matchExpressions", "matchFields"].iter().all(|key| items(term, key).is_empty());
        if !only_appends("matchExpressions")
            || !only_appends("matchFields")
            || is_empty_term(before) && !is_empty_term(after)
        {
            errors.invalid(&list.index(index), after, "only additions are allowed (no mutations or deletions)");
        }
    }
}

/// Restores the old node affinity, leaving pod affinity as it is.
fn restore_node_affinity(spec: &mut Value, old: &Value) {
    const NODE_AFFINITY: &str = "nodeAffinity";
    let before = old.get("affinity").and_then(|affinity| affinity.get(NODE_AFFINITY));
    let Some(affinity) = spec.get_mut("affinity").and_then(Value::as_object_mut) else {
        if let Some(before) = before {
            spec["affinity"] = json!({ NODE_AFFINITY: before });
        }
        return;
    };
    let had_node_affinity = affinity.contains_key(NODE_AFFINITY);
    match before {
        Some(before) => drop(affinity.insert(NODE_AFFINITY.to_owned(), before.clone())),
        None => drop(affinity.remove(NODE_AFFINITY)),
    }
    if had_node_affinity && affinity.is_empty() && old.get("affinity").is_none() {
        copy_field(spec, old, "affinity");
    }
}

/// Limits the differences listed in an error.
const MAX_DIFFERENCES: usize = 5;
/// Limits the length of each listed value.
const MAX_VALUE_CHARS: usize = 60;

fn collect_differences(found: &mut Vec<String>, field_path: &Path<'_>, new: &Value, old: &Value) {
    match (new, old) {
        _ if new == old || found.len() == MAX_DIFFERENCES => {}
        (Value::Object(current), Value::Object(previous)) => {
            for key in current.keys().chain(previous.keys()).collect::<BTreeSet<_>>() {
                collect_differences(found, &field_path.child(key), &new[key], &old[key]);
            }
        }
        (Value::Array(current), Value::Array(previous)) if current.len() == previous.len() => {
            for (index, (current, previous)) in current.iter().zip(previous).enumerate() {
                collect_differences(found, &field_path.index(index), current, previous);
            }
        }
        _ => found.push(format!("{field_path} was {}, and would be {}", abbreviated(old), abbreviated(new))),
    }
}

fn abbreviated(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mutable_fields_may_change() {
        let toleration = json!({"key": "a", "operator": "Exists"});
        let old = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}], "activeDeadlineSeconds": 10,
            "tolerations": [toleration]});
        let change = |edit: &dyn Fn(&mut Value)| {
            let mut spec = old.clone();
            edit(&mut spec);
            spec
        };
        let table = [
            (change(&|_| {}), ""),
            (change(&|s| s["containers"][0]["image"] = "j".into()), ""),
            (change(&|s| s["activeDeadlineSeconds"] = 5.into()), ""),
            (change(&|s| s["activeDeadlineSeconds"] = 15.into()), "spec.activeDeadlineSeconds"),
            (change(&|s| s["tolerations"] = json!([{"key": "b"}, toleration])), ""),
            (change(&|s| s["tolerations"] = json!([{"key": "b"}])), "spec.tolerations"),
            (change(&|s| s["containers"][0]["args"] = json!(["x"])), "spec"),
            (change(&|s| s["nodeName"] = "m".into()), "spec"),
            (change(&|s| s["containers"] = json!([])), "spec.containers"),
            (change(&|s| s["schedulingGates"] = json!([{"name": "g"}])), "spec.schedulingGates[0].name"),
        ];
        for (new, field) in table {
            let mut errors = Errors::new();
            validate(&mut errors, &json!({"spec": new}), &json!({"spec": old}));
            let fields: Vec<String> = errors.causes.into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), field, "{new}");
        }
    }

    #[test]
    fn error_lists_forbidden_changes() {
        let spec = |env: Value, node: &str| {
            let container = json!({"name": "c", "env": [{"name": "a", "value": env}]});
            json!({"spec": {"containers": [container], "nodeName": node}})
        };
        let (old, field_path) = (spec("1".into(), "n"), "spec.containers[0].env[0].value");
        for (new, suffix) in [
            (spec("2".into(), "n"), format!(r#"; {field_path} was "1", and would be "2""#)),
            (
                spec("2".into(), "m"),
                format!(r#"; {field_path} was "1", and would be "2"; spec.nodeName was "n", and would be "m""#),
            ),
            (spec(Value::Null, "n"), format!(r#"; {field_path} was "1", and would be null"#)),
            (
                spec("é".repeat(99).into(), "n"),
                format!(r#"; {field_path} was "1", and would be "{}..."#, "é".repeat(59)),
            ),
        ] {
            let mut errors = Errors::new();
            validate(&mut errors, &new, &old);
            let [cause] = &errors.causes[..] else { panic!("{:?}", errors.causes) };
            assert!(cause.message.ends_with(&suffix), "{cause}");
        }
        let many = |value: u32| json!({"spec": {"containers": [], "volumes": vec![json!({"name": value}); 99]}});
        let mut errors = Errors::new();
        validate(&mut errors, &many(1), &many(2));
        // The fixed part of the message has one more " was ".
        assert_eq!(errors.causes[0].message.matches(" was ").count(), MAX_DIFFERENCES + 1, "{}", errors.causes[0]);
    }

    #[test]
    fn validates_resize() {
        let pod = |resources: Value, image: &str| json!({"spec": {"containers": [{"name": "c", "image": image, "resources": resources}]}, "status": {"qosClass": "Burstable"}});
        let old = pod(json!({"requests": {"cpu": "1", "memory": "1Gi"}}), "i");
        for (new, count) in [
            (pod(json!({"requests": {"cpu": "2", "memory": "1Gi"}}), "i"), 0),
            (pod(json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "3"}}), "i"), 0),
            (pod(json!({"requests": {"cpu": "2"}}), "i"), 1),
            (pod(json!({"requests": {"cpu": "1", "memory": "1Gi", "example.com/a": "1"}}), "i"), 1),
            (pod(json!({"requests": {"cpu": "1", "memory": "1Gi"}}), "j"), 1),
            (pod(json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}}), "i"), 1),
        ] {
            let mut errors = Errors::new();
            validate_resize(&mut errors, &new, &old);
            assert_eq!(errors.causes.len(), count, "{new}: {:?}", errors.causes);
        }
    }

    #[test]
    fn resize_changes_only_resources() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let init = |name: &str, policy: &str, resources: Value| {
            json!({"name": name, "restartPolicy": "Never", "resources": resources,
                "resizePolicy": [{"resourceName": "cpu", "restartPolicy": policy}]})
        };
        let pod = |names: [&str; 2], image: &str, pod_resources: Value, init: Value| {
            let containers = names.map(|name| json!({"name": name, "image": image, "resources": cpu("1")}));
            json!({"spec": {"containers": containers, "initContainers": [init], "resources": pod_resources, "nodeName": image},
                "status": {"qosClass": "Burstable"}})
        };
        let old = pod(["a", "b"], "i", cpu("4"), init("c", "NotRequired", cpu("1")));
        // Each row has the resize request and the fields with errors. `pod` uses its `image` argument as the node name
        // too; a resize ignores changes to both.
        for (mut new, expected) in [
            (pod(["a", "b"], "other", cpu("3"), init("c", "NotRequired", cpu("2"))), vec![]),
            // Two errors: `resizePolicy` changed, and a non-sidecar init container cannot be restarted to resize it.
            (
                pod(["a", "b"], "i", Value::Null, init("c", "RestartContainer", cpu("2"))),
                vec!["spec.initContainers[0]"; 2],
            ),
            (
                pod(["b", "a"], "i", cpu("4"), init("c", "NotRequired", cpu("1"))),
                vec!["spec.containers[0].name", "spec.containers[1].name"],
            ),
            // The omitted pod-level CPU request defaults to the containers' total, so it does not count as removed.
            (pod(["a", "b"], "i", json!({"requests": {"memory": "1Gi"}}), init("c", "NotRequired", cpu("1"))), vec![]),
            (
                pod(
                    ["a", "b"],
                    "i",
                    cpu("4"),
                    init("c", "NotRequired", json!({"requests": {"cpu": "1", "x.io/y": "1"}})),
                ),
                vec!["spec.initContainers[0]"],
            ),
        ] {
            prepare_resize(&mut new, &old);
            assert_eq!(new["spec"]["nodeName"], "i");
            let mut errors = Errors::new();
            validate_resize(&mut errors, &new, &old);
            let fields: Vec<&str> = errors.causes.iter().map(|cause| &*cause.field).collect();
            assert_eq!(fields, expected, "{new}");
        }
        let mut with_memory = old.clone();
        with_memory["spec"]["resources"]["requests"]["memory"] = "1Gi".into();
        let mut errors = Errors::new();
        validate_resize(&mut errors, &old, &with_memory);
        assert_eq!(errors.causes[0].field, "spec.resources.requests", "a request cannot be removed");
        let mut without_pod_resources = pod(["a", "b"], "i", Value::Null, init("c", "NotRequired", cpu("1")));
        without_pod_resources["spec"].as_object_mut().expect("a spec").remove("resources");
        prepare_resize(&mut without_pod_resources, &old);
        assert_eq!(without_pod_resources["spec"], old["spec"]);
    }

    #[test]
    fn ephemeral_containers_are_immutable() {
        let pod = |list: Value| json!({"spec": {"ephemeralContainers": list}});
        let (first, second) = (json!({"name": "a", "image": "i"}), json!({"name": "b", "image": "i"}));
        let error_count = |new: Value, old: Value| {
            let mut errors = Errors::new();
            validate_ephemeral(&mut errors, &pod(new), &pod(old));
            errors.causes.len()
        };
        assert_eq!(error_count(json!([first, second]), json!([first])), 0);
        assert_eq!(error_count(json!([second]), json!([first])), 1);
        assert_eq!(error_count(json!([{"name": "a", "image": "j"}]), json!([first])), 1);
    }

    #[test]
    fn gated_pod_placement_can_be_narrowed() {
        let term = |values: Value| json!({"matchExpressions": values});
        let nodes = |terms: Value| json!({"nodeAffinity": {REQUIRED_AFFINITY: {"nodeSelectorTerms": terms}}});
        let spec = |selector: Value, affinity: Value| json!({"containers": [], "schedulingGates": [{"name": "g"}], "nodeSelector": selector, "affinity": affinity});
        let old = spec(json!({"a": "b"}), nodes(json!([term(json!(["x"]))])));
        let terms = format!("spec.affinity.nodeAffinity.{REQUIRED_AFFINITY}.nodeSelectorTerms");
        let table = [
            (spec(json!({"a": "b", "c": "d"}), nodes(json!([term(json!(["x", "y"]))]))), String::new()),
            (spec(json!({"a": "c"}), nodes(json!([term(json!(["x"]))]))), "spec.nodeSelector".to_owned()),
            (spec(json!({"a": "b"}), nodes(json!([term(json!(["y"]))]))), format!("{terms}[0]")),
            (spec(json!({"a": "b"}), nodes(json!([]))), terms),
            (
                spec(
                    json!({"a": "b"}),
                    json!({"nodeAffinity": {REQUIRED_AFFINITY: {"nodeSelectorTerms": [term(json!(["x"]))]}},
                "podAffinity": {}}),
                ),
                "spec".to_owned(),
            ),
        ];
        for (new, expected) in table {
            let mut errors = Errors::new();
            validate(&mut errors, &json!({"spec": new}), &json!({"spec": old}));
            let fields: Vec<String> = errors.causes.into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{new}");
        }
    }
}
