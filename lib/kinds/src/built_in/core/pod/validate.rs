//! Validates a PodSpec.

use std::collections::HashSet;

use api::{
    json::{get, is_true, items, str_field},
    meta,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::{Value, json};

use super::{affinity, annotations, containers, dns, profile_annotations, security, volumes, windows};
use crate::object_meta;

/// The path at which Kubernetes reports an error that concerns no particular field.
pub const NO_FIELD: Path<'static> = Path::root("[]");

/// Validates a pod's spec, including the rules that do not apply to templates.
pub fn pod(errors: &mut Errors, pod: &Value) {
    let (path, pod_spec) = (Path::root("spec"), &pod["spec"]);
    spec(errors, &path, pod_spec, Some(pod));
    validate_token_projections(errors, &path.child("volumes"), pod_spec);
    for key in ["containers", "initContainers"] {
        for (index, container) in items(pod_spec, key).iter().enumerate() {
            containers::validate_image(errors, &path.child(key).index(index), container);
        }
    }
}

/// Checks the spec of `pod`, or of a template.
fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value, pod: Option<&Value>) {
    let volumes = volumes::validate(errors, path, spec, pod.map_or("", meta::name));
    containers::validate(errors, path, spec, volumes);
    dns::validate(errors, path, spec);
    security::pod(errors, &path.child("securityContext"), spec);
    security::validate_host_users(errors, path, spec);
    windows::validate_host_process(errors, path, spec);
    security::validate_os_fields(errors, path, spec);
    affinity::validate(errors, path, spec);
    if is_true(spec, "hostPID") && is_true(spec, "shareProcessNamespace") {
        errors.invalid(&path.child("shareProcessNamespace"), &true.into(), "may not be set together with hostPID");
    }
    validate_hostname_override(errors, path, spec);
    if !items(spec, "resourceClaims").is_empty() && pod.is_some_and(annotations::is_mirror) {
        errors.forbidden(&NO_FIELD, "a static pod cannot have resource claims");
    } else {
        validate_resource_claims(errors, &path.child("resourceClaims"), spec);
    }
    if let Some(overhead) = get(spec, "overhead") {
        let (field_path, limits) = (path.child("overhead"), json!({ "limits": overhead }));
        containers::validate_resources(
            errors,
            &field_path,
            &limits,
            &HashSet::new(),
            containers::check_container_resource,
        );
    }
    errors.no_zero_bytes(path, spec);
}

/// Projected tokens require a service account.
fn validate_token_projections(errors: &mut Errors, list_path: &Path<'_>, spec: &Value) {
    if !str_field(spec, "serviceAccountName").is_empty() {
        return;
    }
    for (index, volume) in items(spec, "volumes").iter().enumerate() {
        let sources = items(&volume["projected"], "sources");
        let (field_path, key) = (list_path.index(index), "serviceAccountToken");
        let field_path = field_path.child("projected.sources");
        for (index, _) in sources.iter().enumerate().filter(|(_, source)| source.get(key).is_some()) {
            errors.forbidden(&field_path.index(index).child(key), "the pod has no `serviceAccountName`");
        }
    }
}

/// Validates `hostnameOverride`.
fn validate_hostname_override(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let Some(name) = get(spec, "hostnameOverride").and_then(Value::as_str) else { return };
    let field_path = path.child("hostnameOverride");
    for key in ["hostNetwork", "setHostnameAsFQDN"].into_iter().filter(|key| is_true(spec, key)) {
        errors.forbidden(&field_path, &format!("may not be set together with {key}"));
    }
    errors.invalid_each(&field_path, name, names::dns1123_subdomain(name));
    if name.len() > HOSTNAME_LIMIT {
        errors.too_long(&field_path, HOSTNAME_LIMIT);
    }
}

/// The kernel's `HOST_NAME_MAX`.
const HOSTNAME_LIMIT: usize = 64;

fn validate_resource_claims(errors: &mut Errors, list_path: &Path<'_>, spec: &Value) {
    let mut seen = HashSet::new();
    for (index, claim) in items(spec, "resourceClaims").iter().enumerate() {
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let field_path = list_path.index(index);
        match str_field(claim, "name") {
            "" => errors.required(&field_path.child("name"), ""),
            _ if !errors.is_strict() => {}
            name if !seen.insert(name) => errors.duplicate(&field_path.child("name"), &name.into()),
            name => errors.invalid_each(&field_path.child("name"), name, names::dns1123_label(name)),
        }
        for (key, name) in sources.into_iter().filter_map(|key| Some((key, claim[key].as_str()?))) {
            errors.invalid_each(&field_path.child(key), name, names::dns1123_subdomain(name));
        }
        if sources.iter().filter(|source| claim.get(**source).is_some()).count() != 1 {
            errors.invalid(
                &field_path,
                claim,
                "must specify exactly one of `resourceClaimName` and `resourceClaimTemplateName`",
            );
        }
    }
}

/// Validates a pod template's metadata and spec.
pub fn template(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    let meta = template.get("metadata").unwrap_or(&Value::Null);
    // Kubernetes omits `metadata` from these paths.
    object_meta::labels(errors, &path.child("labels"), meta);
    object_meta::annotations(errors, &path.child("annotations"), meta);
    let (field_path, pod) = (path.child("spec"), template.get("spec").unwrap_or(&Value::Null));
    if !items(pod, "ephemeralContainers").is_empty() {
        let list_path = field_path.child("ephemeralContainers");
        errors.forbidden(&list_path, "ephemeral containers not allowed in pod template");
        errors.nested_errors(&list_path, NestedErrors::Report);
    }
    annotations::validate(errors, &path.child("annotations"), template);
    profile_annotations::validate_fields_match(errors, &field_path, template);
    spec(errors, &field_path, pod, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::core::pod::kind;

    fn errors_of(spec: Value) -> Vec<String> {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        kind().default(&mut object);
        kind().validate(&object).iter().map(ToString::to_string).collect()
    }

    /// A pod of one container with these further fields.
    fn with_container(container: Value) -> Value {
        let mut full = json!({"name": "c", "image": "i"});
        for (key, value) in container.as_object().expect("fields") {
            full[key] = value.clone();
        }
        json!({"containers": [full], "volumes": [{"name": "v"}]})
    }

    #[test]
    fn accepts_valid_pod() {
        let container = json!({"ports": [{"containerPort": 80, "name": "http"}], "env": [{"name": "A", "value": "b"},
            {"name": "B", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['x']"}}}],
            "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1", "x.io/gpu": "1"}},
            "livenessProbe": {"httpGet": {"port": "http"}}});
        assert_eq!(errors_of(with_container(container)), Vec::<String>::new());
    }

    #[test]
    fn reports_invalid_fields() {
        let table = [
            (json!({}), "spec.containers: Required value"),
            (json!({"containers": [{"name": "c"}]}), "spec.containers[0].image: Required value"),
            (
                json!({"containers": [{"name": "c", "image": "i"}, {"name": "c", "image": "i"}]}),
                "spec.containers[1].name: Duplicate value: \"c\"",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Maybe"}),
                "spec.restartPolicy: Unsupported value: \"Maybe\": supported values: \"Always\", \"Never\", \"OnFailure\"",
            ),
            (
                with_container(json!({"ports": [{"containerPort": 70000}]})),
                "spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535",
            ),
            (
                with_container(json!({"volumeMounts": [{"name": "x", "mountPath": "/v"}]})),
                "spec.containers[0].volumeMounts[0].name: Not found: \"x\"",
            ),
            (
                with_container(json!({"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}})),
                "spec.containers[0].resources.requests: Invalid value: \"2\": must not exceed the cpu limit of 1",
            ),
            (
                with_container(json!({"resources": {"requests": {"memory": "-1"}}})),
                "spec.containers[0].resources.requests[memory]: Invalid value: \"-1\": must be greater than or equal to 0",
            ),
            (
                with_container(json!({"livenessProbe": {"periodSeconds": 1}})),
                "spec.containers[0].livenessProbe: Required value: must specify a handler type",
            ),
            (
                with_container(json!({"livenessProbe": {"exec": {"command": ["a"]}, "tcpSocket": {"port": 1}}})),
                "spec.containers[0].livenessProbe.tcpSocket: Forbidden: may not specify more than 1 handler type",
            ),
            (
                with_container(json!({"livenessProbe": {"exec": {"command": ["a"]}, "successThreshold": 2}})),
                "spec.containers[0].livenessProbe.successThreshold: Invalid value: 2: must be 1",
            ),
            (
                with_container(json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s"}}}]})),
                "spec.containers[0].env[0].valueFrom.secretKeyRef.key: Required value",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "secret": {}}]}),
                "spec.volumes[0].secret.secretName: Required value",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}],
                    "volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/a"}}]}),
                "spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type",
            ),
            (
                with_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v", "subPath": "a/../b"}]})),
                "spec.containers[0].volumeMounts.subPath: Invalid value: \"a/../b\": must not contain '..'",
            ),
            (
                with_container(
                    json!({"volumeMounts": [{"name": "v", "mountPath": "/v", "mountPropagation": "Bidirectional"}]}),
                ),
                "spec.containers[0].volumeMounts.mountPropagation: Forbidden: only privileged containers may propagate mounts to \
                 the host",
            ),
            (
                with_container(
                    json!({"env": [{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.gpu"}}}]}),
                ),
                "spec.containers[0].env[0].valueFrom.resourceFieldRef.resource: Unsupported value: \"limits.gpu\": supported \
                 values: \"limits.cpu\", \"limits.ephemeral-storage\", \"limits.memory\", \"requests.cpu\", \
                 \"requests.ephemeral-storage\", \"requests.memory\"",
            ),
            (
                with_container(
                    json!({"env": [{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "3"}}}]}),
                ),
                "spec.containers[0].env[0].valueFrom.resourceFieldRef.divisor: Invalid value: \"3\": only divisors 1m, 1 are \
                 supported with limits.cpu",
            ),
            (
                json!({"hostNetwork": true, "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 1, "hostPort": 2}]}]}),
                "spec.containers[0].ports[0].hostPort: Invalid value: 2: must match `containerPort` when `hostNetwork` is true",
            ),
            (
                with_container(json!({"command": ["a\u{0}b"]})),
                "spec.containers[0].command[0]: Invalid value: \"a\\u0000b\": must not contain a zero byte",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}],
                    "volumes": [{"name": "v", "configMap": {"name": "c", "items": [{"key": "k", "path": "..data"}]}}]}),
                "spec.volumes[0].configMap.items[0].path: Invalid value: \"..data\": must not start with '..'",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}],
                    "volumes": [{"name": "v", "hostPath": {"path": "/a/../b"}}]}),
                "spec.volumes[0].hostPath.path: Invalid value: \"/a/../b\": must not contain '..'",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}], "tolerations": [{"operator": "Is", "key": "k"}]}),
                "spec.tolerations[0].operator: Unsupported value: \"Is\": supported values: \"Equal\", \"Exists\"",
            ),
            (
                json!({"containers": [{"name": "c", "image": "i"}],
                    "initContainers": [{"name": "i", "image": "i", "readinessProbe": {"exec": {"command": ["a"]}}}]}),
                "spec.initContainers[0].readinessProbe: Forbidden: may not be set for init containers without restartPolicy=Always",
            ),
        ];
        for (input, expected) in table {
            assert_eq!(errors_of(input.clone()), [expected], "{input}");
        }
    }
}
