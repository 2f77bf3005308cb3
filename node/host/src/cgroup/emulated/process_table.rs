//! Reads processes from `/proc`. One that exits meanwhile is left out.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use procfs::{FromRead, process::Stat};

use crate::cgroup::Usage;

/// The unit of CPU times in `/proc` (`USER_HZ`).
const TICK_MILLIS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    /// The inode number of its cgroup namespace.
    namespace: u64,
}

/// The processes of this PID namespace, without zombies.
pub struct ProcessTable(Vec<Process>);

impl ProcessTable {
    pub fn read() -> ProcessTable {
        let namespace_of = |task: &Path| fs::metadata(task.join("ns/cgroup")).ok().map(|file| file.ino());
        let process = |dir: PathBuf| {
            let pid = dir.file_name()?.to_str()?.parse().ok()?;
            // A main thread that has exited has no namespaces, while other threads may run on.
            let namespace = namespace_of(&dir).or_else(|| threads(pid).find_map(|task| namespace_of(&task)))?;
            Some(Process { pid, parent: read_stat(&dir)?.ppid, namespace })
        };
        ProcessTable(entries("/proc".into()).filter_map(process).collect())
    }

    /// Returns the processes in these cgroup namespaces, and their descendants.
    pub fn members(&self, namespaces: &[u64]) -> Vec<Process> {
        let mut pids = HashSet::new();
        loop {
            let known = pids.len();
            for process in &self.0 {
                if namespaces.contains(&process.namespace) || pids.contains(&process.parent) {
                    pids.insert(process.pid);
                }
            }
            if pids.len() == known {
                return self.0.iter().filter(|process| pids.contains(&process.pid)).copied().collect();
            }
        }
    }
}

/// Whether every thread of a process is stopped or has exited.
pub fn is_stopped(pid: i32) -> bool {
    threads(pid).filter_map(|task| read_stat(&task)).all(|stat| matches!(stat.state, 'T' | 't' | 'Z' | 'X'))
}

/// Adds up CPU time, threads and anonymous memory. The processes of a container mostly map the same files and shared
/// memory, so only the largest amount of those counts.
pub fn usage(processes: &[Process]) -> Usage {
    let mut usage = Usage::default();
    for process in processes {
        let dir = PathBuf::from(format!("/proc/{}", process.pid));
        let Some(stat) = read_stat(&dir) else { continue };
        let status = read_lossy(&dir.join("status"));
        let bytes = |name| utils::memory::parse_meminfo(&status, name).unwrap_or(0);
        usage.cpu += cpu_time(&stat);
        usage.pids += u64::try_from(stat.num_threads).unwrap_or(0);
        usage.rss_bytes += bytes("RssAnon");
        usage.cache_bytes = usage.cache_bytes.max(bytes("RssFile") + bytes("RssShmem"));
    }
    usage
}

fn read_stat(task: &Path) -> Option<Stat> {
    Stat::from_file(task.join("stat")).ok()
}

/// Including the children that the process has reaped.
fn cpu_time(stat: &Stat) -> Duration {
    let ticks = (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime);
    Duration::from_millis(ticks * TICK_MILLIS)
}

/// A process chooses its name, which may hold any bytes.
fn read_lossy(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

fn threads(pid: i32) -> impl Iterator<Item = PathBuf> {
    entries(format!("/proc/{pid}/task").into())
}

fn entries(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_include_orphans_and_descendants_in_other_namespaces() {
        let rows = [(2, 1, 100), (3, 9, 300), (5, 2, 200), (6, 2, 400), (7, 1, 200), (9, 5, 300)];
        let table = ProcessTable(rows.map(|(pid, parent, namespace)| Process { pid, parent, namespace }).to_vec());
        assert_eq!(table.members(&[200]).iter().map(|process| process.pid).collect::<Vec<_>>(), [3, 5, 7, 9]);
    }

    #[test]
    fn process_name_cannot_forge_fields() {
        let fields = format!("R 5 7 7 0 -1 4194304 90 0 0 0 10 20 30 40 20 0 3{}\n", " 0".repeat(32));
        let task = tempfile::tempdir().unwrap();
        fs::write(task.path().join("stat"), [b"7 (\xff) T 1 (b) ".as_slice(), fields.as_bytes()].concat()).unwrap();
        let stat = read_stat(task.path()).unwrap();
        assert_eq!((stat.state, stat.ppid, cpu_time(&stat), stat.num_threads), ('R', 5, Duration::from_secs(1), 3));
    }
}
