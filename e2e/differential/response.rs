//! Normalizes API responses (status, causes and object) and compares ours with those of kube-apiserver. Pure.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::Request;

/// Metadata that each server generates itself.
const GENERATED_FIELDS: &[&str] =
    &["uid", "creationTimestamp", "resourceVersion", "managedFields", "deletionTimestamp"];

/// Intentional differences: the kind, a fragment of the request's description, our status code, and that of Kubernetes.
/// The kind is matched as a prefix, so an empty one matches all. docs/reference/compatibility.md has the reasons.
const KNOWN_DIFFERENCES: &[(&str, &str, u16, u16)] = &[
    // The request has two errors, and each server reports a different one.
    ("", "apply-patch", 400, 409),
    ("", "apply-patch", 409, 422),
    ("", " of a wrong type apply-patch", 400, 422),
    ("", "apply-patch", 422, 409),
    ("PersistentVolumeClaim", ".apiGroup", 422, 422),
    ("Role", "rules[].nonResourceURLs", 422, 403),
    ("EndpointSlice", "addressType", 422, 422),
    // For a subresource that does not exist, Kubernetes responds with Forbidden.
    ("", "/NAME/", 404, 403),
    // Node monitoring and CronJob scheduling depend on each cluster's timing.
    ("Node", "GET /api/v1/nodes", 200, 200),
    ("CronJob", "as=Table", 200, 200),
    // Kubernetes reports a different field path.
    ("CSIDriver", "spec.attachRequired", 422, 422),
    ("CSINode", "topologyKeys double", 422, 422),
    ("ResourceClaim", "devices.requests[].exactly", 422, 422),
    ("StatefulSet", "spec.volumeClaimTemplates", 422, 422),
    ("Pod", "env[].name null strategic-merge", 422, 422),
    ("Pod", "ports[].containerPort null strategic-merge", 422, 422),
    // Kubernetes stops at the first error.
    ("Event", "", 422, 422),
    // Kubernetes reports one more cause for a bound claim without requests than for one with empty requests.
    ("PersistentVolumeClaim", "spec.resources null", 422, 422),
    ("PersistentVolumeClaim", "spec.resources empty", 422, 422),
    ("PersistentVolumeClaim", "spec.resources.requests null", 422, 422),
    // minik8s does not distinguish null from empty.
    ("ResourceClaimTemplate", "spec.metadata.", 200, 422),
    ("ResourceClaimTemplate", "spec.metadata.", 201, 422),
    ("ResourceSlice", " empty ", 200, 422),
    ("ResourceSlice", " empty ", 201, 422),
    ("", " null strategic-merge", 200, 422),
    // Kubernetes leaves the rules of an aggregated ClusterRole unchanged if it matches no roles.
    ("ClusterRole", "PATCH aggregationRule null", 200, 200),
    ("ClusterRole", "PATCH rules[]", 422, 200),
    ("ClusterRole", "PATCH rules[]", 422, 422),
    // Field ownership differs in server-side apply.
    ("Job", "metadata.labels", 200, 409),
    ("CertificateSigningRequest", "apply-patch", 409, 200),
    ("HorizontalPodAutoscaler", "spec.scaleTargetRef", 409, 409),
    ("HorizontalPodAutoscaler", "spec.targetCPUUtilizationPercentage", 200, 409),
    ("", " empty apply-patch", 200, 409),
    ("ResourceSlice", "apply-patch", 200, 409),
    ("", " double apply-patch", 200, 500),
];

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct NormalizedResponse {
    code: u16,
    reason: String,
    /// The field and reason of each cause.
    causes: Vec<String>,
    object: Value,
}

/// How two responses differ: the kind of difference, and the values involved.
pub struct Difference {
    pub shape: String,
    pub values: String,
}

impl NormalizedResponse {
    pub fn new(request: &Request, (code, mut body): (u16, Value)) -> NormalizedResponse {
        if code >= 300 {
            let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
            let causes = body["details"]["causes"].as_array().into_iter().flatten();
            let mut causes: Vec<String> =
                causes.map(|cause| format!("{} {}", text(cause, "field"), text(cause, "reason"))).collect();
            causes.sort();
            return NormalizedResponse { code, reason: text(&body, "reason"), causes, object: Value::Null };
        }
        mask(&mut body, request);
        NormalizedResponse { code, reason: String::new(), causes: Vec::new(), object: body }
    }

    /// Names the documented difference that explains why two responses differ, if there is one.
    pub fn known_difference(&self, expected: &NormalizedResponse, request: &Request) -> Option<String> {
        let codes = (self.code, expected.code);
        let listed = KNOWN_DIFFERENCES.iter().find(|(kind, fragment, ours, theirs)| {
            codes == (*ours, *theirs) && request.what.starts_with(kind) && request.what.contains(fragment)
        });
        if let Some((kind, fragment, ours, theirs)) = listed {
            return Some(format!("{kind} {fragment:?}: {ours} where Kubernetes has {theirs}").trim_start().to_owned());
        }
        let has_node_port_cause = |response: &NormalizedResponse| {
            response.causes.iter().any(|cause| cause.to_lowercase().contains("nodeport "))
        };
        let request_matches = |what: &str| request.what.contains(what) || request.example == what;
        let is_apply = request.content_type == "application/apply-patch+yaml";
        let is_strategic = request.content_type == "application/strategic-merge-patch+json";
        let is_mistyped = expected.causes.iter().any(|cause| cause.ends_with("FieldValueTypeInvalid"));
        let has_no_other_cause = self.causes.iter().all(|cause| expected.causes.contains(cause));
        let rules = [
            (
                "a client's error is 4xx where Kubernetes has 500",
                (400..500).contains(&self.code) && expected.code == 500,
            ),
            (
                "a dry run checks node ports",
                has_node_port_cause(self) && expected.code != 409 || self.code == 422 && has_node_port_cause(expected),
            ),
            (
                "an apply may set a null or a server's timestamp",
                is_apply && (request_matches("Timestamp text") || request_matches(" null ")),
            ),
            ("lifecycle.stopSignal is enabled", request_matches("stopSignal")),
            (
                "a patch does not wrap a number that overflows",
                (is_strategic || is_apply) && request_matches("2147483648"),
            ),
            (
                "a wrong type in a custom resource is reported once",
                is_mistyped && codes == (422, 422) && has_no_other_cause,
            ),
        ];
        rules.into_iter().find(|(_, applies)| *applies).map(|(name, _)| name.to_owned())
    }

    pub fn difference(&self, expected: &NormalizedResponse, request: &Request) -> Option<Difference> {
        let found = |shape: String, values: String| Some(Difference { shape, values });
        if (self.code, &self.reason) != (expected.code, &expected.reason) {
            let shape =
                format!("{} {} where Kubernetes has {} {}", self.code, self.reason, expected.code, expected.reason);
            return found(shape, format!("{:?} {:?}", self.causes, expected.causes));
        }
        // Kubernetes reports metadata errors of custom resources twice.
        let deduplicated = |response: &NormalizedResponse| {
            let mut causes = response.causes.clone();
            causes.dedup_by(|one, other| one == other && one.starts_with("metadata."));
            causes
        };
        if deduplicated(self) != deduplicated(expected) {
            return found(format!("{:?} where Kubernetes has {:?}", self.causes, expected.causes), String::new());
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
        found(format!("different {}", paths.join(" ")), values.join(" "))
    }
}

/// Removes the values that differ between any two servers.
fn mask(object: &mut Value, request: &Request) {
    if request.method == "GET" {
        if UNSTABLE_TABLE_KINDS.iter().any(|kind| request.body["kind"] == *kind) {
            // Drop the cells, which show server-specific values for these kinds.
            let rows = object["rows"].as_array_mut().into_iter().flatten();
            rows.for_each(|row| drop(row["cells"].take()));
        }
        if ["Event", "Pod"].iter().any(|kind| request.body["kind"] == *kind)
            && request.path.contains("Selector")
            && !request.path.contains("metadata.name")
        {
            // Drop the items: each cluster's controllers create further pods and events, which the selector may match.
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
        Some(status) if request.method == "POST" => drop(status.remove("lastPhaseTransitionTime")),
        _ => object["status"] = Value::Null,
    }
    if object["kind"] == "CertificateSigningRequest"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        // These identify the requesting user.
        spec.retain(|key, _| !["username", "uid", "groups", "extra"].contains(&key.as_str()));
    }
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    annotations.into_iter().flat_map(|all| all.values_mut()).for_each(mask_read);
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
        ours.difference(&theirs, &request).is_some() && ours.known_difference(&theirs, &request).is_none()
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
