//! Reads the statistics of a cgroup.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use super::Cgroups;
use crate::psi::Psi;

/// Enough for `memory.stat`, the longest.
const INTERFACE_FILE_BYTES: usize = 4096;

/// The resource usage of a cgroup. The figures of a controller that the machine lacks are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Cumulative, across all CPUs.
    pub cpu: Duration,
    /// The working set in bytes, excluding inactive file pages.
    pub working_set_bytes: u64,
    /// The page cache within the working set.
    pub active_file_bytes: u64,
    /// The kernel's caches of inodes and directory entries within the working set. Only cgroup v2 reports them.
    pub reclaimable_slab_bytes: u64,
    /// Including inactive file pages.
    pub usage_bytes: u64,
    /// The anonymous and file-backed parts of `usage_bytes`.
    pub rss_bytes: u64,
    pub cache_bytes: u64,
    pub swap_bytes: u64,
    /// CFS periods elapsed, periods throttled, and total time throttled.
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_time: Duration,
    /// Processes and threads.
    pub pids: u64,
}

impl Usage {
    /// The memory that the kernel cannot free by dropping caches. The kubelet's working set includes active page
    /// cache, so a pod that only reads files can cause evictions there.
    pub fn unreclaimable_bytes(&self) -> u64 {
        self.working_set_bytes.saturating_sub(self.active_file_bytes).saturating_sub(self.reclaimable_slab_bytes)
    }
}

impl Cgroups {
    /// Returns the cgroup's usage, or `None` if neither its CPU time nor its memory is accounted.
    pub fn usage(&self, path: &str) -> Option<Usage> {
        if let Some(emulated) = &self.emulated {
            return emulated.usage(path);
        }
        let number = |file: &str| self.read(path, file).trim().parse::<u64>().ok();
        let (cpu_stat, memory_stat) = (self.read(path, "cpu.stat"), self.read(path, "memory.stat"));
        let (cpu, throttled_time, usage_bytes, names) = match self.is_unified() {
            true => (
                stat_value(&cpu_stat, "usage_usec").map(Duration::from_micros),
                stat_value(&cpu_stat, "throttled_usec").map(Duration::from_micros),
                number("memory.current"),
                ["inactive_file", "active_file", "anon", "file"],
            ),
            false => (
                number("cpuacct.usage").map(Duration::from_nanos),
                stat_value(&cpu_stat, "throttled_time").map(Duration::from_nanos),
                number("memory.usage_in_bytes"),
                ["total_inactive_file", "total_active_file", "total_rss", "total_cache"],
            ),
        };
        if cpu.is_none() && usage_bytes.is_none() {
            return None;
        }
        let usage_bytes = usage_bytes.unwrap_or(0);
        let [inactive_file_bytes, active_file_bytes, rss_bytes, cache_bytes] =
            names.map(|name| stat_value(&memory_stat, name).unwrap_or(0));
        let swap_bytes =
            if self.is_unified() { number("memory.swap.current") } else { stat_value(&memory_stat, "total_swap") };
        Some(Usage {
            cpu: cpu.unwrap_or_default(),
            working_set_bytes: usage_bytes.saturating_sub(inactive_file_bytes),
            active_file_bytes,
            reclaimable_slab_bytes: stat_value(&memory_stat, "slab_reclaimable").unwrap_or(0),
            usage_bytes,
            rss_bytes,
            cache_bytes,
            swap_bytes: swap_bytes.unwrap_or(0),
            periods: stat_value(&cpu_stat, "nr_periods").unwrap_or(0),
            throttled_periods: stat_value(&cpu_stat, "nr_throttled").unwrap_or(0),
            throttled_time: throttled_time.unwrap_or_default(),
            pids: number("pids.current").unwrap_or(0),
        })
    }

    /// Returns the highest [`Usage::usage_bytes`] so far. cgroup v2 has it from Linux 5.19 on.
    pub fn peak_memory(&self, path: &str) -> Option<u64> {
        let file = if self.is_unified() { "memory.peak" } else { "memory.max_usage_in_bytes" };
        self.read(path, file).trim().parse().ok()
    }

    /// Returns the memory limit in bytes, if the cgroup has one and is of cgroup v2.
    pub fn unified_memory_limit(&self, path: &str) -> Option<u64> {
        self.read(path, "memory.max").trim().parse().ok()
    }

    /// Returns the cgroup's pressure, which only cgroup v2 has.
    pub fn psi(&self, path: &str) -> Option<Psi> {
        Psi::of_cgroup(&self.hierarchies.first().filter(|_| self.is_unified())?.dir(path))
    }

    /// Returns the cgroup's OOM kill count.
    pub fn oom_kills(&self, path: &str) -> u64 {
        let file = if self.is_unified() { "memory.events" } else { "memory.oom_control" };
        stat_value(&self.read(path, file), "oom_kill").unwrap_or(0)
    }

    /// Returns a process of the cgroup itself, without searching the groups below it.
    pub fn any_process(&self, path: &str) -> Option<u32> {
        let file = self.controller_dir("memory", path)?.join("cgroup.procs");
        read_interface_file(&file).ok()?.lines().next()?.parse().ok()
    }

    /// Reads an interface file, whose name starts with its controller's. Empty if it is missing.
    pub(super) fn read(&self, path: &str, file: &str) -> String {
        let hierarchy = file.split('.').next().and_then(|controller| self.hierarchy_of(controller));
        hierarchy.and_then(|hierarchy| read_interface_file(&hierarchy.dir(path).join(file)).ok()).unwrap_or_default()
    }
}

/// The kernel reports these files as empty, so `fs::read_to_string` would read them in many small steps.
fn read_interface_file(path: &Path) -> io::Result<String> {
    let mut text = String::with_capacity(INTERFACE_FILE_BYTES);
    // `take` keeps the standard library from asking for the size.
    File::open(path)?.take(u64::MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the value in the line `name value`.
pub(super) fn stat_value(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fake::Tree;

    #[test]
    fn reads_v2_usage() {
        let tree = Tree::v2("cpu memory pids");
        tree.write("a/cpu.stat", "usage_usec 2000\nnr_periods 5\nnr_throttled 3\nthrottled_usec 1000\n");
        tree.write("a/memory.current", "100\n");
        tree.write(
            "a/memory.stat",
            "anon 60\nfile_mapped 1\nfile 40\ninactive_file 30\nactive_file 10\nslab_reclaimable 5\n",
        );
        tree.write("a/memory.events", "oom 4\noom_kill 2\n");
        tree.write("a/memory.swap.current", "8\n");
        tree.write("a/pids.current", "7\n");
        let expected = Usage {
            cpu: Duration::from_millis(2),
            working_set_bytes: 70,
            active_file_bytes: 10,
            reclaimable_slab_bytes: 5,
            usage_bytes: 100,
            rss_bytes: 60,
            cache_bytes: 40,
            swap_bytes: 8,
            periods: 5,
            throttled_periods: 3,
            throttled_time: Duration::from_millis(1),
            pids: 7,
        };
        assert_eq!((tree.cgroups.usage("/a"), tree.cgroups.oom_kills("/a")), (Some(expected), 2));
        assert_eq!(expected.unreclaimable_bytes(), 55);
        assert_eq!(tree.cgroups.usage("/missing"), None);
    }

    #[test]
    fn reads_cpu_usage_without_memory_controller() {
        let (v1, v2) = (Tree::v1(&["cpu", "cpuacct"]), Tree::v2("cpu"));
        v1.write("cpuacct/a/cpuacct.usage", "2000000\n");
        v2.write("a/cpu.stat", "usage_usec 2000\n");
        for tree in [v1, v2] {
            assert_eq!(tree.cgroups.usage("/a"), Some(Usage { cpu: Duration::from_millis(2), ..Usage::default() }));
        }
    }
}
