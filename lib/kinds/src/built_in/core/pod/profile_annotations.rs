//! The deprecated annotations that select AppArmor and seccomp profiles.
//!
//! As in Kubernetes, a new pod's AppArmor annotations are copied into its `appArmorProfile` fields. Seccomp annotations
//! have no effect, which a warning says, but they must be valid and agree with the fields.

use std::collections::HashSet;

use api::{
    json::{entries, get, items, items_mut, member, object_mut, str_field},
    meta,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Value, json};

use super::security::MAX_APPARMOR_NAME_LEN;

pub const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
/// Prefixes: the container's name follows.
pub const SECCOMP_CONTAINER_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub const APPARMOR_CONTAINER_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

const SECCOMP_FIELD: &str = "seccompProfile";
const APPARMOR_FIELD: &str = "appArmorProfile";
const SECURITY_CONTEXT: &str = "securityContext";
const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Sets the `appArmorProfile` of each container that has an annotation and no field, unless the pod's profile is the
/// same.
pub fn copy_apparmor_to_fields(pod: &mut Value) {
    if is_windows(&pod["spec"]) {
        return;
    }
    for list in CONTAINER_LISTS {
        let missing = |(index, container): (usize, &Value)| {
            let profile =
                apparmor_profile(meta::annotation(pod, &annotation_key(APPARMOR_CONTAINER_PREFIX, container))?)?;
            let is_set = security_context_field(container, APPARMOR_FIELD).is_some()
                || security_context_field(&pod["spec"], APPARMOR_FIELD) == Some(&profile);
            (!is_set).then_some((index, profile))
        };
        let missing: Vec<(usize, Value)> = items(&pod["spec"], list).iter().enumerate().filter_map(missing).collect();
        for (index, profile) in missing {
            let container = &mut items_mut(&mut pod["spec"], list)[index];
            object_mut(container, SECURITY_CONTEXT)[APPARMOR_FIELD] = profile;
        }
    }
}

/// Validates the annotations of a pod or a pod template.
pub fn validate(errors: &mut Errors, annotations_path: &Path<'_>, pod: &Value) {
    let spec = &pod["spec"];
    let containers = CONTAINER_LISTS.into_iter().flat_map(|list| items(spec, list));
    let container_names: HashSet<&str> = containers.map(|container| str_field(container, "name")).collect();
    for (key, value) in annotations(pod) {
        validate_seccomp(errors, annotations_path, key, value);
        let Some(container) = key.strip_prefix(APPARMOR_CONTAINER_PREFIX) else { continue };
        if !container_names.contains(container) {
            errors.invalid_str(&annotations_path.key(key), container, "container not found");
        }
        // Kubernetes accepts a malformed name after `localhost/` and leaves it to the kubelet to refuse the pod. Here
        // it is rejected at once.
        if !value.is_empty() && apparmor_profile(value).is_none() {
            let detail = "must be an AppArmor profile: runtime/default, unconfined or localhost/NAME";
            errors.invalid_str(&annotations_path.key(key), value, detail);
        }
    }
}

fn validate_seccomp(errors: &mut Errors, path: &Path<'_>, key: &str, value: &str) {
    if !errors.is_strict() || key != SECCOMP_POD_ANNOTATION && !key.starts_with(SECCOMP_CONTAINER_PREFIX) {
        return;
    }
    // Kubernetes reports these keys as fields, not as map keys.
    let field_path = path.child(key);
    if let Some(file) = value.strip_prefix("localhost/") {
        errors.invalid_each(&field_path, file, names::relative_path_without_backsteps(file));
    } else if seccomp_profile(value).is_none() {
        errors.invalid_str(
            &field_path,
            value,
            "must be a seccomp profile: runtime/default, unconfined or localhost/PATH",
        );
    }
}

/// Where an annotation and a field both select a profile, it must be the same one.
pub fn validate_fields_match(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    let spec = &pod["spec"];
    // `annotated` is `None` without an annotation, and `Some(None)` for an invalid one.
    let mut compare = |owner: &Path<'_>, name: &str, annotated: Option<Option<Value>>, field: Option<&Value>| {
        let (Some(annotated), Some(field)) = (annotated, field) else { return };
        let compared_keys: &[&str] = match str_field(field, "type") {
            _ if name == SECCOMP_FIELD && !errors.is_strict() => return,
            "Localhost" => &["type", "localhostProfile"],
            "RuntimeDefault" | "Unconfined" => &["type"],
            _ => return,
        };
        let annotated = annotated.unwrap_or_default();
        if let Some(profile_key) =
            compared_keys.iter().copied().find(|profile_key| annotated[*profile_key] != field[*profile_key])
        {
            errors.forbidden(
                &owner.child(SECURITY_CONTEXT).child(name).child(profile_key),
                "must match the profile in the annotation",
            );
        }
    };
    compare(
        path,
        SECCOMP_FIELD,
        meta::annotation(pod, SECCOMP_POD_ANNOTATION).map(seccomp_profile),
        security_context_field(spec, SECCOMP_FIELD),
    );
    for list in CONTAINER_LISTS {
        let list_path = path.child(list);
        for (index, container) in items(spec, list).iter().enumerate() {
            let field_path = list_path.index(index);
            let seccomp =
                meta::annotation(pod, &annotation_key(SECCOMP_CONTAINER_PREFIX, container)).map(seccomp_profile);
            compare(&field_path, SECCOMP_FIELD, seccomp, security_context_field(container, SECCOMP_FIELD));
            if !is_windows(spec) {
                let apparmor =
                    meta::annotation(pod, &annotation_key(APPARMOR_CONTAINER_PREFIX, container)).map(apparmor_profile);
                compare(
                    &field_path,
                    APPARMOR_FIELD,
                    apparmor,
                    security_context_field(container, APPARMOR_FIELD).or(security_context_field(spec, APPARMOR_FIELD)),
                );
            }
        }
    }
}

/// The value of the profile field that corresponds to an annotation.
fn profile(annotation: &str) -> Option<Value> {
    Some(match annotation {
        "runtime/default" => json!({"type": "RuntimeDefault"}),
        "unconfined" => json!({"type": "Unconfined"}),
        other => {
            let name = other.strip_prefix("localhost/")?;
            json!({"type": "Localhost", "localhostProfile": name})
        }
    })
}

fn seccomp_profile(annotation: &str) -> Option<Value> {
    profile(if annotation == "docker/default" { "runtime/default" } else { annotation })
}

fn apparmor_profile(annotation: &str) -> Option<Value> {
    let is_valid = |name: &str| !name.is_empty() && name.trim() == name && name.len() <= MAX_APPARMOR_NAME_LEN;
    profile(annotation).filter(|profile| profile["localhostProfile"].as_str().is_none_or(is_valid))
}

pub fn annotations(pod: &Value) -> impl Iterator<Item = (&str, &str)> {
    entries(member(pod, "metadata"), "annotations")
}

fn annotation_key(prefix: &str, container: &Value) -> String {
    [prefix, str_field(container, "name")].concat()
}

/// A field of the security context of a container or a pod spec.
fn security_context_field<'v>(owner: &'v Value, name: &str) -> Option<&'v Value> {
    get(member(owner, SECURITY_CONTEXT), name)
}

fn is_windows(spec: &Value) -> bool {
    spec["os"]["name"] == "windows"
}
