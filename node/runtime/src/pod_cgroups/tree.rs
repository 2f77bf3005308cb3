//! A node's cgroups and their limits.
//!
//! ```text
//! /minik8s                        the pods' CPU weight against the host's other processes
//!   NODE_shims
//!   NODE                          the ceiling on all pods
//!     podUID/CONTAINER_ID         Guaranteed pods
//!     burstable/podUID/CONTAINER_ID
//!     besteffort/podUID/CONTAINER_ID
//! ```

use std::{collections::HashMap, io, path::Path};

use host::{
    cgroup::{Cgroups, Usage},
    info::meminfo,
};
use parking_lot::Mutex;

use super::settings::{AllocatableLimits, CgroupSettings, SwapBehavior, limited_swap_bytes};
use crate::{ContainerId, Qos, Resources, SandboxSpec};

/// The parent cgroup of all nodes on this host.
const ROOT: &str = "/minik8s";

pub struct CgroupTree {
    cgroups: Cgroups,
    settings: CgroupSettings,
    /// `/minik8s/<node name>-kubepods-<node ID>`: the parent of this node's pods.
    node: String,
    /// `/minik8s/<node name>`: no pod starts here, but `minik8s stop` and `uninstall` must remove any that they find.
    by_node_name: String,
    /// The PID limit of all pods if the ceiling names none.
    default_pid_limit: Option<i64>,
    /// The limits of `node`.
    ceiling: Mutex<Resources>,
    /// The CPU shares of Burstable pods, by UID. Held while their sum is written, so that the last write is the newest.
    burstable_shares: Mutex<HashMap<String, u64>>,
}

impl CgroupTree {
    /// Creates nothing yet. `name` is the node's cgroup below the root.
    pub fn new(
        cgroups: Cgroups,
        settings: CgroupSettings,
        name: &str,
        node_name: &str,
        default_pid_limit: Option<i64>,
    ) -> CgroupTree {
        CgroupTree {
            cgroups,
            settings,
            node: format!("{ROOT}/{name}"),
            by_node_name: format!("{ROOT}/{node_name}"),
            default_pid_limit,
            ceiling: Mutex::new(Resources { pids_limit: default_pid_limit, ..Resources::default() }),
            burstable_shares: Mutex::default(),
        }
    }

    /// Whether no agent has used the cgroup `name` since the last boot.
    pub fn is_unused(name: &str, run_dir: &Path) -> bool {
        !run_dir.join("pods").exists()
            && Cgroups::detect().is_ok_and(|cgroups| !cgroups.exists(&format!("{ROOT}/{name}")))
    }

    pub fn all_pods(&self) -> &str {
        &self.node
    }

    /// Shims are outside the ceiling, so that pods that reach it do not stall them.
    pub fn shims(&self) -> String {
        format!("{}_shims", self.node)
    }

    pub fn pod(&self, spec: &SandboxSpec) -> String {
        pod_below(&self.node, spec.qos, &spec.uid)
    }

    /// A container's cgroup is named by the ID in the pod's status, by which agents such as SPIRE identify a process.
    pub fn container(&self, sandbox: &SandboxSpec, id: &ContainerId) -> String {
        format!("{}/{}", self.pod(sandbox), id.hex())
    }

    pub fn set_ceiling(&self, ceiling: &AllocatableLimits) -> io::Result<()> {
        let signed = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
        *self.ceiling.lock() = Resources {
            cpu_shares: Some(Resources::cpu_shares_for(signed(ceiling.milli_cpu))),
            memory_limit: Some(signed(ceiling.memory_bytes)),
            pids_limit: ceiling.pids.map(signed).or(self.default_pid_limit),
            hugepages: self.cgroups.huge_page_limits(&ceiling.hugepages),
            ..Resources::default()
        };
        self.apply_ceiling()
    }

    /// Writes the ceiling. Repeated for each pod, because on cgroup v1 systemd may remove cgroups while they are empty.
    pub fn apply_ceiling(&self) -> io::Result<()> {
        let ceiling = self.ceiling.lock();
        let used = self.usage().map_or(0, |usage| usage.unreclaimable_bytes());
        let limited = if ceiling.memory_limit.is_some_and(|limit| used > limit.unsigned_abs()) {
            // cgroup v2 would kill containers to meet the limit. Eviction lowers the usage, in order of priority.
            let others = self.cgroups.apply_limits(&self.node, &Resources { memory_limit: None, ..ceiling.clone() });
            others.and(Err(io::Error::other("the pods use more memory than the reservations leave")))
        } else {
            self.cgroups.apply_limits(&self.node, &ceiling)
        };
        // Weights count only among siblings, and it is the root that competes with the host's services.
        limited.and(self.cgroups.apply_limits(ROOT, &weight(ceiling.cpu_shares)))
    }

    /// Returns the usage of all pods. The estimate of emulated cgroups is too rough to evict pods by.
    pub fn usage(&self) -> Option<Usage> {
        if self.cgroups.is_emulated() { None } else { self.cgroups.usage(&self.node) }
    }

    pub fn pid_limit(&self) -> Option<u64> {
        let limit = self.ceiling.lock().pids_limit.filter(|_| self.cgroups.supports("pids"));
        limit.and_then(|limit| u64::try_from(limit).ok())
    }

    /// Records a pod's CPU shares for the next [`Self::set_qos_weights`].
    pub fn record_shares(&self, pod: &SandboxSpec) {
        if pod.qos == Qos::Burstable {
            self.burstable_shares.lock().insert(pod.uid.clone(), pod.resources.cpu_shares.unwrap_or(0));
        }
    }

    /// Takes a removed pod out of its class's weight.
    pub fn release_shares(&self, uid: &str) -> io::Result<()> {
        let was_recorded = self.burstable_shares.lock().remove(uid).is_some();
        if was_recorded { self.set_qos_weights() } else { Ok(()) }
    }

    /// Gives the Burstable class the sum of its pods' CPU shares, and the BestEffort class the minimum.
    pub fn set_qos_weights(&self) -> io::Result<()> {
        let shares = self.burstable_shares.lock();
        self.set_class_weight(Qos::Burstable, shares.values().sum())?;
        self.set_class_weight(Qos::BestEffort, Resources::MIN_CPU_SHARES)
    }

    fn set_class_weight(&self, class: Qos, shares: u64) -> io::Result<()> {
        let shares = shares.clamp(Resources::MIN_CPU_SHARES, Resources::MAX_CPU_SHARES);
        self.cgroups.apply_limits(&format!("{}/{}", self.node, class.cgroup()), &weight(Some(shares)))
    }

    pub fn create_pod(&self, spec: &SandboxSpec) -> io::Result<()> {
        if spec.qos == Qos::BestEffort {
            self.set_class_weight(Qos::BestEffort, Resources::MIN_CPU_SHARES)?;
        }
        let limits = Resources {
            pids_limit: spec.resources.pids_limit.or(self.settings.pod_max_pids.resolve(self.pid_limit())),
            hugepages: self.cgroups.huge_page_limits(&spec.resources.hugepages),
            ..spec.resources.clone()
        };
        self.cgroups.apply_limits(&self.pod(spec), &limits)
    }

    /// Fails if a container has a limit whose controller the host lacks.
    pub fn check_limits(&self, limits: &Resources) -> Result<(), String> {
        for (name, is_set) in [("memory", limits.memory_limit.is_some()), ("cpu", limits.cpu_quota.is_some())] {
            if is_set && !self.cgroups.supports(name) {
                return Err(format!(
                    "resources.limits.{name} is not enforced, because the node lacks the {name} cgroup controller: \
                     run `minik8s check` on the node"
                ));
            }
        }
        Ok(())
    }

    /// Creates a v2 cgroup, whose controllers decide the limits in the OCI config, and applies the other settings.
    pub fn prepare_container(&self, cgroup: &str, limits: &Resources) -> io::Result<()> {
        if !self.cgroups.is_unified() || self.cgroups.is_emulated() {
            return Ok(());
        }
        let swap_bytes = match (self.settings.swap_behavior, limits.swappable_request) {
            (SwapBehavior::LimitedSwap, Some(request)) => {
                limited_swap_bytes(request, meminfo("MemTotal"), meminfo("SwapTotal"))
            }
            (SwapBehavior::LimitedSwap, None) | (SwapBehavior::NoSwap, _) => 0,
        };
        self.cgroups.unified_dir(cgroup)?;
        self.cgroups.apply_limits(cgroup, &weight(limits.cpu_shares))?;
        self.cgroups.configure_v2_container(cgroup, swap_bytes)
    }

    /// Updates the limits of running containers and of their pod.
    pub fn resize(
        &self,
        sandbox: &SandboxSpec,
        containers: &[(ContainerId, Resources)],
        pod: &Resources,
    ) -> io::Result<()> {
        let pod_cgroup = self.pod(sandbox);
        // A child cgroup cannot exceed its parent, so set the pod's limits both before (for growth) and after (for
        // shrinking).
        let _ = self.cgroups.apply_limits(&pod_cgroup, pod);
        let mut result = Ok(());
        for (id, limits) in containers {
            result = result.and(self.resize_container(&self.container(sandbox, id), limits));
        }
        result.and(self.cgroups.apply_limits(&pod_cgroup, pod))
    }

    fn resize_container(&self, cgroup: &str, limits: &Resources) -> io::Result<()> {
        if let Some(bytes) = limits.memory_limit.filter(|_| !self.cgroups.is_unified()) {
            self.cgroups.resize_v1_memory(cgroup, bytes)?;
        }
        self.cgroups.apply_limits(cgroup, limits)?;
        self.prepare_container(cgroup, limits)
    }

    /// Kills a pod's processes and removes its cgroup.
    pub fn remove_pod(&self, uid: &str) -> io::Result<()> {
        // Try the cgroup of every QoS class, since the pod's spec may be gone by now.
        for node in [&self.node, &self.by_node_name] {
            for qos in [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort] {
                let cgroup = pod_below(node, qos, uid);
                self.cgroups.kill(&cgroup);
                self.cgroups.remove(&cgroup)?;
            }
        }
        Ok(())
    }

    /// Removes the node's cgroups.
    pub fn remove_all(&self) -> io::Result<()> {
        self.cgroups.remove(&self.node)?;
        self.cgroups.remove(&self.shims())?;
        // Remove these only if they are empty, since another node of the same name may have pods in them.
        for child in ["/shims", "/burstable", "/besteffort", ""] {
            self.cgroups.remove_empty(&format!("{}{child}", self.by_node_name));
        }
        self.cgroups.remove_empty(ROOT);
        Ok(())
    }
}

fn pod_below(node: &str, qos: Qos, uid: &str) -> String {
    match qos.cgroup() {
        "" => format!("{node}/pod{uid}"),
        class => format!("{node}/{class}/pod{uid}"),
    }
}

fn weight(cpu_shares: Option<u64>) -> Resources {
    Resources { cpu_shares, ..Resources::default() }
}

#[cfg(test)]
mod tests {
    use host::cgroup::fake::Tree;

    use super::*;
    use crate::PidLimit;

    fn node(host: &Tree, settings: CgroupSettings) -> CgroupTree {
        CgroupTree::new(host.cgroups.clone(), settings, "n-1", "n", Some(3000))
    }

    fn pod(uid: &str, qos: Qos, shares: u64) -> SandboxSpec {
        SandboxSpec { uid: uid.to_owned(), qos, resources: weight(Some(shares)), ..SandboxSpec::default() }
    }

    fn container_id() -> ContainerId {
        ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt: 0 }
    }

    #[test]
    fn ceiling_limits_all_pods_and_is_restored() {
        let host = Tree::v2("cpu memory pids hugetlb");
        let node = node(&host, CgroupSettings::default());
        let hugepages = [(2 << 20, 8 << 20)].into();
        let ceiling = AllocatableLimits { memory_bytes: 1 << 30, milli_cpu: 2000, pids: None, hugepages };
        let expected = [
            ("minik8s/cpu.weight", "79"),
            ("minik8s/memory.max", ""),
            ("minik8s/n-1/cpu.weight", "79"),
            ("minik8s/n-1/cpu.max", ""),
            ("minik8s/n-1/memory.max", "1073741824"),
            ("minik8s/n-1/pids.max", "3000"),
            ("minik8s/n-1/hugetlb.2MB.max", "8388608"),
            ("minik8s/n-1/hugetlb.1GB.max", "0"),
            // While `/minik8s` has controllers enabled, the kernel refuses to disable them in the host's root cgroup.
            // Each is enabled by a write of its own, and the fake cgroup file keeps only the last write.
            ("minik8s/cgroup.subtree_control", "+hugetlb"),
        ];
        node.set_ceiling(&ceiling).unwrap();
        host.assert_files(&expected);
        host.remove_dir("minik8s");
        node.apply_ceiling().unwrap();
        host.assert_files(&expected);

        node.set_ceiling(&AllocatableLimits { pids: Some(3900), ..ceiling }).unwrap();
        host.assert_files(&[("minik8s/n-1/pids.max", "3900")]);
        assert_eq!(node.pid_limit(), Some(3900));
    }

    #[test]
    fn memory_ceiling_waits_until_usage_is_below_it() {
        let host = Tree::v2("memory pids");
        let node = node(&host, CgroupSettings::default());
        let ceiling =
            AllocatableLimits { memory_bytes: 4096, milli_cpu: 2000, pids: None, hugepages: Default::default() };
        host.write("minik8s/n-1/memory.current", "8192");
        assert!(node.set_ceiling(&ceiling).is_err());
        host.assert_files(&[("minik8s/n-1/memory.max", ""), ("minik8s/n-1/pids.max", "3000")]);
        host.write("minik8s/n-1/memory.stat", "inactive_file 4096");
        node.set_ceiling(&ceiling).unwrap();
        host.assert_files(&[("minik8s/n-1/memory.max", "4096")]);
    }

    #[test]
    fn qos_classes_weigh_their_requests() {
        let host = Tree::v2("cpu");
        let node = node(&host, CgroupSettings::default());
        let pods = [pod("a", Qos::Burstable, 1024), pod("b", Qos::Burstable, 1024), pod("c", Qos::Guaranteed, 512)];
        pods.iter().for_each(|pod| node.record_shares(pod));
        node.set_qos_weights().unwrap();
        host.assert_files(&[("minik8s/n-1/burstable/cpu.weight", "79"), ("minik8s/n-1/besteffort/cpu.weight", "1")]);
        pods.iter().try_for_each(|pod| node.release_shares(&pod.uid)).unwrap();
        host.assert_files(&[("minik8s/n-1/burstable/cpu.weight", "1")]);
    }

    #[test]
    fn pod_has_pid_limit_unless_turned_off() {
        for (pod_max_pids, expected) in
            [(PidLimit::ShareOfNode, "1500"), (PidLimit::Fixed(100), "100"), (PidLimit::Unlimited, "")]
        {
            let host = Tree::v2("cpu pids hugetlb");
            let settings = CgroupSettings { pod_max_pids, ..CgroupSettings::default() };
            node(&host, settings).create_pod(&pod("u", Qos::Guaranteed, 512)).unwrap();
            host.assert_files(&[("minik8s/n-1/podu/pids.max", expected), ("minik8s/n-1/podu/hugetlb.2MB.max", "0")]);
        }
    }

    #[test]
    fn creation_and_resize_write_the_same_weight() {
        let host = Tree::v2("cpu memory");
        let (node, pod) = (node(&host, CgroupSettings::default()), pod("u", Qos::Guaranteed, 1024));
        let cgroup = node.container(&pod, &container_id());
        let file = format!("{}/cpu.weight", &cgroup[1..]);
        node.prepare_container(&cgroup, &pod.resources).unwrap();
        host.assert_files(&[(&file, "39")]);
        for (shares, expected) in [(2048, "79"), (1024, "39")] {
            node.resize(&pod, &[(container_id(), weight(Some(shares)))], &weight(Some(shares))).unwrap();
            host.assert_files(&[(&file, expected), ("minik8s/n-1/podu/cpu.weight", expected)]);
        }
    }

    #[test]
    fn container_without_limits_gets_no_swap_and_an_oom_group() {
        let host = Tree::v2("memory");
        host.write("c/memory.swap.max", "max");
        host.write("c/memory.oom.group", "0");
        let limits = Resources { swappable_request: Some(1 << 20), ..Resources::default() };
        node(&host, CgroupSettings::default()).prepare_container("/c", &limits).unwrap();
        host.assert_files(&[("c/memory.swap.max", "0"), ("c/memory.oom.group", "1")]);
    }

    #[test]
    fn container_cgroup_is_named_by_its_id() {
        let host = Tree::v2("cpu");
        let id = container_id();
        let cgroup = node(&host, CgroupSettings::default()).container(&pod("u", Qos::Burstable, 2), &id);
        assert_eq!(cgroup, format!("/minik8s/n-1/burstable/podu/{}", id.hex()));
    }

    #[test]
    fn reports_and_skips_limit_without_its_controller() {
        let memory = Resources { memory_limit: Some(16 << 20), ..Resources::default() };
        let cpu = Resources { cpu_quota: Some(50_000), ..Resources::default() };
        for (controllers, refused, accepted, field) in
            [("cpu pids", &memory, &cpu, "resources.limits.memory"), ("memory", &cpu, &memory, "resources.limits.cpu")]
        {
            let host = Tree::v2(controllers);
            let node = node(&host, CgroupSettings::default());
            assert!(node.check_limits(refused).is_err_and(|error| error.starts_with(field)), "{field}");
            assert_eq!((node.check_limits(accepted), node.check_limits(&weight(Some(2)))), (Ok(()), Ok(())));
            let resized = node.resize(&pod("u", Qos::Burstable, 2), &[(container_id(), refused.clone())], refused);
            assert!(resized.is_ok(), "{field}");
        }
    }
}
