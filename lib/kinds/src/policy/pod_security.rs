//! Pod Security Admission: evaluates pods against the Pod Security Standards that namespace labels select.
//! <https://kubernetes.io/docs/concepts/security/pod-security-standards/>

use std::{
    collections::BTreeSet,
    fmt::{Display, Formatter},
};

use api::{
    json::{is_true, items, str_field},
    meta,
    validation::field::{Errors, Path},
};
use serde_json::Value;

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

const LEVELS: [(&str, Level); 3] =
    [("privileged", Level::Privileged), ("baseline", Level::Baseline), ("restricted", Level::Restricted)];

/// What happens on a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The pod is rejected.
    Enforce,
    /// The client gets a warning.
    Warn,
    /// The audit event is annotated.
    Audit,
}

/// A level at a Kubernetes version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standard {
    level: Level,
    /// The x of `v1.x`, or [`LATEST`].
    minor: u32,
}

const LATEST: u32 = u32::MAX;

/// The standards for namespaces without labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultStandards {
    pub enforce: Standard,
    pub warn: Standard,
    pub audit: Standard,
}

impl Default for DefaultStandards {
    fn default() -> Self {
        let privileged = Standard { level: Level::Privileged, minor: LATEST };
        Self { enforce: privileged, warn: privileged, audit: privileged }
    }
}

impl Display for Standard {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let (name, _) = LEVELS[self.level as usize];
        match self.minor {
            LATEST => write!(f, "{name}:latest"),
            minor => write!(f, "{name}:v1.{minor}"),
        }
    }
}

impl Standard {
    /// Returns a namespace's standard for a mode, from its labels or the defaults. Without a `warn` label, warnings
    /// follow a stricter `enforce` label.
    pub fn for_namespace(namespace: &Value, mode: Mode, defaults: &DefaultStandards) -> Standard {
        let labels = meta::labels(namespace);
        let label_value =
            |key: &str| labels?.iter().find(|(label, _)| label.strip_prefix(LABEL_PREFIX) == Some(key))?.1.as_str();
        let enforced = Standard {
            // An invalid level fails closed.
            level: label_value("enforce")
                .map_or(defaults.enforce.level, |name| level(name).unwrap_or(Level::Restricted)),
            minor: label_value("enforce-version")
                .map_or(defaults.enforce.minor, |version| minor(version).unwrap_or(LATEST)),
        };
        let (label, version, defaults) = match mode {
            Mode::Enforce => return enforced,
            Mode::Warn => ("warn", "warn-version", defaults.warn),
            Mode::Audit => ("audit", "audit-version", defaults.audit),
        };
        let version = label_value(version).map(|version| minor(version).unwrap_or(LATEST));
        let has_enforce_label = label_value("enforce").is_some_and(|name| level(name).is_some());
        match label_value(label) {
            Some(name) => {
                let level = level(name).unwrap_or(Level::Privileged);
                Standard { level, minor: version.unwrap_or(defaults.minor) }
            }
            None if mode == Mode::Warn && has_enforce_label && enforced.level > defaults.level => {
                Standard { minor: version.unwrap_or(enforced.minor), ..enforced }
            }
            None => Standard { minor: version.unwrap_or(defaults.minor), ..defaults },
        }
    }

    /// Returns whether this standard may reject pods that `before` admitted.
    pub fn may_reject_after(&self, before: &Standard) -> bool {
        self.level > Level::Privileged && (self.minor != before.minor || self.level > before.level)
    }

    /// Parses a level and version, which default to privileged and latest. The caller prefixes an error with the mode's
    /// field name, as in `enforce: …` or `enforce-version: …`.
    pub fn parse(name: &str, version: &str) -> Result<Standard, String> {
        let parsed_level = if name.is_empty() { Some(Level::Privileged) } else { level(name) };
        let parsed_minor = if version.is_empty() { Some(LATEST) } else { minor(version) };
        match (parsed_level, parsed_minor) {
            (Some(level), Some(minor)) => Ok(Standard { level, minor }),
            (None, _) => Err(format!(": {name:?} must be one of privileged, baseline, restricted")),
            (_, None) => Err(format!("-version: {version:?} must be \"latest\" or \"v1.x\"")),
        }
    }

    /// Returns the violations of a pod or pod template.
    pub fn violations(self, pod: &Value) -> Vec<Violation> {
        if self.level == Level::Privileged {
            return Vec::new();
        }
        let subject = PodUnderCheck { metadata: &pod["metadata"], spec: &pod["spec"], standard: self };
        let rules_for = |rules: &'static [Rule], level| {
            let applies = move |rule: &&Rule| self.level >= level && self.minor >= rule.since;
            rules.iter().filter(applies)
        };
        let strict = rules_for(&RESTRICTED, Level::Restricted);
        let is_not_overridden = |rule: &&Rule| !strict.clone().any(|strict| strict.overrides == rule.name);
        let applicable = rules_for(&BASELINE, Level::Baseline).filter(is_not_overridden).chain(strict.clone());
        applicable.filter_map(|rule| Some(Violation { name: rule.name, detail: (rule.check)(&subject)? })).collect()
    }
}

fn level(name: &str) -> Option<Level> {
    LEVELS.into_iter().find_map(|(level_name, level)| (level_name == name).then_some(level))
}

fn minor(version: &str) -> Option<u32> {
    match version {
        "latest" => Some(LATEST),
        version => version.strip_prefix("v1.")?.parse().ok().filter(|minor| version == format!("v1.{minor}")),
    }
}

/// Validates a namespace's new or changed Pod Security labels.
pub fn check_labels(errors: &mut Errors, namespace: &Value, old: &Value) {
    let path = Path::root("metadata.labels");
    for mode in ["audit", "enforce", "warn"] {
        let (level_key, version_key) = (format!("{LABEL_PREFIX}{mode}"), format!("{LABEL_PREFIX}{mode}-version"));
        let new = |key: &str| meta::label(namespace, key).filter(|value| meta::label(old, key) != Some(*value));
        if let Some(value) = new(&version_key).filter(|value| minor(value).is_none()) {
            errors.invalid_str(&path.key(&version_key), value, "must be \"latest\" or \"v1.x\"");
        }
        if let Some(value) = new(&level_key).filter(|value| level(value).is_none()) {
            errors.invalid_str(&path.key(&level_key), value, "must be one of privileged, baseline, restricted");
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    pub name: &'static str,
    detail: String,
}

impl Display for Violation {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.name, self.detail)
    }
}

struct Rule {
    name: &'static str,
    /// The Kubernetes minor version that introduced it.
    since: u32,
    /// The name of the baseline rule that it overrides, or empty.
    overrides: &'static str,
    check: fn(&PodUnderCheck<'_>) -> Option<String>,
}

const fn rule(name: &'static str, since: u32, check: fn(&PodUnderCheck<'_>) -> Option<String>) -> Rule {
    Rule { name, since, overrides: "", check }
}

const NON_DEFAULT_CAPABILITIES: &str = "non-default capabilities";
const HOST_PATHS: &str = "hostPath volumes";
const SECCOMP: &str = "seccompProfile";

const BASELINE: [Rule; 12] = [
    rule("forbidden AppArmor profile", 0, unconfined_by_apparmor),
    rule(NON_DEFAULT_CAPABILITIES, 0, non_default_capabilities),
    rule("host namespaces", 0, host_namespaces),
    rule(HOST_PATHS, 0, host_paths),
    rule("hostPort", 0, host_ports),
    rule("probe or lifecycle host", 34, probe_hosts),
    rule("privileged", 0, privileged),
    rule("procMount", 0, proc_mount),
    rule("seLinuxOptions", 0, selinux),
    rule(SECCOMP, 0, unconfined_by_seccomp),
    rule("forbidden sysctls", 0, sysctls),
    rule("hostProcess", 0, host_processes),
];

const RESTRICTED: [Rule; 6] = [
    rule("allowPrivilegeEscalation != false", 8, escalation),
    Rule { overrides: NON_DEFAULT_CAPABILITIES, ..rule("unrestricted capabilities", 22, capabilities) },
    Rule { overrides: HOST_PATHS, ..rule("restricted volume types", 0, volume_types) },
    rule("runAsNonRoot != true", 0, run_as_non_root_rule),
    rule("runAsUser=0", 23, run_as_user_rule),
    Rule { overrides: SECCOMP, ..rule(SECCOMP, 19, without_seccomp) },
];

/// A pod under evaluation.
struct PodUnderCheck<'v> {
    metadata: &'v Value,
    spec: &'v Value,
    standard: Standard,
}

impl<'v> PodUnderCheck<'v> {
    fn containers(&self) -> impl Iterator<Item = &'v Value> {
        let spec = self.spec;
        ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(move |key| items(spec, key))
    }

    /// Returns the names of the containers whose security context matches.
    fn containers_matching(&self, predicate: impl Fn(&Value) -> bool) -> Vec<&'v str> {
        self.containers()
            .filter(|item| predicate(&item["securityContext"]))
            .map(|item| str_field(item, "name"))
            .collect()
    }

    fn pod_context(&self) -> &'v Value {
        &self.spec["securityContext"]
    }

    /// Reports the containers whose security context is forbidden.
    fn check_containers(&self, detail: &str, is_forbidden: impl Fn(&Value) -> bool) -> Option<String> {
        describe(None, &self.containers_matching(is_forbidden), detail)
    }

    /// Reports the pod and containers whose security context is forbidden.
    fn check_pod_and_containers(&self, detail: &str, is_forbidden: impl Fn(&Value) -> bool) -> Option<String> {
        let conjunction = is_forbidden(self.pod_context()).then_some("and");
        describe(conjunction, &self.containers_matching(is_forbidden), detail)
    }

    /// Returns whether the exemptions for Windows pods apply, which the standards have since v1.25.
    fn is_windows(&self) -> bool {
        self.standard.minor >= 25 && str_field(&self.spec["os"], "name") == "windows"
    }

    /// Returns whether the exemptions for pods with a user namespace apply, which the standards have since v1.35. Root
    /// in such a pod is unprivileged on the host.
    fn has_user_namespace(&self) -> bool {
        self.standard.minor >= 35 && self.spec["hostUsers"] == false
    }
}

/// Formats `pod and containers "a", "b" must …`. `pod` is the word after "pod" ("and" or "or"), or `None` if the
/// message names only containers.
fn describe(pod: Option<&str>, containers: &[&str], detail: &str) -> Option<String> {
    match (pod, containers) {
        (None, []) => None,
        (Some(_), []) => Some(format!("pod {detail}")),
        (None, names) => Some(format!("{} {detail}", quoted_with_noun("container", names))),
        (Some(conjunction), names) => {
            Some(format!("pod {conjunction} {} {detail}", quoted_with_noun("container", names)))
        }
    }
}

/// `volume "a"`, or `volumes "a", "b"`
fn quoted_with_noun<T: Display>(noun: &str, names: &[T]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("\"{name}\"")).collect();
    format!("{noun}{} {}", plural(names.len()), quoted.join(", "))
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

fn quoted_list(names: &BTreeSet<&str>) -> String {
    names.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ")
}

fn host_namespaces(pod: &PodUnderCheck<'_>) -> Option<String> {
    let keys = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|key| is_true(pod.spec, key));
    let found: Vec<String> = keys.map(|key| format!("{key}=true")).collect();
    (!found.is_empty()).then(|| found.join(", "))
}

fn privileged(pod: &PodUnderCheck<'_>) -> Option<String> {
    pod.check_containers("must not set securityContext.privileged=true", |security| is_true(security, "privileged"))
}

fn host_processes(pod: &PodUnderCheck<'_>) -> Option<String> {
    let is_forbidden = |security: &Value| is_true(&security["windowsOptions"], "hostProcess");
    pod.check_pod_and_containers("must not set securityContext.windowsOptions.hostProcess=true", is_forbidden)
}

/// The default capabilities of container runtimes.
const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Reports added capabilities other than the allowed ones.
fn check_added_capabilities(pod: &PodUnderCheck<'_>, allowed: &[&str]) -> Option<String> {
    let forbidden_capabilities = |security: &Value| {
        let names = items(&security["capabilities"], "add").iter().filter_map(Value::as_str);
        names.filter(|name| !allowed.contains(name)).map(str::to_owned).collect::<Vec<String>>()
    };
    let invalid: Vec<String> =
        pod.containers().flat_map(|item| forbidden_capabilities(&item["securityContext"])).collect();
    let invalid = quoted_list(&invalid.iter().map(String::as_str).collect());
    pod.check_containers(&format!("must not include {invalid} in securityContext.capabilities.add"), |security| {
        !forbidden_capabilities(security).is_empty()
    })
}

fn non_default_capabilities(pod: &PodUnderCheck<'_>) -> Option<String> {
    check_added_capabilities(pod, &DEFAULT_CAPABILITIES)
}

fn capabilities(pod: &PodUnderCheck<'_>) -> Option<String> {
    if pod.is_windows() {
        return None;
    }
    let drops_all = |security: &Value| items(&security["capabilities"], "drop").iter().any(|name| name == "ALL");
    let missing_drop =
        pod.check_containers("must set securityContext.capabilities.drop=[\"ALL\"]", |security| !drops_all(security));
    let found: Vec<String> =
        [missing_drop, check_added_capabilities(pod, &["NET_BIND_SERVICE"])].into_iter().flatten().collect();
    (!found.is_empty()).then(|| found.join("; "))
}

fn host_paths(pod: &PodUnderCheck<'_>) -> Option<String> {
    let volumes = items(pod.spec, "volumes").iter().filter(|volume| volume.get("hostPath").is_some());
    let names: Vec<&str> = volumes.map(|volume| str_field(volume, "name")).collect();
    (!names.is_empty()).then(|| quoted_with_noun("volume", &names))
}

fn volume_types(pod: &PodUnderCheck<'_>) -> Option<String> {
    const ALLOWED_VOLUME_KEYS: [&str; 10] = [
        "name",
        "configMap",
        "csi",
        "downwardAPI",
        "emptyDir",
        "ephemeral",
        "image",
        "persistentVolumeClaim",
        "projected",
        "secret",
    ];
    let kind = |volume: &'_ Value| {
        let kind = volume.as_object()?.keys().find(|key| !ALLOWED_VOLUME_KEYS.contains(&key.as_str()))?;
        Some((str_field(volume, "name").to_owned(), kind.clone()))
    };
    let (names, kinds): (Vec<String>, BTreeSet<String>) = items(pod.spec, "volumes").iter().filter_map(kind).unzip();
    let (verb, kinds) = (if names.len() == 1 { "uses" } else { "use" }, Vec::from_iter(kinds));
    (!names.is_empty()).then(|| {
        format!("{} {verb} {}", quoted_with_noun("volume", &names), quoted_with_noun("restricted volume type", &kinds))
    })
}

fn host_ports(pod: &PodUnderCheck<'_>) -> Option<String> {
    let host_ports_of = |container: &Value| {
        let ports = items(container, "ports").iter().filter_map(|port| port["hostPort"].as_i64());
        ports.filter(|port| *port != 0).collect::<BTreeSet<i64>>()
    };
    let offenders: Vec<&Value> = pod.containers().filter(|container| !host_ports_of(container).is_empty()).collect();
    let ports: BTreeSet<i64> = offenders.iter().flat_map(|container| host_ports_of(container)).collect();
    let port_strings: Vec<String> = ports.iter().map(i64::to_string).collect();
    describe_usage(&offenders, &format!("hostPort{} {}", plural(ports.len()), port_strings.join(", ")))
}

/// Formats `containers "a", "b" use …`.
fn describe_usage(containers: &[&Value], usage: &str) -> Option<String> {
    let names: Vec<&str> = containers.iter().map(|container| str_field(container, "name")).collect();
    describe(None, &names, &format!("{} {usage}", if names.len() == 1 { "uses" } else { "use" }))
}

/// Rejects probes and hooks that make the kubelet contact another host.
fn probe_hosts(pod: &PodUnderCheck<'_>) -> Option<String> {
    const HANDLER_PATHS: [&str; 5] =
        ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];
    let hosts_of = |container: &Value| {
        let handlers = HANDLER_PATHS.iter().filter_map(|pointer| container.pointer(pointer));
        let hosts =
            handlers.flat_map(|item| [str_field(&item["httpGet"], "host"), str_field(&item["tcpSocket"], "host")]);
        hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect::<Vec<String>>()
    };
    let offenders: Vec<&Value> = pod.containers().filter(|container| !hosts_of(container).is_empty()).collect();
    let hosts: BTreeSet<String> = offenders.iter().flat_map(|container| hosts_of(container)).collect();
    describe_usage(&offenders, &quoted_with_noun("probe or lifecycle host", &Vec::from_iter(hosts)))
}

fn unconfined_by_apparmor(pod: &PodUnderCheck<'_>) -> Option<String> {
    let detail = "must not set AppArmor profile type to \"Unconfined\"";
    let is_forbidden = |security: &Value| str_field(&security["appArmorProfile"], "type") == "Unconfined";
    let annotation = |name: &str| {
        let key = format!("container.apparmor.security.beta.kubernetes.io/{name}");
        pod.metadata["annotations"].get(key).is_some_and(|profile| profile == "unconfined")
    };
    let offenders =
        pod.containers().filter(|item| is_forbidden(&item["securityContext"]) || annotation(str_field(item, "name")));
    let names: Vec<&str> = offenders.map(|item| str_field(item, "name")).collect();
    describe(is_forbidden(pod.pod_context()).then_some("and"), &names, detail)
}

fn selinux(pod: &PodUnderCheck<'_>) -> Option<String> {
    let is_allowed = |kind: &str| {
        ["", "container_t", "container_init_t", "container_kvm_t"].contains(&kind)
            || kind == "container_engine_t" && pod.standard.minor >= 31
    };
    // Returns the forbidden type, if any, and whether `user` and `role` are set.
    let options = |security: &Value| {
        let value = |key| str_field(&security["seLinuxOptions"], key).to_owned();
        (Some(value("type")).filter(|kind| !is_allowed(kind)), !value("user").is_empty(), !value("role").is_empty())
    };
    let all_options: Vec<_> = [pod.pod_context()]
        .into_iter()
        .chain(pod.containers().map(|item| &item["securityContext"]))
        .map(options)
        .collect();
    let kinds: BTreeSet<&str> = all_options.iter().filter_map(|(kind, ..)| kind.as_deref()).collect();
    let mut details = Vec::new();
    if !kinds.is_empty() {
        details.push(format!("type{} {}", plural(kinds.len()), quoted_list(&kinds)));
    }
    if all_options.iter().any(|(_, user, _)| *user) {
        details.push("user may not be set".to_owned());
    }
    if all_options.iter().any(|(.., role)| *role) {
        details.push("role may not be set".to_owned());
    }
    pod.check_pod_and_containers(
        &format!("set forbidden securityContext.seLinuxOptions: {}", details.join("; ")),
        |security| options(security) != (None, false, false),
    )
}

fn proc_mount(pod: &PodUnderCheck<'_>) -> Option<String> {
    // The restricted level has no user namespace exception.
    if pod.has_user_namespace() && pod.standard.level < Level::Restricted {
        return None;
    }
    pod.check_containers("must not set securityContext.procMount to \"Unmasked\"", |security| {
        !["", "Default"].contains(&str_field(security, "procMount"))
    })
}

fn seccomp(security: &Value) -> &str {
    str_field(&security["seccompProfile"], "type")
}

fn unconfined_by_seccomp(pod: &PodUnderCheck<'_>) -> Option<String> {
    let detail = "must not set securityContext.seccompProfile.type to \"Unconfined\"";
    pod.check_pod_and_containers(detail, |security| seccomp(security) == "Unconfined")
}

fn without_seccomp(pod: &PodUnderCheck<'_>) -> Option<String> {
    let detail = "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
    let pod_profile_unset = seccomp(pod.pod_context()).is_empty() && !pod.is_windows();
    let unset_containers = || {
        if pod_profile_unset { pod.containers_matching(|security| seccomp(security).is_empty()) } else { Vec::new() }
    };
    unconfined_by_seccomp(pod).or_else(|| {
        let unset_containers = unset_containers();
        describe((!unset_containers.is_empty()).then_some("or"), &unset_containers, detail)
    })
}

fn sysctls(pod: &PodUnderCheck<'_>) -> Option<String> {
    /// Each with the minor version since which it is safe.
    const SAFE_SYSCTLS: [(&str, u32); 14] = [
        ("kernel.shm_rmid_forced", 0),
        ("net.ipv4.ip_local_port_range", 0),
        ("net.ipv4.ip_unprivileged_port_start", 0),
        ("net.ipv4.ping_group_range", 0),
        ("net.ipv4.tcp_syncookies", 0),
        ("net.ipv4.ip_local_reserved_ports", 27),
        ("net.ipv4.tcp_fin_timeout", 29),
        ("net.ipv4.tcp_keepalive_intvl", 29),
        ("net.ipv4.tcp_keepalive_probes", 29),
        ("net.ipv4.tcp_keepalive_time", 29),
        ("net.ipv4.tcp_rmem", 32),
        ("net.ipv4.tcp_wmem", 32),
        ("net.ipv4.tcp_notsent_lowat", 37),
        ("net.ipv4.tcp_slow_start_after_idle", 37),
    ];
    let is_safe = |name: &str| SAFE_SYSCTLS.iter().any(|(safe, since)| *safe == name && pod.standard.minor >= *since);
    let names = items(pod.pod_context(), "sysctls").iter().map(|item| str_field(item, "name"));
    let found: Vec<&str> = names.filter(|name| !is_safe(name)).collect();
    (!found.is_empty()).then(|| found.join(", "))
}

fn escalation(pod: &PodUnderCheck<'_>) -> Option<String> {
    let is_forbidden = |security: &Value| !pod.is_windows() && security["allowPrivilegeEscalation"] != false;
    pod.check_containers("must set securityContext.allowPrivilegeEscalation=false", is_forbidden)
}

fn run_as_non_root_rule(pod: &PodUnderCheck<'_>) -> Option<String> {
    if pod.has_user_namespace() {
        return None;
    }
    let run_as_non_root = |security: &Value| security["runAsNonRoot"].as_bool();
    let explicit = pod.check_pod_and_containers("must not set securityContext.runAsNonRoot=false", |security| {
        run_as_non_root(security) == Some(false)
    });
    explicit.or_else(|| {
        let unset_containers = if run_as_non_root(pod.pod_context()).is_none() {
            pod.containers_matching(|item| run_as_non_root(item).is_none())
        } else {
            Vec::new()
        };
        describe(
            (!unset_containers.is_empty()).then_some("or"),
            &unset_containers,
            "must set securityContext.runAsNonRoot=true",
        )
    })
}

fn run_as_user_rule(pod: &PodUnderCheck<'_>) -> Option<String> {
    pod.check_pod_and_containers("must not set runAsUser=0", |security| {
        !pod.has_user_namespace() && security["runAsUser"] == 0
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names(level: Level, minor: u32, spec: &Value) -> Vec<&'static str> {
        let violations = Standard { level, minor }.violations(&json!({"spec": spec}));
        violations.iter().map(|violation| violation.name).collect()
    }

    #[test]
    fn levels_are_cumulative() {
        let minimal = json!({"containers": [{"name": "c"}]});
        let compliant = json!({"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "c", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
            "volumes": [{"name": "v", "emptyDir": {}}]});
        let violating = json!({"hostNetwork": true, "volumes": [{"name": "v", "hostPath": {"path": "/"}}], "containers": [
            {"name": "c", "ports": [{"hostPort": 80}], "securityContext": {"privileged": true, "capabilities": {"add": ["NET_ADMIN"]}}}]});
        assert!(names(Level::Privileged, LATEST, &violating).is_empty());
        assert!(names(Level::Baseline, LATEST, &minimal).is_empty());
        assert!(names(Level::Restricted, LATEST, &compliant).is_empty());
        let mut restricted_violations = vec![
            "allowPrivilegeEscalation != false",
            "unrestricted capabilities",
            "runAsNonRoot != true",
            "seccompProfile",
        ];
        assert_eq!(names(Level::Restricted, LATEST, &minimal), restricted_violations);
        // The standard of v1.20 lacks "unrestricted capabilities", which came in v1.22.
        restricted_violations.remove(1);
        assert_eq!(names(Level::Restricted, 20, &minimal), restricted_violations);
        let baseline_violations = [NON_DEFAULT_CAPABILITIES, "host namespaces", HOST_PATHS, "hostPort", "privileged"];
        assert_eq!(names(Level::Baseline, LATEST, &violating), baseline_violations);
        assert!(
            names(Level::Restricted, LATEST, &violating)
                .iter()
                .all(|name| ![NON_DEFAULT_CAPABILITIES, HOST_PATHS].contains(name))
        );
    }

    #[test]
    fn reports_each_violation_once() {
        let container = |name: &str, security: Value| json!({"name": name, "securityContext": security});
        let root = json!({"runAsUser": 0, "runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}, "seccompProfile": {"type": "Localhost"}});
        let pod = json!({"spec": {"securityContext": {"runAsUser": 0},
            "containers": [container("a", root.clone()), container("b", root)]}});
        let standard = Standard { level: Level::Restricted, minor: LATEST };
        let messages: Vec<String> = standard.violations(&pod).iter().map(ToString::to_string).collect();
        let want = [
            "unrestricted capabilities (containers \"a\", \"b\" must not include \"CHOWN\" in securityContext.capabilities.add)",
            "runAsUser=0 (pod and containers \"a\", \"b\" must not set runAsUser=0)",
        ];
        assert_eq!(messages, want);
    }

    #[test]
    fn namespace_labels_select_standard() {
        let labelled = |labels: Value| json!({"metadata": {"labels": labels}});
        let baseline = labelled(json!({"pod-security.kubernetes.io/enforce": "baseline",
            "pod-security.kubernetes.io/enforce-version": "v1.30"}));
        let strict =
            DefaultStandards { enforce: Standard::parse("restricted", "").unwrap(), ..DefaultStandards::default() };
        let warned = labelled(json!({"pod-security.kubernetes.io/warn": "baseline",
            "pod-security.kubernetes.io/enforce": "privileged"}));
        for (namespace, defaults, enforced, warns) in [
            (&baseline, DefaultStandards::default(), "baseline:v1.30", "baseline:v1.30"),
            (&baseline, strict, "baseline:v1.30", "baseline:v1.30"),
            (&warned, strict, "privileged:latest", "baseline:latest"),
            (&labelled(json!({})), DefaultStandards::default(), "privileged:latest", "privileged:latest"),
            (&labelled(json!({})), strict, "restricted:latest", "privileged:latest"),
        ] {
            let standards =
                [Mode::Enforce, Mode::Warn].map(|mode| Standard::for_namespace(namespace, mode, &defaults).to_string());
            assert_eq!(standards, [enforced, warns], "{namespace}");
        }
        let standard = |level, version| Standard::parse(level, version).unwrap();
        for (before, after, may_reject) in [
            (standard("baseline", ""), standard("restricted", ""), true),
            (standard("restricted", ""), standard("baseline", ""), false),
            (standard("restricted", "v1.20"), standard("baseline", ""), true),
            (standard("baseline", ""), standard("baseline", ""), false),
            (standard("baseline", "v1.20"), standard("privileged", ""), false),
        ] {
            assert_eq!(after.may_reject_after(&before), may_reject, "{before} {after}");
        }
        let invalid = labelled(
            json!({"pod-security.kubernetes.io/warn": "odd", "pod-security.kubernetes.io/audit-version": "1.2"}),
        );
        for (old, count) in [(&baseline, 2), (&invalid, 0)] {
            let mut errors = Errors::new();
            check_labels(&mut errors, &invalid, old);
            assert_eq!(errors.causes.len(), count, "{:?}", errors.causes);
        }
    }
}
