//! Validates the `securityContext` of pods and containers.

use std::collections::HashSet;

use api::{
    json::{is_true, items, member, str_field},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

use super::windows;

const MAX_SYSCTL_LEN: usize = 253;
/// `PATH_MAX` without the terminating NUL.
pub const MAX_APPARMOR_NAME_LEN: usize = 4095;
/// Prefixes of the sysctls in network and IPC namespaces.
const NET_SYSCTLS: &[&str] = &["net."];
const IPC_SYSCTLS: &[&str] = &["kernel.sem", "kernel.shm", "kernel.msg", "fs.mqueue."];

pub fn pod(errors: &mut Errors, field_path: &Path<'_>, spec: &Value) {
    let context = member(spec, "securityContext");
    validate_sysctls(errors, &field_path.child("sysctls"), context, spec);
    validate_profiles(errors, field_path, context);
    windows::validate_options(errors, field_path, context);
}

/// `context` is that of a container of `spec`.
pub fn container(errors: &mut Errors, field_path: &Path<'_>, context: &Value, spec: &Value) {
    if str_field(context, "procMount") == "Unmasked" && spec["hostUsers"] != false {
        errors.invalid_str(&field_path.child("procMount"), "Unmasked", "`hostUsers` must be false to use `Unmasked`");
    }
    if context["allowPrivilegeEscalation"] == false {
        let detail = "cannot set `allowPrivilegeEscalation` to false and";
        if is_true(context, "privileged") {
            errors.invalid(field_path, &false.into(), &format!("{detail} `privileged` to true"));
        }
        let added = context.get("capabilities").map(|capabilities| items(capabilities, "add")).unwrap_or_default();
        for _ in added.iter().filter(|name| **name == "CAP_SYS_ADMIN") {
            errors.invalid(field_path, &false.into(), &format!("{detail} `capabilities.add` CAP_SYS_ADMIN"));
        }
    }
    validate_profiles(errors, field_path, context);
    windows::validate_options(errors, field_path, context);
}

/// Linux-only fields of the pod spec, its security context and its containers'.
const LINUX_POD_FIELDS: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
const LINUX_CONTEXT_FIELDS: [&str; 11] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
const LINUX_CONTAINER_FIELDS: [&str; 10] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];
const WINDOWS_CONTEXT_FIELDS: [&str; 1] = ["windowsOptions"];

/// Rejects fields that do not apply to `spec.os`.
pub fn validate_os_fields(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (pod_fields, context_fields, container_fields): (&[&str], &[&str], &[&str]) = match spec["os"]["name"].as_str()
    {
        Some("windows") => (&LINUX_POD_FIELDS, &LINUX_CONTEXT_FIELDS, &LINUX_CONTAINER_FIELDS),
        Some("linux") => (&[], &WINDOWS_CONTEXT_FIELDS, &WINDOWS_CONTEXT_FIELDS),
        _ => return,
    };
    const CONTEXT: &str = "securityContext";
    let mut forbid_fields = |field_path: &Path<'_>, value: &Value, fields: &[&str]| {
        for field in fields.iter().filter(|field| value.get(**field).is_some()) {
            errors.forbidden(&field_path.child(field), "cannot be set for a pod with this `os`");
            errors.nested_errors(&field_path.child(field), NestedErrors::Report);
        }
    };
    forbid_fields(&path.child(CONTEXT), &spec[CONTEXT], context_fields);
    forbid_fields(path, spec, pod_fields);
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        let list = path.child(key);
        for (index, container) in items(spec, key).iter().enumerate() {
            forbid_fields(&list.index(index).child(CONTEXT), &container[CONTEXT], container_fields);
        }
    }
}

/// Rejects `hostNetwork`, `hostPID` and `hostIPC` in a pod with its own user namespace.
pub fn validate_host_users(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    if spec["hostUsers"] != false {
        return;
    }
    // The field names are Kubernetes', including the capitalization.
    for (key, field) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if is_true(spec, key) {
            errors.forbidden(&path.child(field), "when `hostUsers` is false");
        }
    }
}

fn validate_sysctls(errors: &mut Errors, list: &Path<'_>, context: &Value, spec: &Value) {
    let mut seen = HashSet::new();
    for (index, sysctl) in items(context, "sysctls").iter().enumerate() {
        let field_path = list.index(index);
        let field_path = field_path.child("name");
        let name = str_field(sysctl, "name");
        if name.is_empty() {
            errors.required(&field_path, "");
        } else if name.len() > MAX_SYSCTL_LEN || !name.split(['.', '/']).all(is_segment) {
            let detail = "must be at most 253 characters of lower-case letters, digits, '-' and '_', in parts joined by '.' or \
                          '/', each with a letter or digit at both ends";
            errors.invalid_str(&field_path, name, detail);
        } else if seen.contains(name) {
            errors.duplicate(&field_path, &name.into());
        }
        seen.insert(name);
        let has_prefix = |list: &[&str]| list.iter().any(|prefix| names::dotted_sysctl(name).starts_with(prefix));
        if is_true(spec, "hostNetwork") && has_prefix(NET_SYSCTLS) {
            errors.invalid_str(&field_path, name, "may not be specified when 'hostNetwork' is true");
        } else if is_true(spec, "hostIPC") && has_prefix(IPC_SYSCTLS) {
            errors.invalid_str(&field_path, name, "may not be specified when 'hostIPC' is true");
        }
    }
}

/// Returns whether this is a valid part of a sysctl name.
fn is_segment(text: &str) -> bool {
    let is_alphanumeric = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let bytes = text.as_bytes();
    let all_valid = bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_'));
    all_valid && is_alphanumeric(bytes.first()) && is_alphanumeric(bytes.last())
}

fn validate_profiles(errors: &mut Errors, field_path: &Path<'_>, context: &Value) {
    const TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];
    for (key, name) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let Some(profile) = context.get(key) else { continue };
        let field_path = field_path.child(key);
        let kind = str_field(profile, "type");
        let field_path = field_path.child("localhostProfile");
        let required_detail = format!("must be set when {name} type is Localhost");
        match (kind, profile.get("localhostProfile").and_then(Value::as_str)) {
            ("Localhost", None) => errors.required(&field_path, &required_detail),
            ("Localhost", Some(path)) if key == "seccompProfile" => {
                errors.invalid_each(&field_path, path, names::relative_path_without_backsteps(path));
            }
            ("Localhost", Some("")) => errors.required(&field_path, &required_detail),
            ("Localhost", Some(path)) => {
                if path.trim() != path {
                    errors.invalid_str(&field_path, path, "must not be padded with whitespace");
                }
                if path.len() > MAX_APPARMOR_NAME_LEN {
                    errors.too_long(&field_path, MAX_APPARMOR_NAME_LEN);
                }
            }
            (_, Some(path)) if key == "seccompProfile" || TYPES.contains(&kind) => {
                errors.invalid_str(&field_path, path, &format!("can only be set when {name} type is Localhost"));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::built_in::core::pod::kind;

    fn errors_of(spec: Value) -> Vec<String> {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        let spec = &mut object["spec"];
        if spec.get("containers").is_none() {
            spec["containers"] = json!([{}]);
        }
        spec["containers"][0]["name"] = "c".into();
        spec["containers"][0]["image"] = "i".into();
        kind().default(&mut object);
        kind().validate(&object).iter().map(|cause| format!("{:?} {}", cause.reason, cause.field)).collect()
    }

    fn in_pod(context: Value) -> Value {
        json!({"securityContext": context})
    }

    fn in_container(context: Value) -> Value {
        json!({"containers": [{"securityContext": context}]})
    }

    #[test]
    fn errors_match_kubernetes() {
        let sysctl = |name: &str| in_pod(json!({"sysctls": [{"name": name, "value": "1"}]}));
        let windows = |is_host: bool| json!({"windowsOptions": {"hostProcess": is_host}});
        let long = "a".repeat(254);
        let host = |key: &str, name: &str| json!({key: true, "securityContext": {"sysctls": [{"name": name}]}});
        let table: Vec<(Value, &[&str])> = vec![
            (in_pod(json!({"runAsUser": 2147483647, "fsGroup": 0, "supplementalGroups": [1]})), &[]),
            (in_pod(json!({"runAsUser": 2147483648_i64})), &["FieldValueInvalid spec.securityContext.runAsUser"]),
            (in_pod(json!({"runAsGroup": -1})), &["FieldValueInvalid spec.securityContext.runAsGroup"]),
            (in_pod(json!({"fsGroup": 4294967295_i64})), &["FieldValueInvalid spec.securityContext.fsGroup"]),
            (
                in_pod(json!({"supplementalGroups": [1, 4294967296_i64]})),
                &["FieldValueInvalid spec.securityContext.supplementalGroups[1]"],
            ),
            (
                in_container(json!({"runAsUser": 4294967295_i64})),
                &["FieldValueInvalid spec.containers[0].securityContext.runAsUser"],
            ),
            (sysctl("kernel.shm_rmid_forced"), &[]),
            (sysctl("net/ipv4/conf.x/y"), &[]),
            (sysctl(""), &["FieldValueRequired spec.securityContext.sysctls[0].name"]),
            (sysctl("net..ipv4"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (sysctl("net/../vm/x"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (sysctl("Kernel.x"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (sysctl(&long), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (
                in_pod(json!({"sysctls": [{"name": "a.b"}, {"name": "a.b"}]})),
                &["FieldValueDuplicate spec.securityContext.sysctls[1].name"],
            ),
            (host("hostNetwork", "net.ipv4.x"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (host("hostNetwork", "net/ipv4/x"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (host("hostIPC", "kernel.msgmax"), &["FieldValueInvalid spec.securityContext.sysctls[0].name"]),
            (host("hostIPC", "net.ipv4.x"), &[]),
            (
                in_pod(json!({"supplementalGroupsPolicy": "None"})),
                &["FieldValueNotSupported spec.securityContext.supplementalGroupsPolicy"],
            ),
            (
                in_pod(json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "../x"}})),
                &["FieldValueInvalid spec.securityContext.seccompProfile.localhostProfile"],
            ),
            (
                in_pod(json!({"seccompProfile": {"type": "Localhost"}})),
                &["FieldValueRequired spec.securityContext.seccompProfile.localhostProfile"],
            ),
            (
                in_container(json!({"seccompProfile": {}, "appArmorProfile": {"type": "x"}})),
                &[
                    "FieldValueRequired spec.containers[0].securityContext.seccompProfile.type",
                    "FieldValueNotSupported spec.containers[0].securityContext.appArmorProfile.type",
                ],
            ),
            (
                in_container(json!({"allowPrivilegeEscalation": false, "privileged": true})),
                &["FieldValueInvalid spec.containers[0].securityContext"],
            ),
            (
                in_container(json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}})),
                &["FieldValueInvalid spec.containers[0].securityContext"],
            ),
            (
                in_container(json!({"procMount": "Unmasked"})),
                &["FieldValueInvalid spec.containers[0].securityContext.procMount"],
            ),
            (
                json!({"hostUsers": false, "hostNetwork": true, "hostPID": true}),
                &["FieldValueForbidden spec.hostNetwork", "FieldValueForbidden spec.HostPID"],
            ),
            (in_pod(windows(true)), &["FieldValueInvalid spec.hostNetwork"]),
            (json!({"hostNetwork": true, "securityContext": windows(true)}), &[]),
            (
                json!({"hostNetwork": true, "securityContext": windows(false),
                    "containers": [{"securityContext": windows(true)}]}),
                &["FieldValueInvalid spec.containers[0].securityContext.windowsOptions.hostProcess"],
            ),
            (
                json!({"hostNetwork": true, "initContainers": [{"name": "i", "image": "i"}],
                    "containers": [{"securityContext": windows(true)}]}),
                &["FieldValueInvalid spec"],
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(errors_of(spec.clone()), expected, "{spec}");
        }
    }
}
