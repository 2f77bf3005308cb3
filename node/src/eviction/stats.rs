//! Reads the host's capacity, the eviction signals and the usage of pods.

use std::{
    io,
    path::{Path, PathBuf},
};

use nix::sys::statvfs::statvfs;

use super::{Capacity, Observation, PodUsage, Scope, Signal};
use crate::{
    host::{cgroup::Usage, disk::Disk, hugepages, info},
    runtime::{PodsCeiling, Runtime},
};

/// The host, as the eviction manager sees it. Every method reads only a few kernel files.
pub trait Stats: Send + Sync {
    /// Returns the signals that can be measured on this host.
    fn observe(&self) -> Vec<Observation>;
    /// Returns a pod's memory and PIDs. Its worker measures the disk usage.
    fn pod_usage(&self, uid: &str) -> PodUsage;
    /// Sets the ceiling on all pods. It is called until it succeeds.
    fn set_ceiling(&self) -> io::Result<()>;
}

pub struct HostStats {
    pub runtime: Runtime,
    pub data_dir: PathBuf,
    pub ceiling: PodsCeiling,
}

pub fn capacity(data_dir: &Path) -> Capacity {
    Capacity {
        milli_cpu: info::cores() as u64 * 1000,
        memory_bytes: info::meminfo("MemTotal"),
        disk_bytes: Disk::of(data_dir).map_or(0, |disk| disk.total),
        pids: info::max_tasks().unwrap_or(0),
        hugepages: hugepages::pools(),
    }
}

impl Stats for HostStats {
    fn observe(&self) -> Vec<Observation> {
        let mut observations = Vec::new();
        let mut add = |signal: Signal, scope: Scope, used: u64, capacity: u64| {
            // Without a capacity there is no limit: btrfs, for example, reports no inodes.
            if capacity > 0 {
                observations.push(Observation { signal, scope, available: capacity.saturating_sub(used), capacity });
            }
        };
        let memory = info::meminfo("MemTotal");
        add(Signal::MemoryAvailable, Scope::Node, memory.saturating_sub(info::meminfo("MemAvailable")), memory);
        if let Some((tasks, max_tasks)) = info::tasks().zip(info::max_tasks()) {
            add(Signal::PidAvailable, Scope::Node, tasks, max_tasks);
        }
        if let Some(pods) = self.runtime.pods_usage() {
            add(Signal::MemoryAvailable, Scope::Pods, unreclaimable_bytes(&pods), self.ceiling.memory_bytes);
            add(Signal::PidAvailable, Scope::Pods, pods.pids, self.runtime.pods_pid_limit().unwrap_or(0));
        }
        if let Ok(file_system) = statvfs(&self.data_dir) {
            let (Disk { used, total }, inodes) = (Disk::from(file_system), file_system.files());
            for signal in [Signal::NodeFsAvailable, Signal::ImageFsAvailable] {
                add(signal, Scope::Node, used, total);
            }
            for signal in [Signal::NodeFsInodesFree, Signal::ImageFsInodesFree] {
                add(signal, Scope::Node, inodes.saturating_sub(file_system.files_free()), inodes);
            }
        }
        observations
    }

    fn pod_usage(&self, uid: &str) -> PodUsage {
        let usage = self.runtime.pod_cgroup_usage(uid).unwrap_or_default();
        PodUsage { memory_bytes: unreclaimable_bytes(&usage), pids: usage.pids, ..PodUsage::default() }
    }

    fn set_ceiling(&self) -> io::Result<()> {
        self.runtime.set_pods_ceiling(&self.ceiling)
    }
}

/// The memory that the kernel cannot free by dropping page cache. The kubelet's working set includes active page
/// cache, so a pod that only reads files can cause evictions there.
fn unreclaimable_bytes(usage: &Usage) -> u64 {
    usage.working_set_bytes.saturating_sub(usage.active_file_bytes)
}
