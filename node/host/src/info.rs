//! Host information from the kernel: CPUs, memory, PIDs and exec limits.

use std::time::Duration;

use nix::{
    sys::resource::{Resource, getrlimit},
    unistd::{SysconfVar, sysconf},
};
use utils::memory::parse_meminfo;

use super::cgroup::Usage;

/// Reads a one-line file; empty if it is missing. Touches no disk.
pub fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// A value of `/proc/meminfo` in bytes.
pub fn meminfo(name: &str) -> u64 {
    parse_meminfo(&read("/proc/meminfo"), name).unwrap_or(0)
}

/// Returns the number of CPUs available to this process.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the number of processes and threads on the host.
pub fn tasks() -> Option<u64> {
    // The fourth field is `runnable/existing`.
    read("/proc/loadavg").split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()
}

/// Returns how many processes and threads the kernel allows.
pub fn max_tasks() -> Option<u64> {
    ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].iter().filter_map(|it| read(it).parse().ok()).min()
}

/// The kernel's limits on a new process's arguments and environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecLimits {
    /// One argument or one `NAME=value`, with its terminating NUL (`MAX_ARG_STRLEN`).
    pub max_string_bytes: usize,
    /// All of them together, each with its NUL and the pointer to it (`ARG_MAX`).
    pub max_total_bytes: usize,
}

impl ExecLimits {
    /// The limits on a host with this page size and this `RLIMIT_STACK`, as execve(2) derives them.
    pub fn new(page_size: usize, stack_size: usize) -> ExecLimits {
        ExecLimits { max_string_bytes: 32 * page_size, max_total_bytes: (stack_size / 4).clamp(128 << 10, 6 << 20) }
    }
}

/// The limits of most hosts: 128 KiB and 2 MiB.
impl Default for ExecLimits {
    fn default() -> ExecLimits {
        ExecLimits::new(4 << 10, 8 << 20)
    }
}

/// Returns the execve(2) size limits in containers, which inherit this process's stack limit.
pub fn exec_limits() -> ExecLimits {
    let page_size = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().and_then(|size| usize::try_from(size).ok());
    match (page_size, getrlimit(Resource::RLIMIT_STACK)) {
        (Some(page_size), Ok((stack, _))) => ExecLimits::new(page_size, usize::try_from(stack).unwrap_or(usize::MAX)),
        _ => ExecLimits::default(),
    }
}

/// Returns the host's CPU and memory usage.
pub fn usage() -> Usage {
    let cpu_line = read("/proc/stat").lines().next().unwrap_or_default().to_owned();
    let times: Vec<u64> = cpu_line.split_whitespace().skip(1).filter_map(|time| time.parse().ok()).collect();
    // In 10 ms ticks: user, nice, system, irq, softirq and steal; idle and iowait are skipped.
    let busy: u64 =
        times.iter().enumerate().filter(|(index, _)| ![3, 4].contains(index) && *index < 8).map(|(_, time)| time).sum();
    let [total, available, free, rss_bytes] = ["MemTotal", "MemAvailable", "MemFree", "AnonPages"].map(meminfo);
    let (working_set_bytes, usage_bytes) = (total.saturating_sub(available), total.saturating_sub(free));
    Usage { cpu: Duration::from_millis(busy * 10), working_set_bytes, usage_bytes, rss_bytes, ..Usage::default() }
}

/// Compares a version such as `6.1.0-37-amd64` with a major and minor number.
pub fn is_version_at_least(version: &str, min: [u32; 2]) -> bool {
    version.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok()).ge(min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_tasks() {
        let (tasks, max_tasks) = (tasks().expect("a count"), max_tasks().expect("a limit"));
        assert!((2..=max_tasks).contains(&tasks), "{tasks} of {max_tasks}");
    }
}
