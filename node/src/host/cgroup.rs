//! cgroup v1, v2 and hybrid: joining, limits, killing leftover processes, and removal.
//!
//! libcontainer manages container cgroups. This module handles the pod and shim cgroups, and operations that must work
//! without a shim.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::protocol::Resources;

/// Killed processes leave their group within this, or are stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Processes stop within this, or are stuck in the kernel.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);

/// The resource usage of a cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Cumulative, across all CPUs.
    pub cpu: Duration,
    /// The working set in bytes, excluding inactive file pages.
    pub working_set_bytes: u64,
    /// Including inactive file pages.
    pub usage_bytes: u64,
    /// The anonymous and file-backed parts of `usage_bytes`.
    pub rss_bytes: u64,
    pub cache_bytes: u64,
    /// CFS periods elapsed, periods throttled, and total time throttled.
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_time: Duration,
}

/// One mounted hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hierarchy {
    pub mount: PathBuf,
    /// `cpu`, `memory`, `name=systemd`; empty for version 2.
    pub controllers: Vec<String>,
}

impl Hierarchy {
    fn is_v2(&self) -> bool {
        self.controllers.is_empty()
    }

    fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|c| c == controller)
    }

    /// Returns the directory of the cgroup `path` in this hierarchy.
    pub fn dir(&self, path: &str) -> PathBuf {
        self.mount.join(path.trim_start_matches('/'))
    }
}

/// Every hierarchy of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroups {
    hierarchies: Vec<Hierarchy>,
}

/// The freezer interface of one cgroup, which differs between v1 and v2.
struct Freezer {
    /// The file to which the value of the field `freeze` or `thaw` is written.
    control: PathBuf,
    freeze: &'static str,
    thaw: &'static str,
    /// The file that has the value of the field `frozen` as a line once all processes have stopped.
    state: PathBuf,
    frozen: &'static str,
}

impl Cgroups {
    pub fn detect() -> io::Result<Cgroups> {
        Ok(Self::parse(&fs::read_to_string("/proc/self/mountinfo")?))
    }

    fn parse(mountinfo: &str) -> Cgroups {
        let mut hierarchies: Vec<Hierarchy> = Vec::new();
        for line in mountinfo.lines() {
            let Some((left, right)) = line.split_once(" - ") else { continue };
            let Some(mount) = left.split(' ').nth(4) else { continue };
            let mut right = right.split(' ');
            let (kind, options) = (right.next().unwrap_or_default(), right.nth(1).unwrap_or_default());
            let controllers = match kind {
                "cgroup2" => Vec::new(),
                "cgroup" => options.split(',').filter(|o| !is_mount_option(o)).map(str::to_owned).collect(),
                _ => continue,
            };
            let hierarchy = Hierarchy { mount: PathBuf::from(mount), controllers };
            // The same hierarchy may be mounted again elsewhere; the first is the system's own.
            if mount.starts_with("/sys/fs/cgroup")
                && !hierarchies.iter().any(|h| h.controllers == hierarchy.controllers)
            {
                hierarchies.push(hierarchy);
            }
        }
        Cgroups { hierarchies }
    }

    /// Whether version 2 alone is in use, and containers get a cgroup namespace.
    pub fn is_unified(&self) -> bool {
        self.hierarchies.iter().all(Hierarchy::is_v2)
    }

    /// Returns the v1 hierarchies, which are mounted read-only in containers.
    pub fn v1(&self) -> impl Iterator<Item = &Hierarchy> {
        self.hierarchies.iter().filter(|h| !h.is_v2())
    }

    /// Whether limits of this kind can be set at all on this machine.
    pub fn supports(&self, controller: &str) -> bool {
        let v2 = || {
            let root = self.hierarchies.iter().find(|h| h.is_v2()).map(|h| h.mount.join("cgroup.controllers"));
            let text = root.and_then(|f| fs::read_to_string(f).ok()).unwrap_or_default();
            text.split_whitespace().any(|c| c == controller)
        };
        if self.is_unified() { v2() } else { self.hierarchies.iter().any(|h| h.has(controller)) }
    }

    /// Applies limits, creating the cgroup where needed. Returns failures as warnings: an unsupported limit must not
    /// keep a pod from running.
    pub fn apply_limits(&self, path: &str, resources: &Resources) -> Vec<String> {
        let mut warnings = Vec::new();
        let unified = self.is_unified();
        for hierarchy in &self.hierarchies {
            let settings: Vec<(&str, String)> = if hierarchy.is_v2() {
                if unified { v2_settings(resources) } else { Vec::new() }
            } else {
                v1_settings(hierarchy, resources)
            };
            if settings.is_empty() {
                continue;
            }
            let dir = hierarchy.dir(path);
            if let Err(e) = create(hierarchy, path) {
                warnings.push(format!("create {}: {e}", dir.display()));
                continue;
            }
            for (file, value) in settings {
                if let Err(e) = fs::write(dir.join(file), &value) {
                    warnings.push(format!("write {value} to {}: {e}", dir.join(file).display()));
                }
            }
        }
        warnings
    }

    /// Returns the directory of a v2 cgroup, creating it if needed.
    pub fn unified_dir(&self, path: &str) -> io::Result<PathBuf> {
        let hierarchy = self
            .hierarchies
            .iter()
            .find(|hierarchy| hierarchy.is_v2())
            .ok_or_else(|| io::Error::other("cgroup v2 is not mounted"))?;
        create(hierarchy, path)?;
        Ok(hierarchy.dir(path))
    }

    /// Makes an OOM kill take the whole v2 cgroup, and disables swap if it has a memory limit. Errors are ignored,
    /// since the kernel may lack either setting.
    pub fn configure_oom(&self, path: &str, resources: &Resources) {
        let Some(dir) = self.is_unified().then(|| self.unified_dir(path).ok()).flatten() else { return };
        let swap = resources.memory_limit.map(|_| ("memory.swap.max", "0"));
        for (file, value) in [("memory.oom.group", "1")].into_iter().chain(swap) {
            let _ = fs::write(dir.join(file), value);
        }
    }

    /// Moves this process into `path` in every hierarchy, as far as the machine allows.
    pub fn join(&self, path: &str) {
        for hierarchy in &self.hierarchies {
            // PID 0 stands for the writing process.
            let _ = create(hierarchy, path).and_then(|()| fs::write(hierarchy.dir(path).join("cgroup.procs"), "0"));
        }
    }

    /// Whether the cgroup exists in any hierarchy.
    pub fn exists(&self, path: &str) -> bool {
        self.hierarchies.iter().any(|h| h.dir(path).is_dir())
    }

    /// Moves this process into an existing cgroup in every hierarchy that has it. Fails rather than run outside its
    /// limits.
    pub fn join_existing(&self, path: &str) -> io::Result<()> {
        for procs in self.hierarchies.iter().map(|h| h.dir(path).join("cgroup.procs")) {
            match fs::write(procs, "0") {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Freezes the cgroup and waits until it is frozen.
    pub fn freeze(&self, path: &str) -> io::Result<()> {
        let deadline = Instant::now() + FREEZE_TIMEOUT;
        let freezer = self.freezer(path)?;
        fs::write(&freezer.control, freezer.freeze)?;
        while !fs::read_to_string(&freezer.state)?.lines().any(|line| line == freezer.frozen) {
            if Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn thaw(&self, path: &str) {
        let Ok(freezer) = self.freezer(path) else { return };
        if let Err(error) = fs::write(&freezer.control, freezer.thaw) {
            tracing::error!(path = %freezer.control.display(), %error, "failed to thaw cgroup");
        }
    }

    fn freezer(&self, path: &str) -> io::Result<Freezer> {
        if let Some(dir) = self.v1().find(|h| h.has("freezer")).map(|h| h.dir(path)) {
            let state = dir.join("freezer.state");
            return Ok(Freezer { control: state.clone(), freeze: "FROZEN", thaw: "THAWED", state, frozen: "FROZEN" });
        }
        let dir = self.hierarchies.iter().find(|h| h.is_v2()).map(|h| h.dir(path)).filter(|dir| dir.exists());
        let dir = dir.ok_or_else(|| io::Error::other("no cgroup freezer is available"))?;
        let (control, state) = (dir.join("cgroup.freeze"), dir.join("cgroup.events"));
        Ok(Freezer { control, freeze: "1", thaw: "0", state, frozen: "frozen 1" })
    }

    /// Processes of the group and all groups below it.
    pub fn processes(&self, path: &str) -> Vec<i32> {
        let mut pids: Vec<i32> = self.hierarchies.iter().flat_map(|h| processes_below(&h.dir(path))).collect();
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// Sends SIGKILL to everything in the group, once. Returns whether it had any processes.
    pub fn kill_once(&self, path: &str) -> bool {
        let pids = self.processes(path);
        for pid in &pids {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        !pids.is_empty()
    }

    /// Kills until the cgroup is empty. Blocks; returns `false` on timeout.
    pub fn kill(&self, path: &str) -> bool {
        let deadline = Instant::now() + KILL_TIMEOUT;
        while self.kill_once(path) {
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// Removes the group and those below it. A group whose last process is still leaving is busy for a moment.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.dir(path);
            while let Err(e) = remove_tree(&dir) {
                if e.raw_os_error() != Some(nix::libc::EBUSY) || Instant::now() > deadline {
                    return Err(io::Error::new(e.kind(), format!("remove {}: {e}", dir.display())));
                }
                self.kill_once(path);
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Removes the cgroup only if it has no children or processes.
    pub fn remove_empty(&self, path: &str) {
        for hierarchy in &self.hierarchies {
            let _ = fs::remove_dir(hierarchy.dir(path));
        }
    }

    /// Returns the cgroup's usage, or `None` if it is not accounted.
    pub fn usage(&self, path: &str) -> Option<Usage> {
        let read = |controller: &str, file: &str| {
            let has_controller = |h: &&Hierarchy| if self.is_unified() { h.is_v2() } else { h.has(controller) };
            fs::read_to_string(self.hierarchies.iter().find(has_controller)?.dir(path).join(file)).ok()
        };
        let number = |text: Option<String>| text?.trim().parse::<u64>().ok();
        let stat_value = |text: &str, name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse::<u64>().ok())
        };
        let (cpu_stat, memory_stat) = (read("cpu", "cpu.stat").unwrap_or_default(), read("memory", "memory.stat")?);
        let (cpu, throttled_time, usage_bytes, names) = match self.is_unified() {
            true => (
                Duration::from_micros(stat_value(&cpu_stat, "usage_usec")?),
                stat_value(&cpu_stat, "throttled_usec").map(Duration::from_micros),
                number(read("memory", "memory.current"))?,
                ["inactive_file", "anon", "file"],
            ),
            false => (
                Duration::from_nanos(number(read("cpuacct", "cpuacct.usage"))?),
                stat_value(&cpu_stat, "throttled_time").map(Duration::from_nanos),
                number(read("memory", "memory.usage_in_bytes"))?,
                ["total_inactive_file", "total_rss", "total_cache"],
            ),
        };
        let [inactive_file, rss_bytes, cache_bytes] = names.map(|name| stat_value(&memory_stat, name).unwrap_or(0));
        let [periods, throttled_periods] =
            ["nr_periods", "nr_throttled"].map(|name| stat_value(&cpu_stat, name).unwrap_or(0));
        let (working_set_bytes, throttled_time) =
            (usage_bytes.saturating_sub(inactive_file), throttled_time.unwrap_or_default());
        Some(Usage {
            cpu,
            working_set_bytes,
            usage_bytes,
            rss_bytes,
            cache_bytes,
            periods,
            throttled_periods,
            throttled_time,
        })
    }

    /// Returns the cgroup's OOM kill count.
    pub fn oom_kills(&self, path: &str) -> u64 {
        let count = |file: PathBuf| -> Option<u64> {
            let text = fs::read_to_string(file).ok()?;
            text.lines().find_map(|l| l.strip_prefix("oom_kill "))?.trim().parse().ok()
        };
        self.hierarchies
            .iter()
            .filter_map(|h| match h.is_v2() {
                true => count(h.dir(path).join("memory.events")),
                false if h.has("memory") => count(h.dir(path).join("memory.oom_control")),
                false => None,
            })
            .max()
            .unwrap_or(0)
    }
}

fn is_mount_option(option: &str) -> bool {
    matches!(option, "rw" | "ro" | "xattr" | "clone_children" | "noprefix" | "nsdelegate" | "cpuset_v2_mode")
        || option.starts_with("release_agent=")
}

fn v1_settings(hierarchy: &Hierarchy, resources: &Resources) -> Vec<(&'static str, String)> {
    let mut out = Vec::new();
    if hierarchy.has("cpu") {
        out.extend(resources.cpu_shares.map(|v| ("cpu.shares", v.to_string())));
        if let Some(quota) = resources.cpu_quota {
            out.push(("cpu.cfs_period_us", resources.cpu_period.unwrap_or(100_000).to_string()));
            out.push(("cpu.cfs_quota_us", quota.to_string()));
        }
    }
    if hierarchy.has("memory") {
        out.extend(resources.memory_limit.map(|v| ("memory.limit_in_bytes", v.to_string())));
    }
    if hierarchy.has("pids") {
        out.extend(resources.pids_limit.map(|v| ("pids.max", v.to_string())));
    }
    out
}

fn v2_settings(resources: &Resources) -> Vec<(&'static str, String)> {
    let mut out = Vec::new();
    out.extend(resources.cpu_shares.map(|v| ("cpu.weight", cpu_weight(v).to_string())));
    out.extend(resources.cpu_quota.map(|q| ("cpu.max", format!("{q} {}", resources.cpu_period.unwrap_or(100_000)))));
    out.extend(resources.memory_limit.map(|v| ("memory.max", v.to_string())));
    out.extend(resources.pids_limit.map(|v| ("pids.max", v.to_string())));
    out
}

/// Maps v1 CPU shares (2..=262144) onto v2 weights (1..=10000), linearly, as OCI runtimes do.
pub fn cpu_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

/// Creates a usable cgroup: v1 cpusets start empty, and v2 controllers must be delegated level by level.
fn create(hierarchy: &Hierarchy, path: &str) -> io::Result<()> {
    let mut dir = hierarchy.mount.clone();
    for part in path.split('/').filter(|p| !p.is_empty()) {
        if hierarchy.is_v2() {
            for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
                let _ = fs::write(dir.join("cgroup.subtree_control"), controller);
            }
        }
        let parent = dir.clone();
        dir.push(part);
        match fs::create_dir(&dir) {
            Ok(()) if hierarchy.has("cpuset") => {
                for file in ["cpuset.cpus", "cpuset.mems"] {
                    fs::write(dir.join(file), fs::read(parent.join(file))?)?;
                }
            }
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

fn processes_below(dir: &Path) -> Vec<i32> {
    let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    let mut pids: Vec<i32> = text.lines().filter_map(|l| l.parse().ok()).filter(|pid| *pid > 0).collect();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            pids.extend(processes_below(&entry.path()));
        }
    }
    pids
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    match fs::remove_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hierarchies_are_read_from_the_mount_table() {
        let hybrid = "31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755\n\
             32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
             40 31 0:37 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n\
             41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
             99 31 0:29 /x /var/lib/y/cpu rw - cgroup cgroup rw,cpu,cpuacct\n";
        let actual = Cgroups::parse(hybrid);
        let expected: [(&str, &[&str]); 3] = [
            ("/sys/fs/cgroup/cpu,cpuacct", &["cpu", "cpuacct"]),
            ("/sys/fs/cgroup/systemd", &["name=systemd"]),
            ("/sys/fs/cgroup/unified", &[]),
        ];
        let actual_pairs: Vec<_> =
            actual.hierarchies.iter().map(|h| (h.mount.to_str().unwrap(), h.controllers.clone())).collect();
        assert_eq!(actual_pairs.len(), expected.len());
        for ((mount, controllers), (want_mount, want_controllers)) in actual_pairs.iter().zip(expected) {
            assert_eq!(
                (*mount, controllers.iter().map(String::as_str).collect::<Vec<_>>().as_slice()),
                (want_mount, want_controllers)
            );
        }
        assert!(!actual.is_unified());
        assert!(Cgroups::parse("41 31 0:38 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate").is_unified());
    }

    #[test]
    fn configures_oom_group_and_swap_on_v2() {
        let tmp = tempfile::tempdir().unwrap();
        let cgroups_with = |controllers: &[&str]| {
            let controllers = controllers.iter().map(|c| (*c).to_owned()).collect();
            Cgroups { hierarchies: vec![Hierarchy { mount: tmp.path().to_owned(), controllers }] }
        };
        let limited = Resources { memory_limit: Some(1 << 20), ..Resources::default() };
        cgroups_with(&["memory"]).configure_oom("/v1", &limited);
        cgroups_with(&[]).configure_oom("/unlimited", &Resources::default());
        cgroups_with(&[]).configure_oom("/limited", &limited);
        let read = |file: &str| fs::read_to_string(tmp.path().join(file)).ok();
        let found = ["v1", "unlimited", "limited"]
            .map(|group| [read(&format!("{group}/memory.oom.group")), read(&format!("{group}/memory.swap.max"))]);
        let [one, zero] = ["1", "0"].map(|value| Some(value.to_owned()));
        assert_eq!(found, [[None, None], [one.clone(), None], [one, zero]]);
    }

    #[test]
    fn shares_become_weights() {
        for (shares, weight) in [(2, 1), (1024, 39), (262_144, 10_000), (0, 1), (1 << 40, 10_000)] {
            assert_eq!(cpu_weight(shares), weight, "{shares}");
        }
    }
}
