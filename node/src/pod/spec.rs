//! Converts a pod spec to sandbox and container specs for the runtime. Pure.

use std::{collections::BTreeMap, path::PathBuf};

use api::{
    kinds::core::pod::is_sidecar,
    meta::quantity,
    scheduling::pod_requests::{ContainerAmounts, pod_total},
};
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodSpec, ResourceRequirements, SecurityContext},
    apimachinery::pkg::api::resource::Quantity,
};
use nix::sys::signal::Signal;
use shared::resources::{self, Resources as Amounts};

use crate::{
    paths::Paths,
    plugins::devices::DeviceEdits,
    podenv::{
        env::{ConfigError, Environment},
        ephemeral_containers, etc_files,
    },
    runtime::{
        Access, ContainerSpec, GroupsPolicy, Mount, Propagation, Qos, Resources, SandboxSpec, Seccomp, Security,
        UserSpec,
    },
};

/// Microseconds of one CPU accounting period.
const CPU_PERIOD_MICROS: u64 = 100_000;
/// The kernel refuses smaller quotas.
const MIN_CPU_QUOTA_MICROS: i64 = 1_000;
/// The default `terminationMessagePath`.
pub const TERMINATION_LOG: &str = "/dev/termination-log";

/// The PID limit per pod. A node may have as few as 32,000 PIDs, and a fork bomb must leave enough for the others.
const POD_PIDS_LIMIT: i64 = 4_096;

/// The priority class of pods that a node cannot work without.
const NODE_CRITICAL: &str = "system-node-critical";
/// The kubelet's OOM scores. Burstable containers lie between the two.
const GUARANTEED_OOM_SCORE: i32 = -997;
const BEST_EFFORT_OOM_SCORE: i32 = 1000;

/// The real-time signals, as the C library of most images numbers them.
const SIGRTMIN: i32 = 34;
const SIGRTMAX: i32 = 64;

/// Builds the sandbox spec, or fails for unsupported settings.
pub fn sandbox(pod: &Pod, log_dir: PathBuf, domain: &str) -> Result<SandboxSpec, String> {
    let meta = &pod.metadata;
    let spec = pod.spec.clone().unwrap_or_default();
    let security = spec.security_context.as_ref();
    let sysctls = security.and_then(|s| s.sysctls.as_ref()).into_iter().flatten();
    if spec.host_users == Some(false) {
        // The kubelet's message. Otherwise the pod would silently run with host users.
        return Err("the default runtime handler does not support user namespaces (hostUsers: false)".to_owned());
    }
    let hostname = etc_files::kernel_hostname(pod, domain);
    if hostname.len() > etc_files::FQDN_MAX {
        let (max, length) = (etc_files::FQDN_MAX, hostname.len());
        return Err(format!(
            "Failed to construct FQDN from pod hostname and cluster domain, FQDN {hostname} is too long ({max} characters is the \
             max, {length} characters requested)"
        ));
    }
    Ok(SandboxSpec {
        uid: meta.uid.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        namespace: meta.namespace.clone().unwrap_or_default(),
        hostname,
        host_network: spec.host_network.unwrap_or(false),
        host_pid: spec.host_pid.unwrap_or(false),
        host_ipc: spec.host_ipc.unwrap_or(false),
        share_process_namespace: spec.share_process_namespace.unwrap_or(false),
        sysctls: sysctls.map(|s| (s.name.clone(), s.value.clone())).collect(),
        log_dir,
        qos: qos_of(pod),
        resources: pod_cgroup(&spec),
    })
}

/// Returns the QoS class that the API server assigned.
fn qos_of(pod: &Pod) -> Qos {
    match pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
        Some("Guaranteed") => Qos::Guaranteed,
        Some("Burstable") => Qos::Burstable,
        _ => Qos::BestEffort,
    }
}

/// Converts millicores to CPU shares: 1024 per core, within the kernel's range.
fn cpu_shares_for(millis: i64) -> u64 {
    u64::try_from(millis.saturating_mul(1024) / 1000).unwrap_or(0).clamp(2, 262_144)
}

/// Converts millicores to microseconds per [`CPU_PERIOD_MICROS`].
fn cpu_quota_for(millis: i64) -> i64 {
    millis.saturating_mul(100).max(MIN_CPU_QUOTA_MICROS)
}

/// A missing request defaults to the limit.
fn request(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    let resources = resources?;
    let lookup = |map: &Option<BTreeMap<String, Quantity>>| map.as_ref()?.get(name).cloned();
    lookup(&resources.requests).or_else(|| lookup(&resources.limits))
}

fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    resources?.limits.as_ref()?.get(name).cloned()
}

/// Returns a container's cgroup limits. It inherits pod-level limits, because programs read only their own cgroup.
pub fn container_cgroup(spec: &PodSpec, container: &Container) -> Resources {
    let resources = container.resources.as_ref();
    let limit = |name: &str| limit(resources, name).or_else(|| limit(spec.resources.as_ref(), name));
    Resources {
        cpu_shares: Some(cpu_shares_for(request(resources, "cpu").as_ref().map(quantity::milli).unwrap_or(0))),
        cpu_quota: limit("cpu").as_ref().map(quantity::milli).filter(|n| *n > 0).map(cpu_quota_for),
        cpu_period: Some(CPU_PERIOD_MICROS),
        memory_limit: limit("memory").as_ref().map(quantity::units).filter(|n| *n > 0),
        pids_limit: None,
    }
}

/// Returns a container's resources, including inherited pod-level limits.
pub fn effective_resources(spec: &PodSpec, container: &Container) -> ResourceRequirements {
    let mut resources = container.resources.clone().unwrap_or_default();
    for name in ["cpu", "memory"] {
        if let Some(max) = limit(spec.resources.as_ref(), name) {
            resources.limits.get_or_insert_default().entry(name.to_owned()).or_insert(max);
        }
    }
    resources
}

/// Compares resources by value, ignoring notation.
pub fn same_resources<'a>(left: Option<&'a ResourceRequirements>, right: Option<&'a ResourceRequirements>) -> bool {
    let read = |resources: Option<&'a ResourceRequirements>| -> [BTreeMap<&'a str, quantity::Quantity>; 2] {
        let lists =
            resources.map_or([None, None], |resources| [resources.requests.as_ref(), resources.limits.as_ref()]);
        lists.map(|list| {
            list.into_iter().flatten().map(|(name, amount)| (name.as_str(), resources::parse(amount))).collect()
        })
    };
    left == right || read(left) == read(right)
}

/// The pod's cgroup. Its weight is that of the requests that the scheduler reserves. It has a limit where the pod names
/// one, or where every container does.
pub fn pod_cgroup(spec: &PodSpec) -> Resources {
    let (pod_limits, summed_limits) = (limits(spec.resources.as_ref()), container_limits(spec));
    let overhead = Amounts::parse(spec.overhead.as_ref());
    let pod_limit = |amount: fn(&Amounts) -> i64| {
        let is_limited = |container: &Container| amount(&limits(container.resources.as_ref())) > 0;
        let all_are_limited = regular_containers(spec).chain(spec.init_containers.iter().flatten()).all(is_limited);
        let limit = [Some(amount(&pod_limits)), all_are_limited.then(|| amount(&summed_limits))];
        limit.into_iter().flatten().find(|limit| *limit > 0).map(|limit| limit.saturating_add(amount(&overhead)))
    };
    Resources {
        cpu_shares: Some(cpu_shares_for(Amounts::of_spec(spec, Amounts::default()).milli_cpu)),
        cpu_quota: pod_limit(|amounts: &Amounts| amounts.milli_cpu).map(cpu_quota_for),
        cpu_period: Some(CPU_PERIOD_MICROS),
        memory_limit: pod_limit(|amounts: &Amounts| amounts.memory),
        pids_limit: Some(POD_PIDS_LIMIT),
    }
}

/// The limits of the containers that run at the same time, added up.
pub fn container_limits(spec: &PodSpec) -> Amounts {
    aggregate(spec, limits)
}

fn limits(resources: Option<&ResourceRequirements>) -> Amounts {
    Amounts::parse(resources.and_then(|resources| resources.limits.as_ref()))
}

fn requests(resources: Option<&ResourceRequirements>) -> Amounts {
    Amounts::parse(resources.and_then(|resources| resources.requests.as_ref()))
}

/// The most that a pod's containers take at a time, without pod-level resources and overhead.
fn aggregate(spec: &PodSpec, amounts: fn(Option<&ResourceRequirements>) -> Amounts) -> Amounts {
    let share =
        |c: &Container| ContainerAmounts { amounts: amounts(c.resources.as_ref()), is_sidecar: restarts_always(c) };
    let none = Amounts::default();
    pod_total(spec.init_containers.iter().flatten().map(share), regular_containers(spec).map(share), &none, &none)
}

/// The containers that are neither init containers nor ephemeral ones.
fn regular_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().filter(|container| ephemeral_containers::find(spec, &container.name).is_none())
}

/// An init container that always restarts is a sidecar.
fn restarts_always(container: &Container) -> bool {
    is_sidecar(container.restart_policy.as_deref())
}

/// A container's inputs other than its spec.
pub struct ContainerInputs {
    pub attempt: u32,
    pub image: String,
    pub env: Environment,
    pub mounts: Vec<Mount>,
    pub devices: DeviceEdits,
    pub log_path: PathBuf,
    /// Bytes of memory that the node has; the out-of-memory score is relative to it.
    pub node_memory_bytes: i64,
    pub paths: Paths,
}

pub fn container(pod: &Pod, container: &Container, inputs: ContainerInputs) -> Result<ContainerSpec, ConfigError> {
    let spec = pod.spec.as_ref().ok_or_else(|| ConfigError("the pod has no spec".to_owned()))?;
    let (command, args) = inputs.env.expand_command(container)?;
    let unexpanded = container.command.iter().chain(&container.args).flatten().next();
    // Errors name the program as the spec does, since its expansion may contain a Secret's value.
    let program_name = unexpanded.filter(|unexpanded| Some(*unexpanded) != command.first().or(args.first())).cloned();
    Ok(ContainerSpec {
        pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        name: container.name.clone(),
        attempt: inputs.attempt,
        image: inputs.image,
        command,
        args,
        program_name,
        working_dir: container.working_dir.clone().filter(|d| !d.is_empty()).map(PathBuf::from),
        mounts: inputs.mounts,
        edits: inputs.devices.edits,
        user: user(spec, container),
        security: security(spec, container, &inputs.paths)?,
        resources: container_cgroup(spec, container),
        oom_score_adj: Some(oom_score(pod, container, inputs.node_memory_bytes)),
        tty: container.tty.unwrap_or(false),
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        target_container: ephemeral_containers::find(spec, &container.name)
            .and_then(|c| c.target_container_name.clone()),
        log_path: inputs.log_path,
        env: inputs.devices.env.into_iter().chain(inputs.env.into_pairs()).collect(),
    })
}

/// Returns `oom_score_adj`: the larger the share of node memory requested, the lower.
fn oom_score(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i32 {
    let Some(spec) = &pod.spec else { return BEST_EFFORT_OOM_SCORE };
    match qos_of(pod) {
        _ if spec.priority_class_name.as_deref() == Some(NODE_CRITICAL) => GUARANTEED_OOM_SCORE,
        Qos::Guaranteed => GUARANTEED_OOM_SCORE,
        Qos::BestEffort => BEST_EFFORT_OOM_SCORE,
        Qos::Burstable => {
            let memory = |container: &Container| requests(container.resources.as_ref()).memory;
            let is_init = spec.init_containers.iter().flatten().any(|init| init.name == container.name);
            // A sidecar is not killed before the containers that it serves.
            let floor = regular_containers(spec).map(memory).min().filter(|_| is_init && restarts_always(container));
            let requested = memory(container).max(floor.unwrap_or(0)).saturating_add(pod_memory_share(spec));
            let score = 1000 - i128::from(requested) * 1000 / i128::from(node_memory_bytes.max(1));
            // Stay above a Guaranteed pod that uses all memory, and below BestEffort.
            i32::try_from(score.clamp(3, 999)).unwrap_or(999)
        }
    }
}

/// Returns each container's share of the memory requested only at pod level.
fn pod_memory_share(spec: &PodSpec) -> i64 {
    let pod_only_memory =
        requests(spec.resources.as_ref()).memory.saturating_sub(aggregate(spec, requests).memory).max(0);
    let count = regular_containers(spec).count() + spec.init_containers.as_ref().map_or(0, Vec::len);
    pod_only_memory / i64::try_from(count).unwrap_or(i64::MAX).max(1)
}

fn user(spec: &PodSpec, container: &Container) -> UserSpec {
    let (container_context, pod_context) = (container.security_context.as_ref(), spec.security_context.as_ref());
    let groups = pod_context.iter().flat_map(|s| s.supplemental_groups.iter().flatten().chain(s.fs_group.as_ref()));
    UserSpec {
        uid: container_context.and_then(|s| s.run_as_user).or(pod_context.and_then(|s| s.run_as_user)),
        gid: container_context.and_then(|s| s.run_as_group).or(pod_context.and_then(|s| s.run_as_group)),
        supplemental_groups: groups.filter_map(|g| u32::try_from(*g).ok()).collect(),
        groups: match pod_context.and_then(|s| s.supplemental_groups_policy.as_deref()) {
            Some("Strict") => GroupsPolicy::Strict,
            Some(_) | None => GroupsPolicy::Merge,
        },
        run_as_non_root: container_context
            .and_then(|s| s.run_as_non_root)
            .or(pod_context.and_then(|s| s.run_as_non_root))
            .unwrap_or(false),
    }
}

fn security(spec: &PodSpec, container: &Container, paths: &Paths) -> Result<Security, ConfigError> {
    let none = SecurityContext::default();
    let container_context = container.security_context.as_ref().unwrap_or(&none);
    let pod_context = spec.security_context.as_ref();
    let privileged = container_context.privileged.unwrap_or(false);
    let profile =
        container_context.seccomp_profile.as_ref().or_else(|| pod_context.and_then(|s| s.seccomp_profile.as_ref()));
    let seccomp = match profile.map(|p| p.type_.as_str()) {
        _ if privileged => Seccomp::Unconfined,
        None | Some("RuntimeDefault") => Seccomp::RuntimeDefault,
        Some("Unconfined") => Seccomp::Unconfined,
        Some("Localhost") => {
            let name = profile.and_then(|p| p.localhost_profile.as_deref()).unwrap_or_default();
            Seccomp::Profile(paths.seccomp_profile(name).map_err(|error| ConfigError(error.to_string()))?)
        }
        Some(other) => return Err(ConfigError(format!("seccomp profiles of type {other} are not supported"))),
    };
    let capabilities = container_context.capabilities.clone().unwrap_or_default();
    Ok(Security {
        privileged,
        capabilities_add: capabilities.add.unwrap_or_default(),
        capabilities_drop: capabilities.drop.unwrap_or_default(),
        read_only_rootfs: container_context.read_only_root_filesystem.unwrap_or(false),
        no_new_privs: container_context.allow_privilege_escalation == Some(false),
        seccomp,
        unmasked_proc: container_context.proc_mount.as_deref() == Some("Unmasked"),
    })
}

/// A managed file at a path of the container, unless one of its volumes is mounted there.
pub fn managed_file(container: &Container, host_path: PathBuf, mount_path: &str) -> Option<Mount> {
    let is_shadowed =
        container.volume_mounts.iter().flatten().any(|m| m.mount_path.trim_end_matches('/') == mount_path);
    (!is_shadowed).then(|| Mount {
        host_path,
        container_path: PathBuf::from(mount_path),
        access: Access::Write,
        propagation: Propagation::None,
    })
}

/// Returns the container's stop signal.
pub fn stop_signal(container: &Container, image_signal: Option<&str>) -> i32 {
    let name =
        container.lifecycle.as_ref().and_then(|l| l.stop_signal.as_deref()).or(image_signal).unwrap_or("SIGTERM");
    signal(name).unwrap_or(Signal::SIGTERM as i32)
}

/// Parses a signal number or name, with or without `SIG`, in either case.
fn signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    if let Some((from, offset)) =
        [("RTMIN", SIGRTMIN), ("RTMAX", SIGRTMAX)].iter().find_map(|(end, n)| Some((n, name.strip_prefix(end)?)))
    {
        let offset: i8 = if offset.is_empty() { 0 } else { offset.parse().ok()? };
        return Some(from + i32::from(offset)).filter(|n| (SIGRTMIN..=SIGRTMAX).contains(n));
    }
    let name = match name {
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        name => name,
    };
    let named = || format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32);
    text.parse().ok().filter(|n| (1..=SIGRTMAX).contains(n)).or_else(named)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn inputs() -> ContainerInputs {
        ContainerInputs {
            attempt: 2,
            image: "sha256:1".to_owned(),
            env: Environment::default(),
            mounts: Vec::new(),
            devices: DeviceEdits::default(),
            log_path: "/logs/c/2.log".into(),
            node_memory_bytes: 1 << 30,
            paths: Paths::new(std::path::Path::new("/data")),
        }
    }

    fn build_specs(pod: serde_json::Value) -> (SandboxSpec, ContainerSpec) {
        let (pod, inputs): (Pod, _) = (serde_json::from_value(pod).expect("a pod"), inputs());
        let main = &pod.spec.as_ref().expect("a spec").containers[0];
        (
            sandbox(&pod, "/logs".into(), "cluster.local").expect("a sandbox"),
            container(&pod, main, inputs).expect("a container"),
        )
    }

    #[test]
    fn resources_become_cgroup_values() {
        let (sandbox, container) =
            build_specs(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {
            "containers": [{"name": "c", "resources": {
                "limits": {"cpu": "500m", "memory": "256Mi"}, "requests": {"cpu": "250m", "memory": "128Mi"},
            }}],
            "initContainers": [{"name": "i", "resources": {"limits": {"cpu": "1", "memory": "64Mi"}}}],
        }, "status": {"qosClass": "Burstable"}}));
        let expected = Resources {
            cpu_shares: Some(256),
            cpu_quota: Some(50_000),
            cpu_period: Some(100_000),
            memory_limit: Some(256 << 20),
            pids_limit: None,
        };
        assert_eq!(container.resources, expected);
        assert_eq!(
            sandbox.resources,
            Resources { cpu_quota: Some(100_000), pids_limit: Some(POD_PIDS_LIMIT), ..expected }
        );
        assert_eq!((sandbox.qos, container.oom_score_adj), (Qos::Burstable, Some(875)));
    }

    #[test]
    fn applies_pod_level_limits() {
        let (sandbox, container) = build_specs(json!({"metadata": {"name": "p"}, "spec": {
            "resources": {"limits": {"cpu": "1", "memory": "512Mi"}, "requests": {"cpu": "500m", "memory": "512Mi"}},
            "containers": [{"name": "c", "resources": {"limits": {"cpu": "200m"}}}, {"name": "d"}],
        }, "status": {"qosClass": "Burstable"}}));
        let expected = Resources {
            cpu_shares: Some(512),
            cpu_quota: Some(100_000),
            cpu_period: Some(100_000),
            memory_limit: Some(512 << 20),
            pids_limit: Some(POD_PIDS_LIMIT),
        };
        assert_eq!(sandbox.resources, expected);
        let expected_container =
            Resources { cpu_shares: Some(204), cpu_quota: Some(20_000), pids_limit: None, ..expected };
        assert_eq!(container.resources, expected_container);
        assert_eq!(container.oom_score_adj, Some(750), "half of the pod-level request");
    }

    #[test]
    fn compares_resources_by_value() {
        let read =
            |value: serde_json::Value| -> ResourceRequirements { serde_json::from_value(value).expect("resources") };
        let left = read(json!({"requests": {"cpu": "1", "memory": "500Mi"}}));
        for (other, expected) in [
            (json!({"requests": {"cpu": "1000m", "memory": "524288k"}, "limits": {}}), true),
            (json!({"requests": {"cpu": "1", "memory": "500M"}}), false),
            (json!({"requests": {"cpu": "1", "memory": "500Mi"}, "limits": {"cpu": "1"}}), false),
        ] {
            assert_eq!(same_resources(Some(&left), Some(&read(other.clone()))), expected, "{other}");
        }
        assert!(same_resources(None, Some(&ResourceRequirements::default())) && !same_resources(None, Some(&left)));
    }

    #[test]
    fn security_context_of_container_wins_over_the_pods() {
        let (sandbox, container) = build_specs(json!({"metadata": {"name": "p"}, "spec": {
            "securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "supplementalGroups": [4000],
                "runAsNonRoot": true, "supplementalGroupsPolicy": "Strict", "sysctls": [{"name": "net.core.somaxconn", "value": "64"}]},
            "containers": [{"name": "c", "command": ["$(HOME)", "$$x"], "securityContext": {
                "runAsUser": 7, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "Localhost", "localhostProfile": "web.json"},
            }}],
        }}));
        let user = UserSpec {
            uid: Some(7),
            gid: Some(2000),
            supplemental_groups: vec![4000, 3000],
            groups: GroupsPolicy::Strict,
            run_as_non_root: true,
        };
        assert_eq!(container.user, user);
        assert!(container.security.no_new_privs && container.security.read_only_rootfs);
        assert_eq!(container.security.capabilities_drop, ["ALL"]);
        assert_eq!(container.security.seccomp, Seccomp::Profile("/data/agent/kubelet/seccomp/web.json".into()));
        assert_eq!(container.command, ["$(HOME)", "$x"]);
        assert_eq!(sandbox.sysctls["net.core.somaxconn"], "64");
    }

    #[test]
    fn rejects_host_users_false() {
        let pod = serde_json::from_value(json!({"spec": {"hostUsers": false, "containers": []}})).expect("a pod");
        let error = sandbox(&pod, "/logs".into(), "cluster.local").expect_err("hostUsers: false is rejected");
        assert!(error.contains("does not support user namespaces"), "{error}");
    }

    #[test]
    fn stop_signals_by_name_and_number() {
        let table = [
            (None, 15),
            (Some("SIGQUIT"), 3),
            (Some("quit"), 3),
            (Some("10"), 10),
            (Some("nonsense"), 15),
            (Some("SIGIOT"), 6),
            (Some("SIGRTMIN"), 34),
            (Some("SIGRTMIN+3"), 37),
            (Some("RTMAX-1"), 63),
            (Some("SIGRTMAX+1"), 15),
            (Some("SIGRTMIN-25"), 15),
        ];
        for (image_signal, expected) in table {
            assert_eq!(stop_signal(&Container::default(), image_signal), expected, "{image_signal:?}");
        }
    }

    #[test]
    fn managed_files_give_way_to_volumes() {
        let value = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/etc/hosts"}]});
        let container: Container = serde_json::from_value(value).expect("a container");
        assert_eq!(managed_file(&container, "/x".into(), "/etc/hosts"), None);
        assert!(managed_file(&container, "/x".into(), "/etc/resolv.conf").is_some());
    }

    #[test]
    fn pod_cgroup_counts_sidecars_init_containers_and_overhead() {
        let resources = |cpu: &str| {
            let amounts = json!({"cpu": cpu, "memory": "100"});
            json!({"requests": amounts, "limits": amounts})
        };
        let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": resources("2")});
        let init = json!({"name": "i", "resources": resources("3")});
        for (mut spec, millis, memory) in [
            (json!({"initContainers": [sidecar]}), 2100, 200),
            (json!({"initContainers": [init]}), 3000, 100),
            (json!({"initContainers": [sidecar, init]}), 5000, 200),
            (json!({"overhead": {"cpu": "250m", "memory": "20"}}), 350, 120),
            (json!({"overhead": {"cpu": "250m", "memory": "20"}, "resources": resources("1")}), 1250, 120),
        ] {
            spec["containers"] = json!([{"name": "c", "resources": resources("100m")}]);
            let cgroup = pod_cgroup(&serde_json::from_value(spec.clone()).expect("a spec"));
            let expected = (Some(cpu_shares_for(millis)), Some(millis * 100), Some(memory));
            assert_eq!((cgroup.cpu_shares, cgroup.cpu_quota, cgroup.memory_limit), expected, "{spec}");
        }
        let unlimited = json!({"containers": [{"name": "c"}], "overhead": {"cpu": "1", "memory": "20"}});
        let cgroup = pod_cgroup(&serde_json::from_value(unlimited).expect("a spec"));
        assert_eq!((cgroup.cpu_quota, cgroup.memory_limit), (None, None));
    }

    #[test]
    fn oom_score_follows_the_kubelet() {
        let memory_request = |memory: &str| json!({"requests": {"memory": memory}});
        let main = json!([{"name": "c", "resources": memory_request("256Mi")}]);
        let sidecar = json!([{"name": "first", "restartPolicy": "Always"}]);
        for (spec, qos, expected) in [
            (json!({"containers": [{"name": "c"}], "priorityClassName": "system-node-critical"}), "BestEffort", -997),
            (
                json!({"containers": [{"name": "c"}], "priorityClassName": "system-cluster-critical"}),
                "BestEffort",
                1000,
            ),
            (json!({"containers": main, "initContainers": sidecar}), "Burstable", 750),
            (json!({"containers": main, "initContainers": [{"name": "first"}]}), "Burstable", 999),
            (
                json!({"containers": main, "initContainers": [{"name": "first"}], "resources": memory_request("512Mi")}),
                "Burstable",
                875,
            ),
        ] {
            let pod: Pod = serde_json::from_value(json!({"spec": spec, "status": {"qosClass": qos}})).expect("a pod");
            let last = pod.spec.iter().flat_map(crate::util::pod_object::containers).last().expect("a container");
            assert_eq!(oom_score(&pod, last, 1 << 30), expected, "{spec}");
        }
    }

    #[test]
    fn rejects_a_command_that_exec_would_refuse() {
        for (field, arguments, expected) in [
            ("command", vec!["sh".to_owned(), "$(V)$(V)".to_owned()], "command[1] is longer than"),
            ("args", vec!["$(V)".to_owned(); 30], "command, args and environment are larger than"),
        ] {
            let value = json!({"spec": {"containers": [{"name": "c", field: arguments}]}});
            let (pod, mut inputs): (Pod, _) = (serde_json::from_value(value).expect("a pod"), inputs());
            inputs.env.set("V".to_owned(), "x".repeat(100 << 10));
            let main = &pod.spec.as_ref().expect("a spec").containers[0];
            let error = container(&pod, main, inputs).map(drop).expect_err(expected);
            assert!(error.0.contains(expected), "{error}");
        }
    }
}
