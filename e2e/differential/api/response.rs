//! Normalizes API responses (status, causes and object) and compares ours with those of kube-apiserver. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{path, request::Request};

/// Metadata that each server generates itself.
const GENERATED_FIELDS: &[&str] =
    &["uid", "creationTimestamp", "resourceVersion", "managedFields", "deletionTimestamp"];

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NormalizedResponse {
    pub code: u16,
    pub reason: String,
    /// The field and reason of each cause.
    pub causes: Vec<String>,
    pub object: Value,
    /// The start of an error's message. It is shown, but not compared.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// What differs between two responses, the gravest first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Aspect {
    /// The status code or reason.
    Verdict,
    /// Both servers accept the request, and return different objects.
    Object,
    /// Both reject it, and name different fields or reasons.
    Causes,
}

/// How two responses differ: the kind of difference, and the values involved.
pub struct Difference {
    pub aspect: Aspect,
    pub shape: String,
    pub values: String,
}

impl NormalizedResponse {
    pub fn new(request: &Request, (code, mut body): (u16, Value)) -> NormalizedResponse {
        if code >= 300 {
            let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
            let causes = body["details"]["causes"].as_array().into_iter().flatten();
            // Kubernetes adds such a cause when it compares addresses that it has already reported as malformed.
            let causes = causes.filter(|cause| cause["reason"] != "InternalError");
            let mut causes: Vec<String> =
                causes.map(|cause| format!("{} {}", text(cause, "field"), text(cause, "reason"))).collect();
            causes.sort();
            let message = format!("{:.300}", text(&body, "message"));
            return NormalizedResponse { code, reason: text(&body, "reason"), causes, object: Value::Null, message };
        }
        mask(&mut body, request);
        NormalizedResponse { code, reason: String::new(), causes: Vec::new(), object: body, message: String::new() }
    }

    pub fn difference(&self, expected: &NormalizedResponse, request: &Request) -> Option<Difference> {
        let found = |aspect, shape: String, values: String| Some(Difference { aspect, shape, values });
        let (extra, missing) = (self.causes_not_in(expected), expected.causes_not_in(self));
        let messages = || format!("{:.180} | {}", self.message, expected.message);
        if (self.code, &self.reason) != (expected.code, &expected.reason) {
            let mut shape = format!("{} {extra:?} where Kubernetes has {} {missing:?}", self.code, expected.code);
            if extra.is_empty() && missing.is_empty() {
                shape += &format!(" for {}", request.what.split(' ').nth(2).unwrap_or_default());
            }
            return found(Aspect::Verdict, shape, messages());
        }
        if !extra.is_empty() || !missing.is_empty() {
            return found(Aspect::Causes, format!("{extra:?} where Kubernetes has {missing:?}"), messages());
        }
        let (mut paths, mut values) = (Vec::new(), Vec::new());
        diff_values("", &self.object, &expected.object, &mut paths, &mut values);
        // Kubernetes keeps stale rules in a ClusterRole that no longer aggregates any.
        if request.method == "GET" && request.what.starts_with("ClusterRole ") {
            paths.retain(|path| !path.ends_with(".rules"));
        }
        if paths.is_empty() {
            return None;
        }
        found(Aspect::Object, paths.iter().map(|path| generalize(path)).collect::<Vec<_>>().join(" "), values.join(" "))
    }

    /// Returns the causes that the other response lacks. How many messages a cause is split into is a matter of wording.
    fn causes_not_in(&self, other: &NormalizedResponse) -> BTreeSet<String> {
        let causes = self.causes.iter().filter(|cause| other.causes.binary_search(cause).is_err());
        let causes = causes.filter_map(|cause| cause.rsplit_once(' '));
        causes
            .map(|(field, reason)| format!("{} {}", generalize(field), reason.trim_start_matches("FieldValue")))
            .collect()
    }
}

/// Drops the indices and the path to a pod template, so that one fault makes one group.
fn generalize(field: &str) -> String {
    path::display(&path::parse(&field.rsplit("template.").next().unwrap_or(field).replace("[]", "[0]")))
}

/// Removes the values that differ between any two servers.
fn mask(object: &mut Value, request: &Request) {
    if request.method == "GET" {
        if UNSTABLE_TABLE_KINDS.iter().any(|kind| request.body["kind"] == *kind) {
            // Drop the cells, which show server-specific values for these kinds.
            let rows = object["rows"].as_array_mut().into_iter().flatten();
            rows.for_each(|row| drop(row["cells"].take()));
        }
        if ["ControllerRevision", "Event", "Pod"].iter().any(|kind| request.body["kind"] == *kind)
            && request.path.contains("Selector")
            && !request.path.contains("metadata.name")
        {
            // Drop the items: each cluster's controllers create further such objects, which the selector may match.
            object["items"].take();
        }
        return mask_read(object);
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|key, _| !GENERATED_FIELDS.contains(&key.as_str()));
        // Controllers may have updated the object in the meantime.
        if request.method != "POST" {
            metadata.remove("generation");
        }
    }
    match object["status"].as_object_mut() {
        Some(status) if request.method == "POST" || request.writes_status() => {
            status
                .retain(|key, _| !["lastPhaseTransitionTime", "token", "expirationTimestamp"].contains(&key.as_str()));
        }
        _ => object["status"] = Value::Null,
    }
    if object["kind"] == "Pod" {
        mask_token_volume(object);
    }
    if object["kind"] == "CertificateSigningRequest" || object["kind"] == "Pod" && request.method == "POST" {
        // Each server stamps the conditions with its own clock.
        let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten();
        conditions.filter_map(Value::as_object_mut).flat_map(|fields| fields.values_mut()).for_each(mask_read);
    }
    if object["kind"] == "CertificateSigningRequest"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        // These identify the requesting user.
        spec.retain(|key, _| !["username", "uid", "groups", "extra"].contains(&key.as_str()));
    }
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    annotations.into_iter().flat_map(|all| all.values_mut()).for_each(mask_read);
    if object["kind"] == "TokenRequest" && request.body["spec"]["audiences"].get(0).is_none() {
        // The default audience is each cluster's issuer.
        object["spec"]["audiences"].take();
    }
    if object["kind"] == "Job" {
        // A Job's selector and labels contain its UID.
        object.as_object_mut().into_iter().for_each(|job| job.values_mut().for_each(mask_controller_uids));
    }
    if object["kind"] == "ClusterRole" && object["aggregationRule"].is_object() {
        // The aggregation controller fills in the rules.
        object["rules"].take();
    }
    if object["kind"] == "Node"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        // The node lifecycle controller adds its taints a moment after the node is created.
        if let Some(taints) = spec.get_mut("taints").and_then(Value::as_array_mut) {
            taints.retain(|taint| !taint["key"].as_str().is_some_and(|key| key.starts_with("node.kubernetes.io/")));
        }
    }
    if request.body["metadata"]["name"].as_str().is_none_or(str::is_empty) {
        // The server may have generated the name.
        object["metadata"]["name"].take();
    }
    if object["kind"] == "Service" {
        mask_allocations(object, &request.body);
    }
    if let Some(volume) = object.pointer_mut("/spec/volumeName").filter(|_| request.method != "POST") {
        // The claim may bind to any of several identical volumes.
        volume.take();
    }
    if let Some(claim) = object.pointer_mut("/spec/claimRef").and_then(Value::as_object_mut) {
        claim.retain(|key, _| !GENERATED_FIELDS.contains(&key.as_str()));
    }
}

/// Masks generated and server-specific values at any depth in a read response or an annotation.
fn mask_read(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|key, _| {
                !GENERATED_FIELDS.contains(&key.as_str()) && !SERVER_SPECIFIC_FIELDS.contains(&key.as_str())
            });
            if fields.contains_key("generateName") {
                fields.remove("name");
            }
            // Custom resource lists have an empty continue token.
            if fields.get("continue").is_some_and(|token| token == "") {
                fields.remove("continue");
            }
            // Our list items include their type.
            for item in fields.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
                ["apiVersion", "kind"]
                    .iter()
                    .for_each(|key| drop(item.as_object_mut().and_then(|item| item.remove(*key))));
            }
            fields.values_mut().for_each(mask_read);
            if fields.get("annotations") == Some(&json!({})) {
                fields.remove("annotations");
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask_read),
        Value::String(text) if is_age(text) || is_time(text) => *text = "time".into(),
        Value::String(text) if text.starts_with("kube-api-access-") => text.truncate("kube-api-access".len()),
        // JSON in an annotation, whose fields can be in any order.
        Value::String(text) if text.starts_with(['[', '{']) => {
            if let Ok(mut parsed) = serde_json::from_str(text) {
                mask_read(&mut parsed);
                *value = parsed;
            }
        }
        _ => {}
    }
}

/// Kinds whose table cells show server-specific values, or a selector in Go syntax.
const UNSTABLE_TABLE_KINDS: [&str; 7] = [
    "CertificateSigningRequest",
    "DaemonSet",
    "Job",
    "MutatingAdmissionPolicyBinding",
    "Service",
    "StorageVersionMigration",
    "ValidatingAdmissionPolicyBinding",
];

/// Other server-specific fields: the wording of table column descriptions, generations, status, the requester,
/// allocated addresses and ports, and UIDs.
const SERVER_SPECIFIC_FIELDS: &[&str] = &[
    "description",
    "deprecated.daemonset.template.generation",
    "autoscaling.alpha.kubernetes.io/conditions",
    "generation",
    "status",
    "username",
    "extra",
    "clusterIP",
    "clusterIPs",
    "nodePort",
    "healthCheckNodePort",
    "controller-uid",
    "batch.kubernetes.io/controller-uid",
];

/// Matches ages such as `5s` and `2m10s`.
fn is_age(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit())
        && text.ends_with(['s', 'm', 'h'])
        && text.bytes().all(|b| b.is_ascii_digit() || b"smh".contains(&b))
}

/// Matches timestamps such as `2026-01-02T03:04:05Z`.
fn is_time(text: &str) -> bool {
    text.len() >= 20 && text.as_bytes()[10] == b'T' && text.ends_with('Z')
}

/// Drops the random suffix from the name of the service account token volume.
fn mask_token_volume(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(mask_token_volume),
        Value::Array(items) => items.iter_mut().for_each(mask_token_volume),
        Value::String(text) if text.starts_with("kube-api-access-") => text.truncate("kube-api-access".len()),
        _ => {}
    }
}

fn mask_controller_uids(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                if key.ends_with("controller-uid") { *value = "u".into() } else { mask_controller_uids(value) }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask_controller_uids),
        _ => {}
    }
}

/// Masks the cluster IPs and the health check port unless the request set them, and the node port of every port.
fn mask_allocations(service: &mut Value, requested: &Value) {
    let empty_values = [Value::Null, "".into(), 0.into(), json!([])];
    let is_server_allocated = |key: &str| requested["spec"].get(key).is_none_or(|value| empty_values.contains(value));
    for key in ["clusterIP", "clusterIPs", "healthCheckNodePort"] {
        if service["spec"].get(key).is_some_and(|value| value != "None" && value != &json!(["None"]))
            && is_server_allocated(key)
        {
            service["spec"][key] = "chosen".into();
        }
    }
    for port in service["spec"]["ports"].as_array_mut().into_iter().flatten() {
        if port.get("nodePort").is_some() {
            port["nodePort"] = "chosen".into();
        }
    }
}

fn diff_values(value_path: &str, found: &Value, expected: &Value, paths: &mut Vec<String>, values: &mut Vec<String>) {
    match (found, expected) {
        (Value::Object(a), Value::Object(b)) => {
            let mut keys: Vec<&String> = a.keys().chain(b.keys()).collect();
            keys.sort();
            keys.dedup();
            for key in keys {
                let (a, b) = (a.get(key).unwrap_or(&Value::Null), b.get(key).unwrap_or(&Value::Null));
                diff_values(&format!("{value_path}.{key}"), a, b, paths, values);
            }
        }
        // Each server stamps a device taint with its own clock.
        (Value::String(a), Value::String(b)) if value_path.ends_with(".timeAdded") && is_time(a) && is_time(b) => {}
        // An empty list equals null.
        (Value::Array(list), Value::Null) | (Value::Null, Value::Array(list)) if list.is_empty() => {}
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).for_each(|(a, b)| diff_values(&format!("{value_path}[]"), a, b, paths, values));
        }
        _ if found != expected => {
            if !paths.iter().any(|path| path == value_path) {
                paths.push(value_path.to_owned());
            }
            values.push(format!("{found} where Kubernetes has {expected}"));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differs(method: &'static str, ours: Value, theirs: Value) -> bool {
        let request = Request {
            method: method.into(),
            path: String::new(),
            content_type: "application/json".into(),
            accept: "application/json".into(),
            body: json!({"metadata": {"name": "a"}}),
            what: String::new(),
            example: String::new(),
        };
        let (ours, theirs) =
            (NormalizedResponse::new(&request, (200, ours)), NormalizedResponse::new(&request, (200, theirs)));
        ours.difference(&theirs, &request).is_some() && crate::known::explain(&ours, &theirs, &request).is_none()
    }

    #[test]
    fn reports_a_missing_protection_finalizer() {
        let protected = json!({"metadata": {"name": "a", "finalizers": ["kubernetes.io/pvc-protection"]}});
        for method in ["POST", "PATCH", "GET"] {
            assert!(differs(method, json!({"metadata": {"name": "a"}}), protected.clone()), "{method}");
            assert!(!differs(method, protected.clone(), protected.clone()), "{method}");
        }
    }

    #[test]
    fn ignores_only_the_taints_of_the_lifecycle_controller() {
        let node = |taints: Value| json!({"kind": "Node", "metadata": {"name": "a"}, "spec": {"taints": taints}});
        assert!(differs("POST", node(Value::Null), node(json!([{"key": "dedicated"}]))));
        assert!(!differs("POST", node(Value::Null), node(json!([{"key": "node.kubernetes.io/not-ready"}]))));
    }
}
