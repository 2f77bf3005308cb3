//! Subresources (`scale`, `binding` and others): their view of an object, and the effect of writing them. Pure.

use api::{
    json::items,
    meta::{
        self,
        cause::{Cause, CauseReason},
        selector::Selector,
        time,
    },
    validation::field::Errors,
};
use kinds::{
    built_in::core::pod,
    catalog::core,
    kind::{Kind, Scale, SubresourceAction},
    status::Status,
};
use serde_json::{Value, json};

/// Whether the body is the object itself rather than another type.
pub fn has_object_body(action: Option<&SubresourceAction>) -> bool {
    match action {
        None
        | Some(
            SubresourceAction::Status
            | SubresourceAction::Approve
            | SubresourceAction::Finalize
            | SubresourceAction::EphemeralContainers
            | SubresourceAction::Resize,
        ) => true,
        Some(
            SubresourceAction::Scale(_) | SubresourceAction::Bind | SubresourceAction::Evict | SubresourceAction::Token,
        ) => false,
        Some(
            SubresourceAction::Log
            | SubresourceAction::Exec
            | SubresourceAction::Attach
            | SubresourceAction::PortForward
            | SubresourceAction::Proxy,
        ) => false,
    }
}

/// Returns a subresource's view of a stored object, in the kind's version.
pub fn view(kind: &Kind, action: Option<&SubresourceAction>, stored: &Value) -> Value {
    if let Some(SubresourceAction::Scale(fields)) = action {
        return scale(fields, stored);
    }
    let mut object = stored.clone();
    kind.from_stored(&mut object);
    object
}

fn scale(fields: &Scale, object: &Value) -> Value {
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let mut metadata = json!({});
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(key) {
            metadata[key] = value.clone();
        }
    }
    let mut status = json!({"replicas": number(&fields.status_replicas)});
    if let Some(selector) = object.pointer(&fields.selector).and_then(selector_string) {
        status["selector"] = selector.into();
    }
    // `spec.replicas` is omitted when zero; `status.replicas` never is.
    let replicas = Some(number(&fields.replicas)).filter(|count| *count != 0);
    let spec: Value = replicas.into_iter().map(|count| ("replicas".to_owned(), Value::from(count))).collect();
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

/// Formats a label selector, label map or selector string as a string.
fn selector_string(selector: &Value) -> Option<String> {
    if let Value::String(selector) = selector {
        return Some(selector.clone());
    }
    let is_plain = selector.as_object()?.values().all(Value::is_string);
    let selector = if is_plain { json!({"matchLabels": selector}) } else { selector.clone() };
    Some(Selector::from_json(&selector).ok()?.to_string())
}

/// Applies a Scale to the object.
pub fn scaled(kind: &Kind, fields: &Scale, scale: &Value, old: &Value) -> Result<Value, Status> {
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(0);
    if replicas < 0 {
        let message = format!("Invalid value: {replicas}: must be greater than or equal to 0");
        let cause = Cause { reason: CauseReason::FieldValueInvalid, message, field: "spec.replicas".into() };
        return Err(Status::invalid(kind, meta::name(old), vec![cause]));
    }
    let mut object = old.clone();
    let path_segments = fields.replicas.trim_start_matches('/').split('/');
    *path_segments.fold(&mut object, |value, step| &mut value[step]) = replicas.into();
    Ok(object)
}

/// Applies a Binding to a pod, which can be bound only once.
pub fn bound(kind: &Kind, binding: &Value, old: &Value, now: i64) -> Result<Value, Status> {
    let name = meta::name(old);
    let node = binding["target"]["name"].as_str().unwrap_or_default();
    if node.is_empty() {
        return Err(Status::bad_request("target.name of the binding is empty: it must name a node"));
    }
    if let Some(message) = api::validation::names::dns1123_subdomain(node).first() {
        return Err(Status::bad_request(format!("target.name of the binding {message}")));
    }
    if binding["target"]["kind"].as_str().is_some_and(|kind| !["", "Node"].contains(&kind)) {
        return Err(Status::bad_request("target.kind of the binding must be Node"));
    }
    let conflict = |reason: String| Err(Status::conflict_because(kind, name, &reason));
    if meta::deletion_timestamp(old).is_some() {
        return conflict(format!("pod {name} is being deleted, cannot be assigned to a host"));
    }
    if let Some(current) = old["spec"]["nodeName"].as_str().filter(|n| !n.is_empty()) {
        return conflict(format!("pod {name} is already assigned to node \"{current}\""));
    }
    if !items(&old["spec"], "schedulingGates").is_empty() {
        return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
    }
    let mut new = old.clone();
    new["spec"]["nodeName"] = node.into();
    for (key, value) in meta::annotations(binding).into_iter().flatten() {
        meta::set_annotation(&mut new, key, value.as_str().unwrap_or_default());
    }
    for (key, value) in meta::labels(binding).into_iter().flatten() {
        meta::set_label(&mut new, key, value.as_str().unwrap_or_default());
    }
    let mut errors = Errors::new();
    pod::validate_binding(&mut errors, binding, &new, old);
    if !errors.causes.is_empty() {
        return Err(Status::invalid(core("bindings"), name, errors.causes));
    }
    // The preemption nomination is obsolete now.
    if let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) {
        status.remove("nominatedNodeName");
    }
    let scheduled = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null,
        "lastTransitionTime": time::rfc3339(now)});
    set_condition(&mut new, scheduled);
    Ok(new)
}

/// Sets a condition, replacing any of the same type.
pub fn set_condition(object: &mut Value, condition: Value) {
    let mut conditions = items(&object["status"], "conditions").to_vec();
    conditions.retain(|other| other["type"] != condition["type"]);
    conditions.push(condition);
    object["status"]["conditions"] = conditions.into();
}

#[cfg(test)]
mod tests {
    use api::{validation::names::ANNOTATIONS_LIMIT, well_known::MIRROR_POD_ANNOTATION};

    use super::*;

    #[test]
    fn scales_show_counts_and_selectors() {
        let object = json!({"metadata": {"name": "a", "labels": {}}, "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}}, "status": {"replicas": 2}});
        let rendered = scale(&Scale::STANDARD, &object);
        assert_eq!(
            (&rendered["spec"]["replicas"], &rendered["status"]),
            (&json!(3), &json!({"replicas": 2, "selector": "a=b"}))
        );
        assert_eq!(rendered["metadata"], json!({"name": "a"}));
        assert_eq!(selector_string(&json!({"x": "y"})).as_deref(), Some("x=y"));
        let scaled_up = scaled(core("pods"), &Scale::STANDARD, &json!({"spec": {"replicas": 7}}), &object).unwrap();
        assert_eq!(scaled_up["spec"]["replicas"], 7);
        assert_eq!(
            scaled(core("pods"), &Scale::STANDARD, &json!({"spec": {"replicas": -1}}), &object).unwrap_err().code,
            422
        );
    }

    #[test]
    fn rejects_binding_with_invalid_metadata() {
        let half = "x".repeat(ANNOTATIONS_LIMIT / 2);
        let pod =
            json!({"metadata": {"name": "p", "annotations": {"a": half}}, "spec": {"containers": [{"name": "c"}]}});
        for (field, key, value) in [
            ("labels", "a", "not valid"),
            ("annotations", "not valid", ""),
            ("annotations", "b", half.as_str()),
            ("annotations", MIRROR_POD_ANNOTATION, "x"),
            ("annotations", "container.apparmor.security.beta.kubernetes.io/c", "unconfined"),
        ] {
            let binding = json!({"metadata": {field: {key: value}}, "target": {"name": "n"}});
            let status = bound(core("pods"), &binding, &pod, 0).unwrap_err();
            assert!(status.details.causes[0].field.starts_with(&format!("metadata.{field}")), "{key}: {status:?}");
        }
    }

    #[test]
    fn rejects_binding_when_pod_is_already_bound() {
        let bound = |old: &Value, node: &str| {
            let binding =
                json!({"metadata": {"annotations": {"a": "b"}, "labels": {"zone": "z"}}, "target": {"name": node}});
            bound(core("pods"), &binding, old, 0)
        };
        let status = json!({"conditions": [{"type": "PodScheduled", "status": "False"}], "nominatedNodeName": "x"});
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {}, "status": status});
        let first = bound(&pod, "x").unwrap();
        assert_eq!(first["status"].get("nominatedNodeName"), None);
        assert_eq!(first["spec"]["nodeName"], "x");
        assert_eq!(first["status"]["conditions"].as_array().unwrap().len(), 1);
        assert_eq!(first["status"]["conditions"][0]["status"], "True");
        assert_eq!((meta::annotation(&first, "a"), meta::label(&first, "zone")), (Some("b"), Some("z")));
        assert_eq!(bound(&first, "y").unwrap_err().code, 409);
        assert_eq!(bound(&pod, "").unwrap_err().code, 400);
        let gated = json!({"metadata": {"name": "p"}, "spec": {"schedulingGates": [{"name": "g"}]}});
        assert_eq!(bound(&gated, "x").unwrap_err().code, 409);
    }
}
