//! Reads the host's capacity, the eviction signals and the usage of pods.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use host::{disk::Disk, hugepages, info};
use nix::sys::statvfs::statvfs;
use runtime::{AllocatableLimits, Runtime};
use utils::memory::parse_meminfo;

use super::{Capacity, Config, Observation, PodUsage, Scope, Signal, server_trash};
use crate::volumes::trash::Trash;

/// The host, as the eviction manager sees it. Every method reads only a few kernel files.
pub trait Stats: Send + Sync {
    /// Returns the signals that can be measured on this host.
    fn observe(&self) -> Vec<Observation>;
    /// Returns a pod's memory and PIDs. Its worker measures the disk usage.
    fn pod_usage(&self, uid: &str) -> PodUsage;
    /// Sets the ceiling: the limits of the cgroup that holds all pods. It is called until it succeeds.
    fn set_ceiling(&self) -> io::Result<()>;
}

pub struct HostStats {
    pub runtime: Runtime,
    pub data_dir: PathBuf,
    pub ceiling: AllocatableLimits,
    pub config: Config,
    pub trash: Arc<Trash>,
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
        if let Some((used, total)) = used_and_total_memory(&info::read("/proc/meminfo")) {
            add(Signal::MemoryAvailable, Scope::Node, used, total);
        }
        if let Some((tasks, max_tasks)) = info::tasks().zip(info::max_tasks()) {
            add(Signal::PidAvailable, Scope::Node, tasks, max_tasks);
        }
        if let Some(pods) = self.runtime.pods_usage() {
            add(Signal::MemoryAvailable, Scope::Pods, pods.unreclaimable_bytes(), self.ceiling.memory_bytes);
            add(Signal::PidAvailable, Scope::Pods, pods.pids, self.runtime.pods_pid_limit().unwrap_or(0));
        }
        // The trash is purged well above the thresholds, and the disk is judged only after that has had its turn.
        let awaits_purge = self.trash.is_worth_waiting_for(&self.data_dir, &self.config);
        if !awaits_purge && let Ok(file_system) = statvfs(&self.data_dir) {
            let (Disk { used, total }, inodes) = (Disk::from(file_system), file_system.files());
            let used = total.saturating_sub(server_trash::available_bytes(&self.data_dir, total.saturating_sub(used)));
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
        PodUsage { memory_bytes: usage.unreclaimable_bytes(), pids: usage.pids, ..PodUsage::default() }
    }

    fn set_ceiling(&self) -> io::Result<()> {
        self.runtime.set_pods_ceiling(&self.ceiling)
    }
}

/// Parses `/proc/meminfo` into bytes. A failed read must give no observation, since 0 available bytes would evict pods.
fn used_and_total_memory(meminfo: &str) -> Option<(u64, u64)> {
    let total = parse_meminfo(meminfo, "MemTotal")?;
    Some((total.saturating_sub(parse_meminfo(meminfo, "MemAvailable")?), total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_meminfo_gives_no_observation() {
        assert_eq!(used_and_total_memory("MemTotal:  4 kB\nMemFree: 1 kB\nMemAvailable:  3 kB"), Some((1024, 4096)));
        assert_eq!(used_and_total_memory("MemTotal:  4 kB"), None);
        assert_eq!(used_and_total_memory(""), None);
    }
}
