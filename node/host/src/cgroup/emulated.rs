//! Stands in for cgroups on a rootless node that may create none: finds, freezes and measures the processes of
//! containers through `/proc`. It enforces no limit.
//!
//! Each container has a cgroup namespace of its own, which its processes inherit and exec'd processes enter. A group is
//! a directory with the path that its cgroup would have. Its members are the processes in the namespaces that are
//! pinned at or below it, and their descendants. To leave, a process must both change that namespace, which takes
//! `CAP_SYS_ADMIN`, and be orphaned. It then still ends with its PID namespace.
//!
//! Invariants: the kernel does not reuse the number of a pinned namespace, so no group gains another's processes. A
//! process is recorded before it is stopped, so a thaw needs nothing of the process that froze the group.

mod process_table;

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    mount::{MntFlags, umount2},
    sys::{
        signal::{Signal, kill},
        statfs::{NSFS_MAGIC, fstatfs},
    },
    unistd::Pid,
};
use parking_lot::Mutex;

use self::process_table::{Process, ProcessTable, is_stopped};
use super::{POLL_INTERVAL, Usage};
use crate::{detached_mount::DetachedMount, paths::is_same_file};

/// The mount point of a container's cgroup namespace.
const NAMESPACE_FILE: &str = "namespace";
/// Exists while a group is frozen. Lists the PIDs in the order in which they were stopped.
const FROZEN_FILE: &str = "frozen";
/// A container's last sum of CPU time, and its counter.
const CPU_FILE: &str = "cpu";
/// The usage of all containers is read in one burst, which shares a scan of `/proc`.
const MAX_SCAN_AGE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmulatedCgroups {
    pub root: PathBuf,
}

impl EmulatedCgroups {
    /// Creates the group of a container whose first process has not started its command.
    pub fn register(&self, path: &str, init: Pid) -> io::Result<()> {
        let namespace = PathBuf::from(format!("/proc/{init}/ns/cgroup"));
        if is_same_file(&namespace, Path::new("/proc/self/ns/cgroup")) {
            return Err(io::Error::other("the OCI runtime has created no cgroup namespace"));
        }
        let pin = self.dir(path).join(NAMESPACE_FILE);
        fs::create_dir_all(self.dir(path))?;
        fs::File::create(&pin)?;
        DetachedMount::without_submounts(&namespace)?.attach(&pin)
    }

    pub fn processes(&self, path: &str) -> Vec<i32> {
        self.members(path).iter().map(|process| process.pid).collect()
    }

    /// Stops parents before their children, so that a shell does not take its job for suspended, and a parent in
    /// `vfork` is not kept waiting.
    pub fn freeze(&self, path: &str, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        fs::create_dir_all(self.dir(path))?;
        let mut record = fs::File::options().create(true).append(true).open(self.dir(path).join(FROZEN_FILE))?;
        let mut all_stopped = None;
        while Instant::now() < deadline {
            let members = self.members(path);
            let running: Vec<&Process> = members.iter().filter(|process| !is_stopped(process.pid)).collect();
            for process in running.iter().filter(|process| running.iter().all(|other| other.pid != process.parent)) {
                record.write_all(format!("{}\n", process.pid).as_bytes())?;
                let _ = kill(Pid::from_raw(process.pid), Signal::SIGSTOP);
            }
            // A process can fork between a scan and its stop, so the next scan must agree.
            if running.is_empty() && all_stopped.as_ref() == Some(&members) {
                return Ok(());
            }
            all_stopped = running.is_empty().then_some(members);
            sleep(POLL_INTERVAL);
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Continues children before their parents. A process that was stopped before the freeze stays so.
    pub fn thaw(&self, path: &str) {
        let file = self.dir(path).join(FROZEN_FILE);
        let Ok(stopped) = fs::read_to_string(&file) else { return };
        let members = self.processes(path);
        for pid in stopped.lines().rev().filter_map(|line| line.parse().ok()).filter(|pid| members.contains(pid)) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        }
        let _ = fs::remove_file(file);
    }

    /// Blocks while the group or one of its parents is frozen, as a process that joins a frozen cgroup does.
    pub fn wait_until_thawed(&self, path: &str) {
        let dir = self.dir(path);
        while dir.ancestors().take_while(|dir| *dir != self.root).any(|dir| dir.join(FROZEN_FILE).exists()) {
            sleep(POLL_INTERVAL);
        }
    }

    /// Estimates the usage. Returns `None` for a group without containers.
    pub fn usage(&self, path: &str) -> Option<Usage> {
        static LAST_SCAN: Mutex<Option<(Instant, ProcessTable)>> = Mutex::new(None);
        let containers = containers_below(&self.dir(path));
        if containers.is_empty() {
            return None;
        }
        let mut scan = LAST_SCAN.lock();
        scan.take_if(|(time, _)| time.elapsed() > MAX_SCAN_AGE);
        let (_, table) = scan.get_or_insert_with(|| (Instant::now(), ProcessTable::read()));
        let mut total = Usage::default();
        for container in containers {
            let usage = process_table::usage(&table.members(&[container.namespace]));
            total.cpu += count_cpu(&container.dir.join(CPU_FILE), usage.cpu);
            total.rss_bytes += usage.rss_bytes;
            total.cache_bytes += usage.cache_bytes;
            total.pids += usage.pids;
        }
        total.usage_bytes = total.rss_bytes + total.cache_bytes;
        total.working_set_bytes = total.usage_bytes;
        Some(total)
    }

    /// Removes a group without processes, and those below it.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        for container in containers_below(&self.dir(path)) {
            // If the mount stays, the removal fails.
            let _ = umount2(&container.dir.join(NAMESPACE_FILE), MntFlags::MNT_DETACH);
        }
        match fs::remove_dir_all(self.dir(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn members(&self, path: &str) -> Vec<Process> {
        let containers = containers_below(&self.dir(path));
        let namespaces: Vec<u64> = containers.iter().map(|container| container.namespace).collect();
        if namespaces.is_empty() { Vec::new() } else { ProcessTable::read().members(&namespaces) }
    }

    fn dir(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }
}

struct ContainerGroup {
    dir: PathBuf,
    /// The inode number of its cgroup namespace.
    namespace: u64,
    /// Keeps that number taken if another process removes the group meanwhile.
    _pin: fs::File,
}

impl ContainerGroup {
    fn open(dir: &Path) -> Option<ContainerGroup> {
        let pin = fs::File::open(dir.join(NAMESPACE_FILE)).ok()?;
        let namespace = pin.metadata().ok()?.ino();
        let is_mounted = fstatfs(&pin).ok()?.filesystem_type() == NSFS_MAGIC;
        is_mounted.then(|| ContainerGroup { dir: dir.to_owned(), namespace, _pin: pin })
    }
}

fn containers_below(dir: &Path) -> Vec<ContainerGroup> {
    if let Some(container) = ContainerGroup::open(dir) {
        return vec![container];
    }
    fs::read_dir(dir).into_iter().flatten().flatten().flat_map(|entry| containers_below(&entry.path())).collect()
}

/// Makes a counter of the sum over living processes, which falls when one that the shim reaps exits.
fn count_cpu(file: &Path, sum: Duration) -> Duration {
    let (last_sum, counter): (Duration, Duration) =
        serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default();
    let counter = counter + sum.saturating_sub(last_sum);
    if sum != last_sum {
        // The group may have been removed.
        let _ = fs::write(file, serde_json::json!([sum, counter]).to_string());
    }
    counter
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader},
        process::{Command, Stdio},
    };

    use super::*;
    use crate::cgroup::Cgroups;

    #[test]
    fn cpu_counter_never_falls() {
        let dir = tempfile::tempdir().unwrap();
        let count = |seconds| count_cpu(&dir.path().join(CPU_FILE), Duration::from_secs(seconds)).as_secs();
        assert_eq!([5, 7, 2, 3, 0].map(count), [5, 7, 7, 8, 8]);
    }

    #[test]
    fn orphan_is_frozen_measured_and_killed_with_its_container() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = Cgroups::emulated(dir.path());
        let mut command = Command::new("unshare");
        command.args(["--cgroup", "sh", "-c", "echo $(sleep 60 >&- & echo $!); exec sleep 60"]);
        let mut init = command.stdout(Stdio::piped()).spawn().unwrap();
        let orphan = BufReader::new(init.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let pids = [i32::try_from(init.id()).unwrap(), orphan.parse().unwrap()];
        assert!(cgroups.register_container("/pod/agent", Pid::this()).is_err());
        cgroups.register_container("/pod/container", Pid::from_raw(pids[0])).unwrap();

        cgroups.freeze("/pod", crate::cgroup::FREEZE_TIMEOUT).unwrap();
        assert_eq!(pids.map(is_stopped), [true; 2]);
        assert!(cgroups.usage("/pod").is_some_and(|usage| usage.pids == 2 && usage.working_set_bytes > 0));
        cgroups.thaw("/pod");
        assert_eq!(pids.map(is_stopped), [false; 2]);

        cgroups.remove("/pod").unwrap();
        assert!(!init.wait().unwrap().success());
        assert!(fs::metadata(format!("/proc/{orphan}/ns/cgroup")).is_err());
        assert_eq!(cgroups.usage("/pod"), None);
    }
}
