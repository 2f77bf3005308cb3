//! Validates a pod's containers.

use std::collections::{BTreeSet, HashMap, HashSet};

use api::{
    json::{get, int, is_true, items, member, non_empty_str, str_field},
    meta::quantity::Quantity,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::{Map, Value, json};

use super::{env, pod_resources, probes, security, volumes::Volumes};
use crate::built_in::core::resource_names::{
    POD_RESOURCES, amount, amounts, check_amount, check_name, is_container_resource, is_extended, is_pod_resource,
};

const MAX_RESTART_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerRole {
    Main,
    /// Runs to completion before the main containers start.
    Init,
    /// An init container that keeps running.
    Sidecar,
    Ephemeral,
}

/// Validation state shared by a pod's containers.
struct PodValidationState<'v> {
    names: BTreeSet<&'v str>,
    /// The host ports in use, as `protocol/hostIP/port`.
    host_ports: HashSet<String>,
    volumes: Volumes<'v>,
    /// The names of the pod's resource claims.
    claims: HashSet<&'v str>,
}

/// `volumes` are the valid ones. Like Kubernetes, a mount of any other is reported as not found.
pub fn validate<'v>(errors: &mut Errors, path: &Path<'_>, spec: &'v Value, volumes: Volumes<'v>) {
    let all_volumes = items(spec, "volumes").iter().map(|volume| (str_field(volume, "name"), volume)).collect();
    let mut shared = PodValidationState {
        names: BTreeSet::new(),
        host_ports: HashSet::new(),
        volumes,
        claims: items(spec, "resourceClaims").iter().map(|claim| str_field(claim, "name")).collect(),
    };
    validate_pod_level_resources(errors, &path.child("resources"), spec, &shared.claims);
    let host_network = is_true(spec, "hostNetwork");
    // `regular` holds the names that an ephemeral container may target, so it is filled only if the pod has one.
    let has_ephemeral = get(spec, "ephemeralContainers").is_some();
    let regular =
        ["containers", "initContainers"].into_iter().filter(|_| has_ephemeral).flat_map(|key| items(spec, key));
    let regular: HashSet<&str> = regular.map(|container| str_field(container, "name")).collect();
    for key in ["containers", "initContainers", "ephemeralContainers"] {
        let list = path.child(key);
        for (index, container) in items(spec, key).iter().enumerate() {
            let field_path = list.index(index);
            let role = match (key, str_field(container, "restartPolicy")) {
                ("containers", _) => ContainerRole::Main,
                ("ephemeralContainers", _) => ContainerRole::Ephemeral,
                (_, "Always") => ContainerRole::Sidecar,
                _ => ContainerRole::Init,
            };
            let name = str_field(container, "name");
            if shared.names.contains(name) {
                errors.duplicate(&field_path.child("name"), &name.into());
            } else if !name.is_empty() || key != "initContainers" {
                shared.names.insert(name);
            }
            let ports_path = field_path.child("ports");
            validate_port_names(errors, &ports_path, container);
            match role {
                ContainerRole::Main => {
                    validate_host_ports(errors, &ports_path, container, host_network, &mut shared.host_ports)
                }
                // Kubernetes checks each init container by itself, and reports it as the first.
                ContainerRole::Init | ContainerRole::Sidecar => {
                    validate_host_ports(errors, &list.index(0).child("ports"), container, false, &mut HashSet::new())
                }
                ContainerRole::Ephemeral => errors.nested_errors(&ports_path, NestedErrors::Report),
            }
            env::validate(errors, &field_path, container, &all_volumes);
            validate_mounts(errors, &field_path, container, &shared.volumes);
            validate_devices(errors, &field_path.child("volumeDevices"), container, &shared.volumes, spec);
            validate_resources(
                errors,
                &field_path.child("resources"),
                &container["resources"],
                &shared.claims,
                check_container_resource,
            );
            validate_resize_policy(errors, &field_path.child("resizePolicy"), container, role, spec);
            if role == ContainerRole::Ephemeral {
                validate_ephemeral(errors, &field_path, container, &regular);
            } else {
                probes::validate(errors, &field_path, container, role, spec);
                validate_restart_rules(errors, &field_path, container, role);
            }
            security::container(
                errors,
                &field_path.child("securityContext"),
                member(container, "securityContext"),
                spec,
            );
        }
    }
}

/// Rejects the fields that ephemeral containers may not have.
fn validate_ephemeral(errors: &mut Errors, field_path: &Path<'_>, container: &Value, regular_names: &HashSet<&str>) {
    const FORBIDDEN_FIELDS: [&str; 9] = [
        "ports",
        "resources",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle",
        "resizePolicy",
        "restartPolicy",
        "restartPolicyRules",
    ];
    let is_set = |key: &str| match get(container, key) {
        None => false,
        Some(Value::Array(list)) => !list.is_empty(),
        Some(value) => key != "resources" || *value != json!({}),
    };
    for key in FORBIDDEN_FIELDS.iter().filter(|key| is_set(key)) {
        errors.forbidden(&field_path.child(key), "cannot be set for an Ephemeral Container");
    }
    validate_image(errors, field_path, container);
    if let Some(target) = non_empty_str(container, "targetContainerName").filter(|name| !regular_names.contains(name)) {
        errors.not_found(&field_path.child("targetContainerName"), target);
    }
    for (index, mount) in items(container, "volumeMounts").iter().enumerate() {
        for key in ["subPath", "subPathExpr"].into_iter().filter(|key| non_empty_str(mount, key).is_some()) {
            errors.forbidden(
                &field_path.child("volumeMounts").index(index).child(key),
                "cannot be set for an Ephemeral Container",
            );
        }
    }
}

/// Applies to pods only: in a template, a blank image is a placeholder that an admission webhook may replace.
pub fn validate_image(errors: &mut Errors, field_path: &Path<'_>, container: &Value) {
    let image = str_field(container, "image");
    if image.trim() != image {
        errors.invalid_str(&field_path.child("image"), image, "must not begin or end with white space");
    }
}

fn validate_port_names(errors: &mut Errors, list_path: &Path<'_>, container: &Value) {
    let mut seen = BTreeSet::new();
    for (index, port) in items(container, "ports").iter().enumerate() {
        if let Some(name) = non_empty_str(port, "name")
            && !seen.insert(name)
            && names::port_name(name).is_empty()
        {
            errors.duplicate(&list_path.index(index).child("name"), &name.into());
        }
    }
}

fn validate_host_ports(
    errors: &mut Errors,
    list_path: &Path<'_>,
    container: &Value,
    host_network: bool,
    seen: &mut HashSet<String>,
) {
    for (index, port) in items(container, "ports").iter().enumerate() {
        let field_path = list_path.index(index);
        let host_port = int(port, "hostPort").unwrap_or_default();
        if host_port == 0 {
            continue;
        }
        if host_network && host_port != int(port, "containerPort").unwrap_or_default() {
            let detail = "must match `containerPort` when `hostNetwork` is true";
            errors.invalid(&field_path.child("hostPort"), &host_port.into(), detail);
        }
        let host_port_key = format!("{}/{}/{host_port}", str_field(port, "protocol"), str_field(port, "hostIP"));
        if !seen.insert(host_port_key.clone()) {
            errors.duplicate(&field_path.child("hostPort"), &host_port_key.into());
        }
    }
}

/// Collects one field of every item in a list.
fn field_values<'v>(container: &'v Value, list: &str, key: &str) -> HashSet<&'v str> {
    items(container, list).iter().map(|item| str_field(item, key)).collect()
}

fn validate_mounts(errors: &mut Errors, field_path: &Path<'_>, container: &Value, volumes: &Volumes<'_>) {
    let list = field_path.child("volumeMounts");
    let [device_names, device_paths] = ["name", "devicePath"].map(|key| field_values(container, "volumeDevices", key));
    let mut paths = BTreeSet::new();
    for (index, mount) in items(container, "volumeMounts").iter().enumerate() {
        let field_path = list.index(index);
        let (name, path) = (str_field(mount, "name"), str_field(mount, "mountPath"));
        if !volumes.contains_key(name) || name.is_empty() {
            errors.not_found(&field_path.child("name"), name);
        }
        if !paths.insert(path) {
            errors.invalid_str(&field_path.child("mountPath"), path, "must be unique");
        }
        if device_names.contains(name) {
            errors.invalid_str(&field_path.child("name"), name, "must not already exist in volumeDevices");
        }
        if device_paths.contains(path) {
            errors.invalid_str(
                &field_path.child("mountPath"),
                path,
                "must not already exist as a path in volumeDevices",
            );
        }
        // For most of the errors below, Kubernetes omits the item's index from the path, as in `volumeMounts.subPath`.
        if let Some(path) = non_empty_str(mount, "subPath") {
            errors.invalid_each(&list.child("subPath"), path, names::relative_path_without_backsteps(path));
        }
        if let Some(path) = non_empty_str(mount, "subPathExpr") {
            if non_empty_str(mount, "subPath").is_some() {
                errors.invalid_str(
                    &field_path.child("subPathExpr"),
                    path,
                    "subPathExpr and subPath are mutually exclusive",
                );
            }
            errors.invalid_each(&list.child("subPathExpr"), path, names::relative_path_without_backsteps(path));
        }
        validate_propagation(errors, &list, mount, container);
    }
}

/// Validates raw block `volumeDevices`.
fn validate_devices(errors: &mut Errors, list_path: &Path<'_>, container: &Value, volumes: &Volumes<'_>, spec: &Value) {
    let devices = items(container, "volumeDevices");
    if devices.is_empty() {
        return;
    }
    if errors.is_strict() && spec["hostUsers"] == false {
        errors.forbidden(list_path, "when `hostUsers` is false");
        errors.nested_errors(list_path, NestedErrors::Report);
    }
    let [mount_names, mount_paths] = ["name", "mountPath"].map(|key| field_values(container, "volumeMounts", key));
    let (mut names, mut paths) = (HashSet::new(), HashSet::new());
    for (index, device) in devices.iter().enumerate() {
        let field_path = list_path.index(index);
        let (name, path) = (str_field(device, "name"), str_field(device, "devicePath"));
        let (name_field, path_field) = (field_path.child("name"), field_path.child("devicePath"));
        if !names.insert(name) && !name.is_empty() {
            errors.invalid_str(&name_field, name, "must be unique");
        }
        match volumes.get(name) {
            None => errors.not_found(&name_field, name),
            Some(volume) if ["persistentVolumeClaim", "ephemeral"].iter().all(|kind| volume.get(kind).is_none()) => {
                errors.invalid_str(&name_field, name, "must be a `persistentVolumeClaim` or `ephemeral`");
            }
            Some(_) => {}
        }
        errors.invalid_each(&path_field, path, names::no_backsteps(path));
        if !paths.insert(path) {
            errors.invalid_str(&path_field, path, "must be unique");
        }
        if mount_names.contains(name) {
            errors.invalid_str(&name_field, name, "must not already exist in volumeMounts");
        }
        if mount_paths.contains(path) {
            errors.invalid_str(&path_field, path, "must not already exist as a path in volumeMounts");
        }
    }
}

fn validate_propagation(errors: &mut Errors, list_path: &Path<'_>, mount: &Value, container: &Value) {
    let field_path = list_path.child("mountPropagation");
    let propagation = mount.get("mountPropagation").and_then(Value::as_str);
    errors.one_of(&field_path, propagation, &["None", "HostToContainer", "Bidirectional"]);
    let security = member(container, "securityContext");
    if propagation == Some("Bidirectional") && !is_true(security, "privileged") {
        errors.forbidden(&field_path, "only privileged containers may propagate mounts to the host");
    }
    let field_path = list_path.child("recursiveReadOnly");
    match mount.get("recursiveReadOnly").and_then(Value::as_str) {
        None | Some("Disabled") => {}
        Some("Enabled" | "IfPossible") => {
            if !is_true(mount, "readOnly") {
                errors.forbidden(&field_path, "may only be specified when readOnly is true");
            }
            if propagation.is_some_and(|propagation| propagation != "None") {
                errors.forbidden(&field_path, "may only be specified when mountPropagation is None or not specified");
            }
        }
        Some(other) => errors.not_supported(&field_path, other, &["Disabled", "Enabled", "IfPossible"]),
    }
}

/// Validates a resource name.
type NameValidator = fn(&mut Errors, &Path<'_>, &str);

pub fn check_container_resource(errors: &mut Errors, field_path: &Path<'_>, name: &str) {
    check_name(errors, field_path, name, is_container_resource);
}

fn check_pod_resource(errors: &mut Errors, field_path: &Path<'_>, name: &str) {
    check_name(errors, field_path, name, |_| true);
    if errors.count_under(field_path) == 0 && !is_pod_resource(name) {
        errors.not_supported(field_path, name, &POD_RESOURCES);
    }
}

/// Validates pod-level resources.
fn validate_pod_level_resources(errors: &mut Errors, field_path: &Path<'_>, spec: &Value, pod_claims: &HashSet<&str>) {
    let Some(declared) = get(spec, "resources") else { return };
    if spec["os"]["name"] == "windows" {
        return errors.forbidden(field_path, "may not be set for a windows pod");
    }
    if declared.get("claims").is_some() {
        errors.forbidden(&field_path.child("claims"), "claims may not be set for Resources at pod-level");
    }
    validate_resources(errors, field_path, declared, pod_claims, check_pod_resource);
    pod_resources::check(errors, field_path, spec);
}

/// Validates claim references: each claim, or each of its requests, at most once.
fn validate_claims(errors: &mut Errors, list_path: &Path<'_>, resources: &Value, pod_claims: &HashSet<&str>) {
    let mut used: HashMap<&str, HashSet<&str>> = HashMap::new();
    for (index, claim) in items(resources, "claims").iter().enumerate() {
        let field_path = list_path.index(index);
        let (name, request) = (str_field(claim, "name"), str_field(claim, "request"));
        if name.is_empty() {
            errors.required(&field_path, "");
            continue;
        }
        if !request.is_empty() {
            errors.invalid_each(&field_path.child("request"), request, names::dns1123_label(request));
        }
        // An empty request name stands for the whole claim, which covers all its requests.
        let used_requests = used.entry(name).or_default();
        if used_requests.contains(request)
            || used_requests.contains("")
            || request.is_empty() && !used_requests.is_empty()
        {
            errors.duplicate(&field_path, &name.into());
        }
        used_requests.insert(request);
        if !pod_claims.contains(name) {
            errors.not_found(&field_path, name);
        }
    }
}

/// Validates requests and limits: valid names, no negative amounts, no request above its limit.
pub fn validate_resources(
    errors: &mut Errors,
    field_path: &Path<'_>,
    resources: &Value,
    pod_claims: &HashSet<&str>,
    check_name: NameValidator,
) {
    validate_claims(errors, &field_path.child("claims"), resources, pod_claims);
    for key in ["limits", "requests"] {
        let list = field_path.child(key);
        for (resource, amount) in amounts(resources, key) {
            let field_path = list.key(resource);
            check_name(errors, &field_path, resource);
            check_amount(errors, &field_path, resource, amount);
            match resource.strip_prefix("hugepages-").map(str::parse::<Quantity>) {
                Some(Ok(page)) if page.units() <= 0 || !page.is_whole() || amount.units() % page.units() != 0 => {
                    errors.invalid(&field_path, &amount.to_string().into(), "must be a multiple of the page size");
                }
                Some(Err(_)) if errors.is_strict() => {
                    errors.invalid_str(&field_path, resource, "must name a page size (such as 'hugepages-2Mi')")
                }
                _ => {}
            }
        }
    }
    let has_resource = |predicate: fn(&str) -> bool| {
        let names = |key| resources.get(key).and_then(Value::as_object).into_iter().flat_map(Map::keys);
        ["limits", "requests"].into_iter().flat_map(names).any(|resource| predicate(resource))
    };
    if has_resource(|resource| resource.starts_with("hugepages-"))
        && !has_resource(|resource| ["cpu", "memory"].contains(&resource))
    {
        errors.forbidden(field_path, "HugePages require cpu or memory");
    }
    let requests = field_path.child("requests");
    for (resource, value) in resources.get("requests").and_then(Value::as_object).into_iter().flatten() {
        let (request, limit) = (amount(resources, "requests", resource), amount(resources, "limits", resource));
        let no_overcommit = is_extended(resource) || resource.starts_with("hugepages-");
        match (request, limit) {
            (Some(request), Some(limit)) if no_overcommit && request != limit => {
                let detail = format!("must equal the {resource} limit of {limit}");
                errors.invalid(&requests, value, &detail);
            }
            (Some(request), Some(limit)) if request > limit => {
                let detail = format!("must not exceed the {resource} limit of {limit}");
                errors.invalid(&requests, value, &detail);
            }
            (Some(_), None) if no_overcommit => {
                errors.required(&field_path.child("limits"), &format!("{resource} needs a limit"));
            }
            _ => {}
        }
    }
}

/// Validates `resizePolicy`.
fn validate_resize_policy(
    errors: &mut Errors,
    list_path: &Path<'_>,
    container: &Value,
    role: ContainerRole,
    spec: &Value,
) {
    let never_restarts = str_field(spec, "restartPolicy") == "Never";
    let mut seen = HashSet::new();
    for (index, policy) in items(container, "resizePolicy").iter().enumerate() {
        let (resource, restart) = (str_field(policy, "resourceName"), str_field(policy, "restartPolicy"));
        if !seen.insert(resource) {
            errors.duplicate(&list_path.index(index), &resource.into());
        }
        // Kubernetes reports the list's path, not the item's.
        for (value, supported) in [(resource, ["cpu", "memory"]), (restart, ["NotRequired", "RestartContainer"])] {
            match value {
                "" => errors.required(list_path, ""),
                _ => errors.one_of(list_path, Some(value), &supported),
            }
        }
        if never_restarts && restart != "NotRequired" {
            errors.invalid_str(list_path, restart, "must be 'NotRequired' when the pod's `restartPolicy` is 'Never'");
        }
        if role == ContainerRole::Init && restart == "RestartContainer" {
            let field_path = list_path.index(index);
            errors.invalid_str(
                &field_path.child("restartPolicy"),
                restart,
                "must not be set to 'RestartContainer' for non-sidecar initContainers",
            );
        }
    }
}

/// Validates `restartPolicyRules`.
fn validate_restart_rules(errors: &mut Errors, field_path: &Path<'_>, container: &Value, role: ContainerRole) {
    let rules = items(container, "restartPolicyRules");
    if !rules.is_empty() && get(container, "restartPolicy").is_none() {
        errors.required(&field_path.child("restartPolicy"), "must specify restartPolicy when restart rules are used");
        if role == ContainerRole::Init {
            return;
        }
    }
    let list = field_path.child("restartPolicyRules");
    if errors.is_strict() {
        errors.max_items(&list, rules, MAX_RESTART_RULES);
    }
    for (index, rule) in rules.iter().enumerate() {
        let field_path = list.index(index);
        errors.one_of(
            &field_path.child("action"),
            Some(str_field(rule, "action")),
            &["Restart", "RestartAllContainers"],
        );
        let field_path = field_path.child("exitCodes");
        match rule.get("exitCodes") {
            None => errors.required(&field_path, ""),
            Some(codes) => {
                errors.one_of(&field_path.child("operator"), Some(str_field(codes, "operator")), &["In", "NotIn"]);
                if errors.is_strict() {
                    errors.max_items(&field_path.child("values"), items(codes, "values"), MAX_EXIT_CODES);
                }
            }
        }
    }
}
