//! API warnings for pods: deprecated, shadowed and ineffective fields. The texts are Kubernetes', except those about
//! minik8s limitations.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    net::IpAddr,
};

use api::{
    json::{get, int, is_true, items, member, non_empty_str, str_field},
    meta::{self, quantity::Quantity},
    pod::SUPPORTED_VOLUME_TYPES,
    validation::{field::Path, names},
    well_known::{
        BETA_ARCH_LABEL, BETA_INSTANCE_TYPE_LABEL, BETA_OS_LABEL, BETA_REGION_LABEL, BETA_ZONE_LABEL,
        PREFER_AVOID_PODS_ANNOTATION,
    },
};
use serde_json::Value;

use super::profile_annotations::{APPARMOR_CONTAINER_PREFIX, SECCOMP_CONTAINER_PREFIX, SECCOMP_POD_ANNOTATION};

/// Deprecated node labels and their replacements.
const DEPRECATED_NODE_LABELS: &[(&str, &str)] = &[
    (BETA_ARCH_LABEL, r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#),
    (BETA_OS_LABEL, r#"deprecated since v1.14; use "kubernetes.io/os" instead"#),
    (BETA_REGION_LABEL, r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#),
    (BETA_ZONE_LABEL, r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#),
    (BETA_INSTANCE_TYPE_LABEL, r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (PREFER_AVOID_PODS_ANNOTATION, "deprecated since v1.22; use Taints and Tolerations instead"),
    ("node-role.kubernetes.io/master", r#"use "node-role.kubernetes.io/control-plane" instead"#),
];

const DEPRECATED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("security.alpha.kubernetes.io/sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
    ("security.alpha.kubernetes.io/unsafe-sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
];
const SECCOMP_WARNING: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;
const APPARMOR_WARNING: &str = r#"deprecated since v1.30; use the "appArmorProfile" field instead"#;

const DEPRECATED_VOLUMES: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Bounds the pairwise comparisons within a list, and roughly the number of warnings.
const MAX_WARNINGS: usize = 100;

/// Returns the warnings for a pod.
pub fn pod(object: &Value) -> Vec<String> {
    let mut out = Warnings::default();
    let label_errors = names::dns1123_label(str_field(&object["metadata"], "name"));
    if non_empty_str(&object["metadata"], "name").is_some() && !label_errors.is_empty() {
        let message =
            "this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended";
        out.warn(&Path::root("metadata.name"), format_args!("{message}: {}", label_errors.join("; ")));
    }
    let (metadata, spec) = (Path::root("metadata"), Path::root("spec"));
    collect_all(&mut out, &metadata, &spec, object);
    out.0
}

/// Returns the warnings for the pod template at `path`.
pub fn template(path: &Path<'_>, template: &Value) -> Vec<String> {
    let mut out = Warnings::default();
    collect_all(&mut out, &path.child("metadata"), &path.child("spec"), template);
    for container in items(&template["spec"], "containers") {
        let key = format!("{APPARMOR_CONTAINER_PREFIX}{}", str_field(container, "name"));
        let has_field = template["spec"].pointer("/securityContext/appArmorProfile").is_some()
            || container.pointer("/securityContext/appArmorProfile").is_some();
        if !has_field && has_annotation(template, &key) {
            out.warn(&path.child("metadata").child("annotations").key(&key), APPARMOR_WARNING);
        }
    }
    out.0
}

#[derive(Default)]
pub struct Warnings(pub Vec<String>);

impl Warnings {
    pub fn warn(&mut self, field_path: &Path<'_>, message: impl fmt::Display) {
        self.0.push(format!("{field_path}: {message}"));
    }
}

fn has_annotation(object: &Value, key: &str) -> bool {
    object["metadata"].get("annotations").and_then(|annotations| annotations.get(key)).is_some()
}

fn collect_all(out: &mut Warnings, metadata_path: &Path<'_>, path: &Path<'_>, object: &Value) {
    let spec = member(object, "spec");
    node_labels(out, path, spec);
    annotations(out, metadata_path, object);
    volumes(out, path, spec);
    duplicates(out, path, spec);
    fractional_bytes(out, &path.child("overhead"), member(spec, "overhead"));
    for (list, index, container) in containers(spec) {
        let list = path.child(list);
        let field_path = list.index(index);
        for part in ["limits", "requests"] {
            fractional_bytes(out, &field_path.child("resources").child(part), &container["resources"][part]);
        }
        environment(out, &field_path.child("env"), container);
    }
    ports(out, path, spec);
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let message = "must be >= 0; negative values are invalid and will be treated as 1";
        out.warn(&path.child("terminationGracePeriodSeconds"), message);
    }
    affinity(out, &path.child("affinity"), member(spec, "affinity"));
}

/// Iterates over all containers, with their list's name and index.
fn containers(spec: &Value) -> impl Iterator<Item = (&'static str, usize, &Value)> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(move |list| {
        items(spec, list).iter().enumerate().map(move |(index, container)| (list, index, container))
    })
}

/// Returns the deprecation notice for a node label.
pub fn deprecation_notice(label: &str) -> Option<&'static str> {
    DEPRECATED_NODE_LABELS.iter().find(|(name, _)| *name == label).map(|(_, notice)| *notice)
}

/// Warns about deprecated node labels in scheduling constraints.
pub fn node_labels(out: &mut Warnings, path: &Path<'_>, spec: &Value) {
    for label in get(spec, "nodeSelector").and_then(Value::as_object).into_iter().flat_map(|map| map.keys()) {
        if let Some(notice) = deprecation_notice(label) {
            out.warn(&path.child("nodeSelector").key(label), notice);
        }
    }
    let affinity = path.child("affinity");
    let node = affinity.child("nodeAffinity");
    let rules = &spec["affinity"]["nodeAffinity"];
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    node_selector(out, &node.child(required), &rules[required]);
    let preferred = node.child("preferredDuringSchedulingIgnoredDuringExecution");
    for (index, term) in items(rules, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
        node_term(out, &preferred.index(index).child("preference"), &term["preference"]);
    }
    let list = path.child("topologySpreadConstraints");
    for (index, constraint) in items(spec, "topologySpreadConstraints").iter().enumerate() {
        let (field_path, key) = (list.index(index), str_field(constraint, "topologyKey"));
        if let Some(notice) = deprecation_notice(key) {
            out.warn(&field_path.child("topologyKey"), format_args!("{key} is {notice}"));
        }
        null_selector(out, &field_path, constraint);
    }
}

pub fn node_selector(out: &mut Warnings, field_path: &Path<'_>, selector: &Value) {
    let list = field_path.child("nodeSelectorTerms");
    for (index, term) in items(selector, "nodeSelectorTerms").iter().enumerate() {
        node_term(out, &list.index(index), term);
    }
}

pub fn node_term(out: &mut Warnings, field_path: &Path<'_>, term: &Value) {
    let list = field_path.child("matchExpressions");
    for (index, expression) in items(term, "matchExpressions").iter().enumerate() {
        let key = str_field(expression, "key");
        if let Some(notice) = deprecation_notice(key) {
            out.warn(&list.index(index).child("key"), format_args!("{key} is {notice}"));
        }
    }
}

fn null_selector(out: &mut Warnings, field_path: &Path<'_>, term: &Value) {
    if term.get("labelSelector").is_none_or(Value::is_null) {
        out.warn(&field_path.child("labelSelector"), "a null labelSelector results in matching no pod");
    }
}

fn affinity(out: &mut Warnings, field_path: &Path<'_>, affinity: &Value) {
    for key in ["podAffinity", "podAntiAffinity"] {
        let (field_path, rules) = (field_path.child(key), &affinity[key]);
        let list = field_path.child("requiredDuringSchedulingIgnoredDuringExecution");
        for (index, term) in items(rules, "requiredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
            null_selector(out, &list.index(index), term);
        }
        let list = field_path.child("preferredDuringSchedulingIgnoredDuringExecution");
        for (index, term) in items(rules, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate() {
            null_selector(out, &list.index(index).child("podAffinityTerm"), &term["podAffinityTerm"]);
        }
    }
}

fn annotations(out: &mut Warnings, metadata_path: &Path<'_>, object: &Value) {
    let list = metadata_path.child("annotations");
    let Some(pod_annotations) = meta::annotations(object) else { return };
    for (key, notice) in DEPRECATED_ANNOTATIONS {
        if pod_annotations.contains_key(*key) {
            out.warn(&list.key(key), notice);
        }
    }
    let spec = member(object, "spec");
    if pod_annotations.contains_key(SECCOMP_POD_ANNOTATION) && spec.pointer("/securityContext/seccompProfile").is_none()
    {
        out.warn(&list.key(SECCOMP_POD_ANNOTATION), SECCOMP_WARNING);
    }
    for (_, _, container) in containers(spec) {
        let key = [SECCOMP_CONTAINER_PREFIX, str_field(container, "name")].concat();
        if pod_annotations.contains_key(&key) && container.pointer("/securityContext/seccompProfile").is_none() {
            out.warn(&list.key(&key), SECCOMP_WARNING);
        }
    }
}

fn volumes(out: &mut Warnings, path: &Path<'_>, spec: &Value) {
    let list = path.child("volumes");
    for (index, volume) in items(spec, "volumes").iter().enumerate() {
        let field_path = list.index(index);
        volume_source(out, &field_path, volume);
        for kind in volume.as_object().into_iter().flat_map(|fields| fields.keys()) {
            if kind != "name" && !SUPPORTED_VOLUME_TYPES.contains(&kind.as_str()) {
                out.warn(
                    &field_path.child(kind),
                    "this volume type is not supported by minik8s; the pod will not start until it uses a CSI driver",
                );
            }
        }
        if volume["hostPath"]["path"].as_str().is_some_and(|path| !path.starts_with('/')) {
            out.warn(&field_path.child("hostPath.path"), "relative paths are not supported; the pod will not start");
        }
        for source in items(&volume["projected"], "sources") {
            if let key_type @ ("RSA3072" | "RSA4096" | "ECDSAP521") = str_field(&source["podCertificate"], "keyType") {
                let message = format!("keyType {key_type} is not supported by minik8s; the pod will not start");
                out.warn(&field_path.child("projected"), &message);
            }
        }
        warn_overlapping_paths(out, volume);
    }
}

/// Warns about deprecated volume sources.
pub fn volume_source(out: &mut Warnings, field_path: &Path<'_>, volume: &Value) {
    for (key, description) in DEPRECATED_VOLUMES {
        if get(volume, key).is_some() {
            out.warn(&field_path.child(key), description);
        }
    }
}

/// The source of a volume's files: `ConfigMap "a"`, or the unnamed `DownwardAPI`.
#[derive(Clone, Copy)]
struct Origin<'v>(&'static str, Option<&'v str>);

impl fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)?;
        self.1.map_or(Ok(()), |name| write!(f, " {name:?}"))
    }
}

/// A path in a volume, with its source if the volume is projected.
type File<'v> = (&'v str, Option<Origin<'v>>);

fn files<'v>(source: &'v Value, origin: Option<Origin<'v>>) -> Vec<File<'v>> {
    items(source, "items").iter().map(|item| (str_field(item, "path").trim_end_matches('/'), origin)).collect()
}

/// Warns about files whose paths are equal or nested.
fn warn_overlapping_paths(out: &mut Warnings, volume: &Value) {
    let name = str_field(volume, "name");
    for (key, description, field) in [
        ("configMap", "ConfigMap", Some("name")),
        ("secret", "Secret", Some("secretName")),
        ("downwardAPI", "DownwardAPI", None),
    ] {
        let Some(source) = get(volume, key) else { continue };
        let origin = Origin(description, field.map(|field| str_field(source, field)));
        warn_overlapping_files(out, format_args!("volume {name:?} ({origin})"), &files(source, None));
    }
    let Some(projected) = get(volume, "projected") else { return };
    let mut projected_files = Vec::new();
    for source in items(projected, "sources") {
        if source.as_object().is_none_or(|fields| fields.is_empty()) {
            out.0.push(format!("volume {name:?} (Projected) has no sources provided"));
        }
        for (key, description) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
            projected_files.extend(files(
                member(source, key),
                Some(Origin(description, Some(str_field(member(source, key), "name")))),
            ));
        }
        projected_files.extend(files(member(source, "downwardAPI"), Some(Origin("DownwardAPI", None))));
        if let Some(token) = source.get("serviceAccountToken") {
            projected_files
                .push((str_field(token, "path").trim_end_matches('/'), Some(Origin("ServiceAccountToken", None))));
        }
    }
    warn_overlapping_files(out, format_args!("volume {name:?} (Projected)"), &projected_files);
}

fn warn_overlapping_files(out: &mut Warnings, subject: fmt::Arguments<'_>, files: &[File<'_>]) {
    let describe = |(path, origin): &File<'_>| match origin {
        Some(origin) => format!("{path:?} ({origin})"),
        None => format!("{path:?}"),
    };
    let is_nested = |inner: &str, outer: &str| inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'));
    for (index, file) in files.iter().enumerate().filter(|(_, (path, _))| !path.is_empty()) {
        if out.0.len() >= MAX_WARNINGS {
            return;
        }
        for other in &files[..index.min(MAX_WARNINGS)] {
            if file.0 == other.0 || !other.0.is_empty() && (is_nested(file.0, other.0) || is_nested(other.0, file.0)) {
                out.0.push(format!("{subject}: overlapping paths: {} with {}", describe(file), describe(other)));
            }
        }
    }
}

fn duplicates(out: &mut Warnings, path: &Path<'_>, spec: &Value) {
    for (key, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let (list, mut seen) = (path.child(key), BTreeSet::new());
        for (index, item) in items(spec, key).iter().enumerate() {
            let value = str_field(item, field);
            if !seen.insert(value) {
                out.warn(&list.index(index).child(field), format_args!("duplicate {field} {value:?}"));
            }
        }
    }
}

/// Warns about fractional bytes, which usually mean a mistaken unit.
pub fn fractional_bytes(out: &mut Warnings, field_path: &Path<'_>, amounts: &Value) {
    for key in ["memory", "ephemeral-storage", "storage"] {
        let Some(value) = amounts.get(key) else { continue };
        if Quantity::from_value(value).is_ok_and(|amount| !amount.is_whole()) {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            out.warn(
                &field_path.key(key),
                format_args!("fractional byte value {value:?} is invalid, must be an integer"),
            );
        }
    }
}

fn environment(out: &mut Warnings, list_path: &Path<'_>, container: &Value) {
    let mut seen = BTreeSet::new();
    for (index, variable) in items(container, "env").iter().enumerate() {
        let (name, value) = (str_field(variable, "name"), str_field(variable, "value"));
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        // A value that extends the previous definition does not hide it.
        if variable.get("valueFrom").is_some() || value == reference || !value.contains(&reference) {
            let message = format!("hides previous definition of {name:?}, which may be dropped when using apply");
            out.warn(&list_path.index(index), message);
        }
    }
}

/// A container port's field path, `hostIP` and `hostPort`.
type SeenPort<'a> = (String, &'a str, i64);

/// Returns whether a host port on this IP works for all clients. The kernel drops replies for the IPv6 loopback
/// address.
fn is_fully_reachable(host_ip: &str) -> bool {
    host_ip.parse().is_ok_and(|ip: IpAddr| ip.is_ipv4() || !ip.is_loopback())
}

fn ports(out: &mut Warnings, path: &Path<'_>, spec: &Value) {
    // Earlier ports, by container port and protocol.
    let mut seen: HashMap<(i64, &str), Vec<SeenPort<'_>>> = HashMap::new();
    // The field path of the first port with each name.
    let mut port_names: HashMap<&str, String> = HashMap::new();
    let mut name_warnings = Vec::new();
    let host_network = is_true(spec, "hostNetwork");
    for (list, index, container) in containers(spec) {
        let list = path.child(list);
        let container_path = list.index(index);
        let list = container_path.child("ports");
        for (index, port) in items(container, "ports").iter().enumerate() {
            if out.0.len() >= MAX_WARNINGS {
                return;
            }
            let field_path = list.index(index);
            let (ip, number) = (str_field(port, "hostIP"), int(port, "hostPort").unwrap_or_default());
            if !ip.is_empty() && number == 0 {
                out.warn(&field_path, "hostIP set without hostPort");
            }
            if number != 0 && !ip.is_empty() && !host_network && !is_fully_reachable(ip) {
                out.warn(
                    &field_path.child("hostIP"),
                    "a host port on the IPv6 loopback address only accepts connections from another address of the node",
                );
            }
            let key =
                (int(port, "containerPort").unwrap_or_default(), non_empty_str(port, "protocol").unwrap_or("TCP"));
            let others = seen.entry(key).or_default();
            for (field, other_ip, other_number) in others.iter() {
                if (ip, number) == (*other_ip, *other_number) {
                    out.warn(&field_path, format_args!("duplicate port definition with {field}"));
                } else if number == 0 || *other_number == 0 {
                    out.warn(&field_path, format_args!("overlapping port definition with {field}"));
                } else if number == *other_number && ip.is_empty() != other_ip.is_empty() {
                    out.warn(&field_path, format_args!("dangerously ambiguous port definition with {field}"));
                }
            }
            if others.len() < MAX_WARNINGS {
                others.push((field_path.to_string(), ip, number));
            }
            let Some(name) = non_empty_str(port, "name") else { continue };
            match port_names.get(name) {
                Some(other) => name_warnings.push(format!(
                    "{field_path}: duplicate port name {name:?} with {other}, services and probes that select ports by name will \
                     use {other}"
                )),
                None => drop(port_names.insert(name, field_path.to_string())),
            }
        }
    }
    out.0.extend(name_warnings);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_number_of_warnings() {
        let ports: Vec<Value> = (0..20_000).map(|_| json!({"containerPort": 80})).collect();
        let files: Vec<Value> = (0..20_000).map(|_| json!({"key": "a", "path": "x"})).collect();
        for spec in [
            json!({"containers": [{"name": "c", "ports": ports}]}),
            json!({"volumes": [{"name": "v", "secret": {"secretName": "s", "items": files}}]}),
        ] {
            let warnings = pod(&json!({"metadata": {"name": "a"}, "spec": spec}));
            assert!((MAX_WARNINGS..2 * MAX_WARNINGS).contains(&warnings.len()), "{}", warnings.len());
        }
    }

    #[test]
    fn warnings_match_kubernetes() {
        let object = json!({
        "metadata": {"name": "a.b", "annotations": {"seccomp.security.alpha.kubernetes.io/pod": "x"}},
        "spec": {
            "nodeSelector": {"beta.kubernetes.io/os": "linux"},
            "volumes": [{"name": "v", "gitRepo": {}}, {"name": "w", "configMap": {"name": "c", "items": [
                {"key": "a", "path": "x"}, {"key": "b", "path": "x/y"}]}},
                {"name": "data", "persistentVolumeClaim": {"claimName": "db"}}],
            "imagePullSecrets": [{"name": "s"}, {"name": "s"}],
            "initContainers": [{"name": "i", "ports": [{"containerPort": 80, "name": "http"}]}],
            "containers": [{"name": "c",
                "env": [{"name": "X", "value": "1"}, {"name": "X", "value": "2"}, {"name": "X", "value": "$(X)3"}],
                "resources": {"limits": {"memory": "100m"}},
                "ports": [{"containerPort": 80, "name": "http", "protocol": "TCP"},
                    {"containerPort": 81, "hostPort": 81, "hostIP": "::1"},
                    {"containerPort": 82, "hostPort": 82, "hostIP": "::"},
                    {"containerPort": 84, "hostPort": 84, "hostIP": "127.0.0.1"},
                    {"containerPort": 83, "hostPort": 83, "hostIP": "192.0.2.1"}]}],
            "topologySpreadConstraints": [{"topologyKey": "failure-domain.beta.kubernetes.io/zone"}],
            "terminationGracePeriodSeconds": -1,
        }});
        let expected = [
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended",
            "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead",
            "spec.topologySpreadConstraints[0].topologyKey: failure-domain.beta.kubernetes.io/zone is deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
            "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod",
            "metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; use the \"seccompProfile\" field instead",
            "spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in v1.33+",
            "spec.volumes[0].gitRepo: this volume type is not supported",
            "spec.containers[0].ports[1].hostIP: a host port on the IPv6 loopback address",
            "volume \"w\" (ConfigMap \"c\"): overlapping paths: \"x/y\" with \"x\"",
            "spec.imagePullSecrets[1].name: duplicate name \"s\"",
            "spec.containers[0].resources.limits[memory]: fractional byte value \"100m\" is invalid, must be an integer",
            "spec.containers[0].env[1]: hides previous definition of \"X\", which may be dropped when using apply",
            "spec.containers[0].ports[0]: duplicate port definition with spec.initContainers[0].ports[0]",
            "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
            "spec.containers[0].ports[0]: duplicate port name \"http\" with spec.initContainers[0].ports[0], services and probes that select ports by name will use spec.initContainers[0].ports[0]",
        ];
        let found = pod(&object);
        let mut unmatched: Vec<&String> = found.iter().collect();
        for prefix in expected {
            let position = unmatched.iter().position(|warning| warning.starts_with(prefix));
            let position = position.unwrap_or_else(|| panic!("missing warning: {prefix}\nof {found:#?}"));
            unmatched.remove(position);
        }
        assert_eq!(unmatched, Vec::<&String>::new());
        let template_warnings = template(&Path::root("spec.template"), &object);
        assert!(
            template_warnings
                .iter()
                .any(|warning| warning.starts_with("spec.template.spec.containers[0].env[1]: hides"))
        );
        assert_eq!(
            pod(&json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c"}]}})),
            Vec::<String>::new()
        );
    }
}
