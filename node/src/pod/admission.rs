//! Kubelet admission: rejects pods that this node cannot run or that do not fit. Pure.

use std::collections::BTreeMap;

use api::{
    scheduling::{host_port::HostPort, node_affinity, pod_requests::Amounts, taint},
    well_known::OS_LABEL,
};
use client::object;
use host::{
    lsm::SecurityModules,
    util::pod_object::{containers, is_static, is_terminal},
};
use k8s_openapi::{
    api::core::v1::{Node, Pod, PodSpec},
    apimachinery::pkg::api::resource::Quantity,
};
use netdata::podnet::host_ports;
use runtime::sysctl::{self, AllowedSysctls, HostNamespaces};
use shared::resources::{self, Resources};

use super::spec::{needs_selinux_label, requires_apparmor};

/// A rejection's reason and message, worded as by the kubelet.
pub type PodRejection = (&'static str, String);

/// Rejects pods with settings that would otherwise be silently ignored.
pub fn rejection(pod: &Pod, allowed: &AllowedSysctls, modules: SecurityModules) -> Option<PodRejection> {
    let spec = pod.spec.as_ref()?;
    check_os_label(pod)
        .or_else(|| check_os(spec))
        .or_else(|| check_sysctls(spec, allowed))
        .or_else(|| check_apparmor(pod, modules))
        .or_else(|| check_selinux(pod, modules))
        .map(rejected)
}

/// Rejects a pod that the node's labels or `NoExecute` taints keep out. Started pods are not rechecked.
pub fn node_rejection(pod: &Pod, node: &Node) -> Option<PodRejection> {
    let spec = active_spec(pod).filter(|_| !has_started(pod))?;
    check_affinity(spec, node).or_else(|| check_taints(spec, node).filter(|_| !is_static(pod))).map(rejected)
}

fn check_taints(spec: &PodSpec, node: &Node) -> Option<PodRejection> {
    let mut taints = node.spec.as_ref()?.taints.iter().flatten().filter(|it| it.effect == taint::NO_EXECUTE);
    let is_tolerated =
        taints.all(|it| spec.tolerations.iter().flatten().any(|toleration| taint::tolerates(toleration, it)));
    let message = "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";
    (!is_tolerated).then(|| ("TaintToleration", message.to_owned()))
}

fn check_affinity(spec: &PodSpec, node: &Node) -> Option<PodRejection> {
    let no_labels = BTreeMap::new();
    let node =
        node_affinity::Node { name: object::name(node), labels: node.metadata.labels.as_ref().unwrap_or(&no_labels) };
    let required = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let message = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    (!node.satisfies(spec.node_selector.iter().flatten(), required)).then(|| ("NodeAffinity", message.to_owned()))
}

fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

fn rejected((reason, message): PodRejection) -> PodRejection {
    (reason, format!("Pod was rejected: {message}"))
}

/// The rejection reasons for the huge page sizes of x86-64, and of arm64 with 4 KiB pages.
const OUT_OF_HUGE_PAGES: [&str; 4] =
    ["OutOfhugepages-64Ki", "OutOfhugepages-2Mi", "OutOfhugepages-32Mi", "OutOfhugepages-1Gi"];

/// The node's allocatable and requested resources. Repeats the scheduler's check, which pods created with a `nodeName`
/// bypass.
#[derive(Debug)]
pub struct NodeCapacity {
    allocatable: Resources,
    max_pods: i64,
    used: Resources,
    pod_count: i64,
    ports: Vec<HostPort>,
}

impl NodeCapacity {
    pub fn new(allocatable: &BTreeMap<String, Quantity>) -> NodeCapacity {
        let max_pods = allocatable.get("pods").map_or(i64::MAX, |pods| resources::parse(pods).units());
        NodeCapacity {
            allocatable: Resources::parse(Some(allocatable)),
            max_pods,
            used: Resources::default(),
            pod_count: 0,
            ports: Vec::new(),
        }
    }

    /// Accounts for a pod on the node.
    pub fn add_pod(&mut self, pod: &Pod) {
        if let Some(spec) = active_spec(pod) {
            self.used.add(&Resources::of_full_pod(pod));
            self.pod_count += 1;
            self.ports.extend(ports(spec));
        }
    }

    /// Returns the rejection for a new pod that does not fit.
    pub fn rejection(&self, pod: &Pod) -> Option<PodRejection> {
        self.shortage(pod).map(rejected)
    }

    /// Returns why a pod does not fit, without the `Pod was rejected` prefix, which a deferred resize must not show.
    pub fn shortage(&self, pod: &Pod) -> Option<PodRejection> {
        active_spec(pod)?;
        if self.has_port_conflict(pod) {
            let message = "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
            return Some(("NodePorts", message.to_owned()));
        }
        let Demand { reason, resource, requested, used, capacity } = self.demands(pod).find(|it| it.shortfall() > 0)?;
        let amounts = format!("requested: {requested}, used: {used}, capacity: {capacity}");
        Some((reason, format!("Node didn't have enough resource: {resource}, {amounts}")))
    }

    pub(super) fn has_port_conflict(&self, pod: &Pod) -> bool {
        pod.spec.iter().flat_map(ports).any(|port| self.ports.iter().any(|occupied| occupied.conflicts(&port)))
    }

    /// Returns a pod's demand for each resource, always in the same order.
    pub(super) fn demands(&self, pod: &Pod) -> impl Iterator<Item = Demand> {
        let requests = Resources::of_full_pod(pod);
        let rows = [
            ("OutOfpods", "pods", 1, self.pod_count, self.max_pods),
            ("OutOfcpu", "cpu", requests.milli_cpu, self.used.milli_cpu, self.allocatable.milli_cpu),
            ("OutOfmemory", "memory", requests.memory, self.used.memory, self.allocatable.memory),
            (
                "OutOfephemeral-storage",
                "ephemeral-storage",
                requests.ephemeral_storage,
                self.used.ephemeral_storage,
                self.allocatable.ephemeral_storage,
            ),
        ];
        let huge_pages = OUT_OF_HUGE_PAGES.map(|reason| {
            let name = reason.trim_start_matches("OutOf");
            let amount = |resources: &Resources| resources.extended.get(name).copied().unwrap_or(0);
            (reason, name, amount(&requests), amount(&self.used), amount(&self.allocatable))
        });
        let rows = rows.into_iter().chain(huge_pages);
        rows.map(|(reason, resource, requested, used, capacity)| Demand { reason, resource, requested, used, capacity })
    }
}

/// What a pod requests of one resource, and what the node has.
pub(super) struct Demand {
    reason: &'static str,
    resource: &'static str,
    pub requested: i64,
    used: i64,
    capacity: i64,
}

impl Demand {
    pub fn shortfall(&self) -> i64 {
        if self.requested > 0 { self.requested.saturating_sub(self.capacity - self.used).max(0) } else { 0 }
    }
}

fn ports(spec: &PodSpec) -> impl Iterator<Item = HostPort> {
    host_ports::ports(spec).filter_map(HostPort::from_container_port)
}

/// Returns the spec of a non-terminal pod; terminal pods need no resources.
pub(super) fn active_spec(pod: &Pod) -> Option<&PodSpec> {
    pod.spec.as_ref().filter(|_| !pod.status.as_ref().is_some_and(is_terminal))
}

/// Started pods are not rechecked: labels can change, and a stored pod may have any value.
fn check_os_label(pod: &Pod) -> Option<PodRejection> {
    if has_started(pod) {
        return None;
    }
    let os = pod.metadata.labels.as_ref()?.get(OS_LABEL).filter(|os| *os != "linux")?;
    Some((
        "PodOSSelectorNodeLabelDoesNotMatch",
        format!("its kubernetes.io/os label is {os:?}, but the node runs Linux"),
    ))
}

fn check_os(spec: &PodSpec) -> Option<PodRejection> {
    let is_other_os = spec.os.as_ref().is_some_and(|os| os.name != "linux");
    is_other_os.then(|| ("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS".to_owned()))
}

fn check_sysctls(spec: &PodSpec, allowed: &AllowedSysctls) -> Option<PodRejection> {
    let shared = HostNamespaces { network: spec.host_network == Some(true), ipc: spec.host_ipc == Some(true) };
    let requested_sysctls = spec.security_context.iter().flat_map(|s| s.sysctls.iter().flatten());
    requested_sysctls
        .into_iter()
        .find_map(|s| sysctl::rejection(&s.name, shared, allowed))
        .map(|message| ("SysctlForbidden", message))
}

/// As in the kubelet, a profile that is not loaded yet is no reason to reject: the container waits for it.
fn check_apparmor(pod: &Pod, modules: SecurityModules) -> Option<PodRejection> {
    let reason = modules.apparmor.unavailable_reason().filter(|_| requires_apparmor(pod))?;
    Some(("AppArmor", format!("Cannot enforce AppArmor: {reason}")))
}

fn check_selinux(pod: &Pod, modules: SecurityModules) -> Option<PodRejection> {
    let reason = modules.selinux.label_refusal()?;
    let container = containers(pod.spec.as_ref()?).find(|container| needs_selinux_label(pod, container))?;
    Some(("SELinux", format!("Cannot enforce seLinuxOptions of container {}: {reason}", container.name)))
}

#[cfg(test)]
mod tests {
    use host::{apparmor::Status, selinux::Mode};
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_confinement_that_the_host_cannot_enforce() {
        let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
        let label = || json!({"seLinuxOptions": {"level": "s0:c1,c2"}});
        for (context, apparmor, selinux, expected) in [
            (json!({}), Status::Disabled, Mode::Enforcing, None),
            (profile("Unconfined"), Status::Disabled, Mode::Disabled, None),
            (profile("RuntimeDefault"), Status::Disabled, Mode::Disabled, Some("AppArmor")),
            (profile("RuntimeDefault"), Status::ParserMissing, Mode::Disabled, Some("AppArmor")),
            (profile("Localhost"), Status::Disabled, Mode::Disabled, Some("AppArmor")),
            (profile("Localhost"), Status::Enabled, Mode::Disabled, None),
            (label(), Status::Disabled, Mode::Disabled, None),
            (label(), Status::Disabled, Mode::Permissive, None),
            (label(), Status::Disabled, Mode::Enforcing, Some("SELinux")),
        ] {
            let on_pod = json!({"securityContext": context, "containers": [{"name": "c"}]});
            let on_init = json!({"containers": [], "initContainers": [{"name": "i", "securityContext": context}]});
            for spec in [on_pod, on_init] {
                let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
                let rejected = rejection(&pod, &AllowedSysctls::default(), SecurityModules { apparmor, selinux });
                assert_eq!(rejected.map(|(reason, _)| reason), expected, "{spec} {apparmor:?} {selinux:?}");
            }
        }
    }

    #[test]
    fn rejects_pod_that_does_not_fit() {
        let allocatable: BTreeMap<String, Quantity> =
            serde_json::from_value(json!({"cpu": "2", "memory": "1Gi", "ephemeral-storage": "1Gi", "pods": "3"}))
                .unwrap();
        let pod = |requests: serde_json::Value, phase: &str| -> Pod {
            let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
            serde_json::from_value(json!({"spec": {"containers": containers}, "status": {"phase": phase}})).unwrap()
        };
        let mut capacity = NodeCapacity::new(&allocatable);
        capacity.add_pod(&pod(json!({"cpu": "1500m", "memory": "512Mi"}), "Running"));
        capacity.add_pod(&pod(json!({"cpu": "2"}), "Succeeded"));
        capacity.add_pod(&pod(json!({}), "Pending"));
        let check = |requests| capacity.rejection(&pod(requests, "Pending"));
        assert_eq!((check(json!({})), check(json!({"cpu": "500m", "memory": "512Mi"}))), (None, None));
        let cpu = "Pod was rejected: Node didn't have enough resource: cpu, requested: 501, used: 1500, capacity: 2000";
        assert_eq!(check(json!({"cpu": "501m", "memory": "1Gi"})), Some(("OutOfcpu", cpu.to_owned())));
        assert_eq!(check(json!({"memory": "513Mi"})).map(|(reason, _)| reason), Some("OutOfmemory"));
        assert_eq!(check(json!({"ephemeral-storage": "2Gi"})).map(|(r, _)| r), Some("OutOfephemeral-storage"));
        assert_eq!(check(json!({"hugepages-2Mi": "2Mi"})).map(|(reason, _)| reason), Some("OutOfhugepages-2Mi"));
        assert_eq!(capacity.rejection(&pod(json!({"cpu": "9"}), "Failed")), None, "a terminal pod requests nothing");
        let with_port = |port: i32| -> Pod {
            let containers = json!([{"name": "c", "ports": [{"containerPort": 1, "hostPort": port}]}]);
            serde_json::from_value(json!({"spec": {"containers": containers}})).unwrap()
        };
        let mut occupied = NodeCapacity::new(&allocatable);
        occupied.add_pod(&with_port(80));
        let rejection_reason = |port| occupied.rejection(&with_port(port)).map(|(reason, _)| reason);
        assert_eq!((rejection_reason(80), rejection_reason(81)), (Some("NodePorts"), None));
        capacity.add_pod(&pod(json!({}), "Running"));
        let pods = "Pod was rejected: Node didn't have enough resource: pods, requested: 1, used: 3, capacity: 3";
        assert_eq!(capacity.rejection(&pod(json!({}), "Pending")), Some(("OutOfpods", pods.to_owned())));
    }

    #[test]
    fn only_sidecars_among_init_containers_hold_host_ports() {
        for (policy, expected) in [(Some("Always"), Some("NodePorts")), (None, None)] {
            let init = json!({"name": "i", "restartPolicy": policy, "ports": [{"containerPort": 1, "hostPort": 80}]});
            let pod = serde_json::from_value(json!({"spec": {"containers": [], "initContainers": [init]}})).unwrap();
            let mut capacity = NodeCapacity::new(&BTreeMap::new());
            capacity.add_pod(&pod);
            assert_eq!(capacity.rejection(&pod).map(|(reason, _)| reason), expected);
        }
    }

    #[test]
    fn rejects_new_pod_on_affinity_mismatch() {
        let node = serde_json::from_value(json!({"metadata": {"name": "n1", "labels": {"disk": "ssd"}}})).unwrap();
        let node_name_affinity = |name: &str| {
            let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]}]);
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
        };
        let disk_selector = |disk: &str| json!({"nodeSelector": {"disk": disk}});
        for (spec, status, expected) in [
            (json!({}), json!({}), None),
            (disk_selector("ssd"), json!({}), None),
            (disk_selector("tape"), json!({}), Some("NodeAffinity")),
            (disk_selector("tape"), json!({"startTime": "2026-01-01T00:00:00Z"}), None),
            (disk_selector("tape"), json!({"phase": "Succeeded"}), None),
            (node_name_affinity("n1"), json!({}), None),
            (node_name_affinity("n2"), json!({}), Some("NodeAffinity")),
        ] {
            let pod = serde_json::from_value(json!({"spec": spec, "status": status})).unwrap();
            assert_eq!(node_rejection(&pod, &node).map(|(reason, _)| reason), expected, "{spec} {status}");
        }
    }

    #[test]
    fn rejects_new_pod_for_untolerated_no_execute_taint() {
        for (effect, pod, expected) in [
            ("NoExecute", json!({"spec": {}}), Some("TaintToleration")),
            ("NoSchedule", json!({"spec": {}}), None),
            ("NoExecute", json!({"spec": {"tolerations": [{"key": "k", "tolerationSeconds": 5}]}}), None),
            ("NoExecute", json!({"spec": {}, "metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}), None),
        ] {
            let node = serde_json::from_value(json!({"spec": {"taints": [{"key": "k", "effect": effect}]}})).unwrap();
            let rejection = node_rejection(&serde_json::from_value(pod.clone()).unwrap(), &node);
            assert_eq!(rejection.map(|(reason, _)| reason), expected, "{effect} {pod}");
        }
    }

    #[test]
    fn rejects_new_pod_labelled_for_another_os() {
        let started = json!({"startTime": "2026-01-01T00:00:00Z"});
        for (os, status, is_rejected) in
            [("linux", json!({}), false), ("windows", json!({}), true), ("Linux", started, false)]
        {
            let pod = json!({"metadata": {"labels": {"kubernetes.io/os": os}}, "spec": {}, "status": status});
            let pod = serde_json::from_value(pod).unwrap();
            assert_eq!(rejection(&pod, &AllowedSysctls::default(), SecurityModules::default()).is_some(), is_rejected);
        }
    }
}
