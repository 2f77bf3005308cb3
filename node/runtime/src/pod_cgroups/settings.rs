//! What the node's flags decide about the cgroups of its pods.

use std::collections::BTreeMap;

use host::cgroup::Cgroups;

/// The settings that apply to each pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupSettings {
    pub pod_max_pids: PidLimit,
    pub swap_behavior: SwapBehavior,
}

/// The limit on a pod's processes and threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PidLimit {
    #[default]
    ShareOfNode,
    Fixed(i64),
    Unlimited,
}

impl PidLimit {
    /// What a pod gets on a small machine, if the other pods keep as many. It is OpenShift's default.
    const SMALL_SHARE: u64 = 4096;

    /// `all_pods` is the limit on all pods together, if the node has one.
    pub(super) fn resolve(self, all_pods: Option<u64>) -> Option<i64> {
        match self {
            PidLimit::ShareOfNode => all_pods.map(|all| (all / 4).max(Self::SMALL_SHARE.min(all / 2)).cast_signed()),
            PidLimit::Fixed(limit) => Some(limit),
            PidLimit::Unlimited => None,
        }
    }
}

/// The kubelet's `memorySwap.swapBehavior`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SwapBehavior {
    #[default]
    NoSwap,
    /// Containers of Burstable pods swap in proportion to their memory requests.
    LimitedSwap,
}

/// The limits on all pods together: the node's capacity minus what is reserved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllocatableLimits {
    pub memory_bytes: u64,
    /// A weight against the host's other processes, not a limit.
    pub milli_cpu: u64,
    /// `None` is three quarters of the kernel's limit.
    pub pids: Option<u64>,
    /// Bytes of huge pages, by page size in bytes.
    pub hugepages: BTreeMap<u64, u64>,
}

impl CgroupSettings {
    /// Fails if this host cannot enforce the settings.
    pub fn validate(&self) -> Result<(), String> {
        if *self == CgroupSettings::default() {
            return Ok(());
        }
        self.check(&Cgroups::detect().map_err(|error| format!("cannot read /proc/self/mountinfo: {error}"))?)
    }

    fn check(&self, cgroups: &Cgroups) -> Result<(), String> {
        if matches!(self.pod_max_pids, PidLimit::Fixed(_)) && !cgroups.supports("pids") {
            return Err("--pod-max-pids needs the pids cgroup controller, which this host lacks".to_owned());
        }
        if self.swap_behavior == SwapBehavior::LimitedSwap && !(cgroups.is_unified() && cgroups.supports("memory")) {
            let message = "--swap-behavior LimitedSwap needs the memory controller of cgroup v2, which this host lacks";
            return Err(message.to_owned());
        }
        Ok(())
    }
}

/// Returns a container's swap limit under `LimitedSwap`: the same share of the node's swap as its request is of the
/// node's memory.
pub(super) fn limited_swap_bytes(request: u64, node_memory: u64, node_swap: u64) -> u64 {
    let share = (u128::from(request) * u128::from(node_swap)).checked_div(u128::from(node_memory));
    share.filter(|_| request <= node_memory).and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use host::cgroup::fake::Tree;

    use super::*;

    #[test]
    fn no_pod_gets_most_of_the_pids_by_default() {
        let limits = [None, Some(5000), Some(12_000), Some(100_000)].map(|all| PidLimit::ShareOfNode.resolve(all));
        assert_eq!(limits, [None, Some(2500), Some(4096), Some(25_000)]);
    }

    #[test]
    fn swap_is_proportional_to_the_request() {
        const GIB: u64 = 1 << 30;
        for (request, memory, swap, expected) in [
            (GIB, 4 * GIB, 2 * GIB, GIB / 2),
            (64 * GIB, 64 * GIB, 64 * GIB, 64 * GIB),
            (GIB, 4 * GIB, 0, 0),
            (5 * GIB, 4 * GIB, GIB, 0),
            (0, 0, GIB, 0),
        ] {
            assert_eq!(limited_swap_bytes(request, memory, swap), expected, "{request} of {memory}, swap {swap}");
        }
    }

    #[test]
    fn refuses_settings_that_the_host_cannot_enforce() {
        let settings = CgroupSettings { pod_max_pids: PidLimit::Fixed(100), swap_behavior: SwapBehavior::LimitedSwap };
        assert_eq!(settings.check(&Tree::v2("memory pids").cgroups), Ok(()));
        for (tree, flag) in [
            (Tree::v2("memory"), "--pod-max-pids"),
            (Tree::v2("pids"), "--swap-behavior"),
            (Tree::v1(&["memory", "pids"]), "--swap-behavior"),
        ] {
            assert!(settings.check(&tree.cgroups).is_err_and(|error| error.starts_with(flag)), "{flag}");
        }
    }
}
