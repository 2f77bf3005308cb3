//! Container environment variables and the downward API. Pure.

pub mod expansion;

use std::{
    collections::{BTreeMap, HashMap, HashSet, hash_map::Entry},
    net::SocketAddr,
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ConfigMap, Container, EnvFromSource, EnvVarSource, FileKeySelector, ObjectFieldSelector, PersistentVolume,
        PersistentVolumeClaim, Pod, ResourceFieldSelector, Secret,
    },
    apimachinery::pkg::api::resource::Quantity,
};

use api::meta::quantity;
use client::Key;
use host::{
    paths::{KubeletDirs, StorageDirs},
    util::pod_object::containers,
};
use shared::{
    expansion::{TooLong, expand},
    views::service::Service,
};

use self::expansion::{ExecLimits, exec_size};
use crate::podenv::env_file;

/// Bounds the time spent on one environment. The size limit alone does not, because a variable that is set again and
/// again never makes the environment grow.
const MAX_COPIED_BYTES: usize = 32 << 20;

/// Everything that a pod's configuration can refer to, fetched beforehand. A ConfigMap or Secret that does not
/// exist is `None`.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub config_maps: HashMap<String, Option<Arc<ConfigMap>>>,
    pub secrets: HashMap<String, Option<Arc<Secret>>>,
    pub services: Vec<Arc<Service>>,
    /// Projected service account tokens by audience and expiration; absent if the API issues none.
    pub tokens: HashMap<TokenKey, String>,
    /// Trust bundles by the projections that ask for them; none where nothing matches. Bundles beyond the limit on a
    /// pod's volumes are not fetched, and have no entry.
    pub bundles: HashMap<String, Option<String>>,
    /// Pod certificates, or their errors, by projection.
    pub certificates: HashMap<String, Result<Arc<IssuedCertificate>, String>>,
    /// Env file contents, or read errors, by volume and path; `None` for a missing file.
    pub env_files: HashMap<(String, String), Result<Option<String>, String>>,
    /// Bound volumes, or errors, by PVC name.
    pub bound_claims: HashMap<String, Result<BoundClaim, String>>,
    /// The pod's memory limit, if any.
    pub memory_limit_bytes: Option<i64>,
    pub node: NodeView,
}

/// A PVC and its PersistentVolume.
#[derive(Clone, Debug)]
pub struct BoundClaim {
    pub claim: Arc<PersistentVolumeClaim>,
    pub volume: Arc<PersistentVolume>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TokenKey {
    pub audience: Option<String>,
    pub expiration_seconds: i64,
}

/// A pod certificate chain and key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedCertificate {
    pub key: String,
    pub chain: String,
    /// When to refresh it.
    pub refresh_at: Timestamp,
}

/// Node information that pods can see.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub ips: Vec<String>,
    pub storage: StorageDirs,
    pub kubelet: KubeletDirs,
    /// The downward API's default for a missing limit.
    pub allocatable: BTreeMap<String, Quantity>,
    pub exec_limits: ExecLimits,
}

/// A `CreateContainerConfigError`; the message names what is missing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// Variables in the order of their first mention; a later value replaces an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    variables: Vec<(String, String)>,
    /// Each name's position in `variables`.
    positions: HashMap<String, usize>,
    /// The size of the variables, counted towards `limits.max_total_bytes`.
    size: usize,
    limits: ExecLimits,
}

impl Environment {
    pub fn set(&mut self, name: String, value: String) {
        self.size += value.len();
        match self.positions.entry(name) {
            Entry::Occupied(occupied) => {
                self.size -= std::mem::replace(&mut self.variables[*occupied.get()].1, value).len()
            }
            Entry::Vacant(vacant) => {
                self.size += exec_size(vacant.key().len() + "=".len());
                self.variables.push((vacant.key().clone(), value));
                vacant.insert(self.variables.len() - 1);
            }
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|position| self.variables[*position].1.as_str())
    }

    /// Expands a container's `command` and `args`, which share the limits of exec with the variables.
    pub fn expand_command(&self, container: &Container) -> Result<(Vec<String>, Vec<String>), ConfigError> {
        let lookup = |name: &str| self.get(name);
        let mut arguments = expansion::Arguments { limits: self.limits, used: self.size, lookup };
        let command = arguments.expand("command", container.command.as_deref().unwrap_or_default())?;
        Ok((command, arguments.expand("args", container.args.as_deref().unwrap_or_default())?))
    }

    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.variables
    }
}

/// Builds an environment, and stops as soon as it exceeds a limit. Errors never show a value.
struct Builder {
    env: Environment,
    copied_bytes: usize,
}

impl Builder {
    fn set(&mut self, name: String, value: String) -> Result<(), ConfigError> {
        self.count(exec_size(name.len() + value.len()))?;
        self.env.set(name, value);
        match self.env.limits.max_total_bytes {
            total if self.env.size > total => {
                Err(ConfigError(format!("the environment is larger than {total} bytes, the limit of exec")))
            }
            _ => Ok(()),
        }
    }

    /// Charges `bytes` towards [`MAX_COPIED_BYTES`].
    fn count(&mut self, bytes: usize) -> Result<(), ConfigError> {
        self.copied_bytes += bytes;
        if self.copied_bytes > MAX_COPIED_BYTES {
            let limit = MAX_COPIED_BYTES >> 20;
            return Err(ConfigError(format!("env and envFrom copy more than {limit} MiB; remove repeated entries")));
        }
        Ok(())
    }

    fn too_long(&self, name: &str) -> ConfigError {
        let limit = self.env.limits.max_string_bytes;
        ConfigError(format!("environment variable {name:?} is longer than {limit} bytes, the limit of exec"))
    }

    fn finish(self) -> Result<Environment, ConfigError> {
        // Skip values with a NUL, such as binary Secret data, in the length check: they are never passed to exec.
        let mut passed = self.env.variables.iter().filter(|(_, value)| !value.contains('\0'));
        match passed.find(|(name, value)| name.len() + "=".len() + value.len() >= self.env.limits.max_string_bytes) {
            Some((name, _)) => Err(self.too_long(name)),
            None => Ok(self.env),
        }
    }
}

/// A container's variables: services, then `envFrom`, then `env`.
pub fn environment(
    pod: &Pod,
    container: &Container,
    sources: &Sources,
    pod_ips: &[String],
) -> Result<Environment, ConfigError> {
    let limits = sources.node.exec_limits;
    let mut builder = Builder { env: Environment { limits, ..Environment::default() }, copied_bytes: 0 };
    for (name, value) in sources.services.iter().flat_map(|service| service_variables(pod, service)) {
        let with_hint = |error| ConfigError(format!("too many service links: {error}; set enableServiceLinks: false"));
        builder.set(name, value).map_err(with_hint)?;
    }
    for source in dedup_env_from(container.env_from.as_deref().unwrap_or_default()) {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        if let Some(selector) = &source.config_map_ref {
            let map = config_map(sources, &selector.name, selector.optional)?;
            for (key, value) in map.iter().flat_map(|m| m.data.iter().flatten()) {
                builder.set(format!("{prefix}{key}"), value.clone())?;
            }
        }
        if let Some(selector) = &source.secret_ref {
            let secret = secret(sources, &selector.name, selector.optional)?;
            for (key, value) in secret.iter().flat_map(|s| s.data.iter().flatten()) {
                builder.set(format!("{prefix}{key}"), as_text(&value.0))?;
            }
        }
    }
    for variable in container.env.iter().flatten() {
        let value = match &variable.value_from {
            None => {
                let text = variable.value.as_deref().unwrap_or_default();
                let max = limits.max_string_bytes.saturating_sub(variable.name.len() + "=\0".len());
                let expanded = expand(text, max, |name| builder.env.get(name));
                Some(expanded.map_err(|TooLong| builder.too_long(&variable.name))?)
            }
            Some(from) => {
                // Each `fileKeyRef` parses the whole file, so charge the file's size every time.
                let file = from.file_key_ref.as_ref().and_then(|selector| file_text(sources, selector).ok().flatten());
                builder.count(file.map_or(0, str::len))?;
                resolve_value_from(pod, container, from, sources, pod_ips)?
            }
        };
        if let Some(value) = value {
            builder.set(variable.name.clone(), value)?;
        }
    }
    builder.finish()
}

/// Removes duplicate `envFrom` entries. Only the last one has an effect.
fn dedup_env_from(sources: &[EnvFromSource]) -> Vec<&EnvFromSource> {
    let (mut seen, mut unique) = (HashSet::new(), Vec::new());
    for source in sources.iter().rev() {
        let map = source.config_map_ref.as_ref().map(|map| (&map.name, map.optional));
        let secret = source.secret_ref.as_ref().map(|secret| (&secret.name, secret.optional));
        if seen.insert((&source.prefix, map, secret)) {
            unique.push(source);
        }
    }
    unique.reverse();
    unique
}

/// The content of an env file if it exists, or why it cannot be read.
fn file_text<'a>(sources: &'a Sources, selector: &FileKeySelector) -> Result<Option<&'a str>, &'a str> {
    match sources.env_files.get(&(selector.volume_name.clone(), selector.path.clone())) {
        Some(Ok(text)) => Ok(text.as_deref()),
        Some(Err(reason)) => Err(reason),
        None => Ok(None),
    }
}

/// Returns a container's `fileKeyRef` selectors.
pub fn file_key_refs(container: &Container) -> impl Iterator<Item = &FileKeySelector> {
    container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref())
}

fn config_map(sources: &Sources, name: &str, optional: Option<bool>) -> Result<Option<Arc<ConfigMap>>, ConfigError> {
    match sources.config_maps.get(name).cloned().flatten() {
        None if optional != Some(true) => Err(ConfigError(format!("configmap {name:?} not found"))),
        found => Ok(found),
    }
}

fn secret(sources: &Sources, name: &str, optional: Option<bool>) -> Result<Option<Arc<Secret>>, ConfigError> {
    match sources.secrets.get(name).cloned().flatten() {
        None if optional != Some(true) => Err(ConfigError(format!("secret {name:?} not found"))),
        found => Ok(found),
    }
}

/// Replaces each invalid UTF-8 byte with U+FFFD, as happens between containerd and runc, so that an application that
/// derives an encryption key from a binary Secret gets the same key as on Kubernetes.
fn as_text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks().map(|it| it.valid().to_owned() + &"\u{fffd}".repeat(it.invalid().len()));
    chunks.collect()
}

fn resolve_value_from(
    pod: &Pod,
    container: &Container,
    from: &EnvVarSource,
    sources: &Sources,
    pod_ips: &[String],
) -> Result<Option<String>, ConfigError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(field) = &from.field_ref {
        return field_value(pod, field, &sources.node, pod_ips).map(Some);
    }
    if let Some(resource) = &from.resource_field_ref {
        return resource_value(pod, container, resource, &sources.node).map(Some);
    }
    if let Some(key) = &from.config_map_key_ref {
        let map = config_map(sources, &key.name, key.optional)?;
        let value = map.and_then(|m| m.data.as_ref().and_then(|d| d.get(&key.key)).cloned());
        if value.is_none() && key.optional != Some(true) {
            let (key, name) = (&key.key, &key.name);
            return Err(ConfigError(format!("couldn't find key {key} in ConfigMap {namespace}/{name}")));
        }
        return Ok(value);
    }
    if let Some(key) = &from.secret_key_ref {
        let secret = secret(sources, &key.name, key.optional)?;
        let value = secret.and_then(|s| s.data.as_ref().and_then(|d| d.get(&key.key)).cloned());
        if value.is_none() && key.optional != Some(true) {
            let (key, name) = (&key.key, &key.name);
            return Err(ConfigError(format!("couldn't find key {key} in Secret {namespace}/{name}")));
        }
        return Ok(value.map(|v| as_text(&v.0)));
    }
    if let Some(selector) = &from.file_key_ref {
        let (volume, path, key) = (&selector.volume_name, &selector.path, &selector.key);
        let file_error = |reason: &str| ConfigError(format!("file {path:?} of volume {volume:?}: {reason}"));
        let value = match file_text(sources, selector).map_err(file_error)? {
            Some(text) => env_file::find(text, key).map_err(|reason| file_error(&reason))?,
            None => None,
        };
        if value.is_none() && selector.optional != Some(true) {
            return Err(file_error(&format!("couldn't find key {key}")));
        }
        return Ok(value);
    }
    Err(ConfigError("an environment variable's valueFrom has no supported source".to_owned()))
}

/// The value of a pod's field, as environment variables and downward API files see it.
pub fn field_value(
    pod: &Pod,
    field: &ObjectFieldSelector,
    node: &NodeView,
    pod_ips: &[String],
) -> Result<String, ConfigError> {
    let meta = &pod.metadata;
    let spec = pod.spec.as_ref();
    let text = |value: Option<&String>| Ok(value.cloned().unwrap_or_default());
    let path = field.field_path.as_str();
    match path {
        "metadata.name" => text(meta.name.as_ref()),
        "metadata.namespace" => text(meta.namespace.as_ref()),
        "metadata.uid" => text(meta.uid.as_ref()),
        "metadata.labels" => Ok(lines(meta.labels.as_ref())),
        "metadata.annotations" => Ok(lines(meta.annotations.as_ref())),
        "spec.nodeName" | "spec.host" => text(spec.and_then(|s| s.node_name.as_ref())),
        "spec.serviceAccountName" => text(spec.and_then(|s| s.service_account_name.as_ref())),
        "status.hostIP" => text(node.ips.first()),
        "status.hostIPs" => Ok(node.ips.join(",")),
        "status.podIP" => text(pod_ips.first()),
        "status.podIPs" => Ok(pod_ips.join(",")),
        _ => {
            let subscript = |prefix: &str| path.strip_prefix(prefix)?.strip_suffix("']");
            let pick = |map: Option<&BTreeMap<String, String>>, key: &str| text(map.and_then(|m| m.get(key)));
            match (subscript("metadata.labels['"), subscript("metadata.annotations['")) {
                (Some(key), _) => pick(meta.labels.as_ref(), key),
                (None, Some(key)) => pick(meta.annotations.as_ref(), key),
                (None, None) => Err(ConfigError(format!("field {path:?} of a pod cannot be referred to"))),
            }
        }
    }
}

/// Labels or annotations, one `key="value"` a line.
fn lines(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> = map.into_iter().flatten().map(|(key, value)| format!("{key}={}", quoted(value))).collect();
    lines.join("\n")
}

/// Quotes like Go, which does not escape non-ASCII letters as Rust would.
fn quoted(text: &str) -> String {
    let mut out = "\"".to_owned();
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x07' => out.push_str("\\a"),
            '\x08' => out.push_str("\\b"),
            '\x0b' => out.push_str("\\v"),
            '\x0c' => out.push_str("\\f"),
            c if c.is_ascii_control() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            c if c.is_control() || (c.is_whitespace() && c != ' ') => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// A container's request or limit, divided and rounded up.
pub fn resource_value(
    pod: &Pod,
    current_container: &Container,
    field: &ResourceFieldSelector,
    node: &NodeView,
) -> Result<String, ConfigError> {
    let spec = pod.spec.as_ref();
    let container = match &field.container_name {
        Some(name) if !name.is_empty() && *name != current_container.name => {
            let found = spec.into_iter().flat_map(containers).find(|c| c.name == *name);
            found.ok_or_else(|| ConfigError(format!("container {name} not found")))?
        }
        Some(_) | None => current_container,
    };
    let Some((kind, resource)) = field.resource.split_once('.') else {
        return Err(ConfigError(format!("resource {:?} cannot be referred to", field.resource)));
    };
    let resources = container.resources.as_ref();
    let amount = match kind {
        "limits" => {
            let own = resources.and_then(|r| r.limits.as_ref());
            let pod_level = spec.and_then(|spec| spec.resources.as_ref()?.limits.as_ref());
            // A limit of zero is no limit, except for huge pages.
            let defaults =
                [pod_level, Some(&node.allocatable)].into_iter().filter(|_| !resource.starts_with("hugepages-"));
            [own]
                .into_iter()
                .chain(defaults)
                .filter_map(|limits| limits?.get(resource))
                .find(|limit| quantity::milli(limit) > 0)
        }
        "requests" => resources.and_then(|r| r.requests.as_ref()).and_then(|l| l.get(resource)),
        _ => return Err(ConfigError(format!("resource {:?} cannot be referred to", field.resource))),
    };
    let default_divisor = Quantity("1".to_owned());
    let divisor = field.divisor.as_ref().unwrap_or(&default_divisor);
    let value = amount.map_or(0, |amount| quantity::divided(amount, divisor));
    Ok(value.to_string())
}

/// Returns the service link variables (`X_SERVICE_HOST` etc.) of a Service in the pod's namespace, or of `kubernetes`.
fn service_variables(pod: &Pod, service: &Service) -> Vec<(String, String)> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let service_links = pod.spec.as_ref().and_then(|s| s.enable_service_links).unwrap_or(true);
    let mut out = Vec::new();
    let Key { namespace: service_namespace, name } = &service.identity.key;
    let is_api_service = name == "kubernetes" && service_namespace == "default";
    if !(is_api_service || (service_links && service_namespace == namespace)) {
        return out;
    }
    let ports = &service.ports;
    let (Some(ip), Some(first)) = (service.cluster_ips.first(), ports.first()) else { return out };
    let upper = |text: &str| text.to_uppercase().replace('-', "_");
    let prefix = upper(name);
    out.push((format!("{prefix}_SERVICE_HOST"), ip.to_string()));
    out.push((format!("{prefix}_SERVICE_PORT"), first.number.to_string()));
    for port in ports.iter().filter(|port| !port.name.is_empty()) {
        out.push((format!("{prefix}_SERVICE_PORT_{}", upper(&port.name)), port.number.to_string()));
    }
    for (index, port) in ports.iter().enumerate() {
        let protocol = port.protocol.name();
        let url = format!("{protocol}://{}", SocketAddr::new(*ip, port.number));
        let base = format!("{prefix}_PORT_{}_{}", port.number, protocol.to_uppercase());
        if index == 0 {
            out.push((format!("{prefix}_PORT"), url.clone()));
        }
        out.push((base.clone(), url));
        out.push((format!("{base}_PROTO"), protocol.to_owned()));
        out.push((format!("{base}_PORT"), port.number.to_string()));
        out.push((format!("{base}_ADDR"), ip.to_string()));
    }
    out
}

/// Returns the names of the ConfigMaps, and of the Secrets, that a container's environment refers to.
pub fn references(container: &Container) -> (Vec<String>, Vec<String>) {
    let (mut maps, mut secrets) = (Vec::new(), Vec::new());
    for source in container.env_from.iter().flatten() {
        maps.extend(source.config_map_ref.iter().map(|r| r.name.clone()));
        secrets.extend(source.secret_ref.iter().map(|r| r.name.clone()));
    }
    for from in container.env.iter().flatten().filter_map(|v| v.value_from.as_ref()) {
        maps.extend(from.config_map_key_ref.iter().map(|r| r.name.clone()));
        secrets.extend(from.secret_key_ref.iter().map(|r| r.name.clone()));
    }
    (maps, secrets)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(container: serde_json::Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u", "labels": {"app": "x"}},
            "spec": {"nodeName": "n1", "containers": [container], "resources": {"limits": {"memory": "1Gi"}}},
        }))
        .expect("a pod")
    }

    fn sources() -> Sources {
        let map: ConfigMap = serde_json::from_value(json!({"data": {"a": "1", "b": "2"}})).expect("a config map");
        let secret: Secret = serde_json::from_value(json!({"data": {"pw": "c2VjcmV0"}})).expect("a secret");
        let service = |name: &str, namespace: &str, ip: &str| -> Arc<Service> {
            let value = json!({
                "metadata": {"name": name, "namespace": namespace},
                "spec": {"clusterIP": ip, "ports": [{"name": "http", "port": 80}, {"port": 53, "protocol": "UDP"}]},
            });
            Arc::new(serde_json::from_value(value).expect("a service"))
        };
        Sources {
            config_maps: [("cm".to_owned(), Some(Arc::new(map))), ("gone".to_owned(), None)].into(),
            secrets: [("sec".to_owned(), Some(Arc::new(secret)))].into(),
            env_files: [(("v".to_owned(), "f".to_owned()), Ok(Some("A='one'".to_owned())))].into(),
            services: vec![
                service("web-app", "ns", "10.96.0.7"),
                service("other", "elsewhere", "10.96.0.8"),
                service("headless", "ns", "None"),
                service("kubernetes", "default", "10.96.0.1"),
            ],
            node: NodeView {
                storage: StorageDirs::default(),
                kubelet: KubeletDirs::default(),
                exec_limits: ExecLimits::default(),
                ips: vec!["192.0.2.1".to_owned()],
                allocatable: [("cpu".to_owned(), Quantity("2".to_owned()))].into(),
            },
            ..Sources::default()
        }
    }

    fn value(env: serde_json::Value) -> Result<Option<String>, ConfigError> {
        let pod = pod(json!({"name": "c", "env": env, "resources": {"requests": {"memory": "64Mi"}}}));
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        environment(&pod, container, &sources(), &["10.244.1.2".to_owned()]).map(|e| e.get("V").map(str::to_owned))
    }

    #[test]
    fn values_from_every_source() {
        let from = |source: serde_json::Value| json!([{"name": "V", "valueFrom": source}]);
        let table = [
            (json!([{"name": "V", "value": "x"}]), Some("x")),
            (json!([{"name": "A", "value": "1"}, {"name": "V", "value": "$(A)-$(B)-$$(A)"}]), Some("1-$(B)-$(A)")),
            (json!([{"name": "V", "value": "$(WEB_APP_SERVICE_HOST)"}]), Some("10.96.0.7")),
            (json!([{"name": "V", "value": "$(KUBERNETES_PORT_53_UDP)"}]), Some("udp://10.96.0.1:53")),
            (json!([{"name": "V", "value": "$(OTHER_SERVICE_HOST)"}]), Some("$(OTHER_SERVICE_HOST)")),
            (from(json!({"fieldRef": {"fieldPath": "metadata.labels['app']"}})), Some("x")),
            (from(json!({"fieldRef": {"fieldPath": "status.podIP"}})), Some("10.244.1.2")),
            (from(json!({"fieldRef": {"fieldPath": "status.hostIP"}})), Some("192.0.2.1")),
            (from(json!({"resourceFieldRef": {"resource": "requests.memory", "divisor": "1Mi"}})), Some("64")),
            (from(json!({"resourceFieldRef": {"resource": "limits.cpu"}})), Some("2")),
            (from(json!({"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}})), Some("1024")),
            (from(json!({"configMapKeyRef": {"name": "cm", "key": "b"}})), Some("2")),
            (from(json!({"configMapKeyRef": {"name": "gone", "key": "b", "optional": true}})), None),
            (from(json!({"secretKeyRef": {"name": "sec", "key": "pw"}})), Some("secret")),
            (from(json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": "A"}})), Some("one")),
            (from(json!({"fileKeyRef": {"volumeName": "v", "path": "g", "key": "A", "optional": true}})), None),
        ];
        for (env, expected) in table {
            assert_eq!(value(env.clone()), Ok(expected.map(str::to_owned)), "{env}");
        }
    }

    #[test]
    fn zero_limit_defaults_to_the_pods_or_the_nodes() {
        let pod = pod(json!({"name": "c", "resources": {"limits": {"cpu": "0", "memory": "0"}}}));
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        let mut node = sources().node;
        node.allocatable.insert("hugepages-2Mi".to_owned(), Quantity("4Mi".to_owned()));
        for (resource, expected) in [("cpu", "2"), ("memory", "1073741824"), ("hugepages-2Mi", "0")] {
            let field = ResourceFieldSelector { resource: format!("limits.{resource}"), ..Default::default() };
            assert_eq!(resource_value(&pod, container, &field, &node).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn errors_name_missing_reference() {
        let from = |source: serde_json::Value| json!([{"name": "V", "valueFrom": source}]);
        let table = [
            (from(json!({"configMapKeyRef": {"name": "gone", "key": "b"}})), "configmap \"gone\" not found"),
            (from(json!({"configMapKeyRef": {"name": "cm", "key": "z"}})), "couldn't find key z in ConfigMap ns/cm"),
            (from(json!({"secretKeyRef": {"name": "sec", "key": "z"}})), "couldn't find key z in Secret ns/sec"),
            (from(json!({"secretKeyRef": {"name": "nil", "key": "z"}})), "secret \"nil\" not found"),
            (
                from(json!({"fileKeyRef": {"volumeName": "v", "path": "f", "key": "B"}})),
                "file \"f\" of volume \"v\": couldn't find key B",
            ),
        ];
        for (env, expected) in table {
            assert_eq!(value(env), Err(ConfigError(expected.to_owned())));
        }
    }

    #[test]
    fn annotations_are_quoted_as_readers_expect() {
        for (text, expected) in [
            ("", r#""""#),
            ("{\"a\":\"b\\n\"}\n", r#""{\"a\":\"b\\n\"}\n""#),
            ("\u{1}\t", r#""\x01\t""#),
            ("สวัสดี e\u{301}", "\"สวัสดี e\u{301}\""),
        ] {
            assert_eq!(quoted(text), expected);
        }
    }

    #[test]
    fn env_from_takes_a_prefix() {
        let pod = pod(json!({"name": "c", "envFrom": [
            {"prefix": "P_", "configMapRef": {"name": "cm"}}, {"secretRef": {"name": "sec"}},
        ]}));
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        let env = environment(&pod, container, &Sources { services: Vec::new(), ..sources() }, &[]).expect("env");
        let pairs: Vec<String> = env.into_pairs().into_iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(pairs, ["P_a=1", "P_b=2", "pw=secret"]);
        assert_eq!(references(container), (vec!["cm".to_owned()], vec!["sec".to_owned()]));
    }

    #[test]
    fn replaces_each_invalid_utf8_byte() {
        assert_eq!(as_text(b"a\xff\xc3\xa4\xe2\x82b"), "a\u{fffd}\u{e4}\u{fffd}\u{fffd}b");
    }

    /// The environment of a container that can refer to the config maps `big` (100 KiB) and `huge` (200 KiB).
    fn large_environment(container: serde_json::Value) -> Result<usize, String> {
        let pod = pod(container);
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        let mut sources = sources();
        for (name, key, size) in [("big", "k", 100 << 10), ("huge", "h", 200 << 10)] {
            let map = serde_json::from_value(json!({"data": {key: "x".repeat(size)}})).expect("a config map");
            sources.config_maps.insert(name.to_owned(), Some(Arc::new(map)));
        }
        let env = environment(&pod, container, &sources, &[]).map_err(|error| error.0)?;
        Ok(env.into_pairs().iter().map(|(_, value)| value.len()).sum())
    }

    #[test]
    fn rejects_an_environment_that_exec_would_refuse() {
        let list = |count: usize, item: &dyn Fn(usize) -> serde_json::Value| (0..count).map(item).collect::<Vec<_>>();
        // `Vn` has 2^n bytes, so `V17` is the first to exceed 128 KiB with its name.
        let doubling = list(22, &|n| match n {
            0 => json!({"name": "V0", "value": "x"}),
            n => json!({"name": format!("V{n}"), "value": format!("$(V{0})$(V{0})", n - 1)}),
        });
        let big = json!({"configMapKeyRef": {"name": "big", "key": "k"}});
        let copies = list(30, &|n| json!({"name": format!("V{n}"), "valueFrom": big}));
        let rewrites = list(1000, &|_| json!({"name": "V", "valueFrom": big}));
        let prefixes = list(30, &|n| json!({"prefix": format!("P{n}"), "configMapRef": {"name": "big"}}));
        for (field, value, expected) in [
            ("env", json!(doubling), "environment variable \"V17\" is longer than"),
            ("env", json!(copies), "the environment is larger than"),
            ("env", json!(rewrites), "copy more than"),
            ("envFrom", json!(prefixes), "the environment is larger than"),
            ("envFrom", json!([{"configMapRef": {"name": "huge"}}]), "environment variable \"h\" is longer than"),
        ] {
            let error = large_environment(json!({"name": "c", field: value})).expect_err(expected);
            assert!(error.contains(expected) && !error.contains("xxx"), "{error}");
        }
    }

    #[test]
    fn accepts_an_environment_that_exec_accepts() {
        // The kernel counts the name, "=" and the terminating NUL.
        let longest = |extra: usize| {
            let value = "x".repeat((128 << 10) - 3 + extra);
            json!({"name": "c", "env": [{"name": "V", "value": value}]})
        };
        assert!(large_environment(longest(0)).is_ok() && large_environment(longest(1)).is_err());
        let repeated = vec![json!({"configMapRef": {"name": "big"}}); 5000];
        assert!(large_environment(json!({"name": "c", "envFrom": repeated})).is_ok_and(|size| size < 101 << 10));
        let (from, env) = (json!([{"configMapRef": {"name": "huge"}}]), json!([{"name": "h", "value": "short"}]));
        assert!(large_environment(json!({"name": "c", "envFrom": from, "env": env})).is_ok());
    }

    #[test]
    fn service_link_overflow_error_suggests_fix() {
        let service = |n: usize| {
            let metadata = json!({"name": format!("{n}-{}", "s".repeat(55)), "namespace": "ns"});
            let value = json!({"metadata": metadata, "spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
            Arc::new(serde_json::from_value::<Service>(value).expect("a service"))
        };
        let sources = Sources { services: (0..3500).map(service).collect(), ..Sources::default() };
        let pod = pod(json!({"name": "c"}));
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        let error = environment(&pod, container, &sources, &[]).map(drop).expect_err("too large");
        assert!(error.0.contains("enableServiceLinks: false"), "{error}");
    }
}
