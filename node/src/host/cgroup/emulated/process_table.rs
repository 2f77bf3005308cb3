//! Reads processes from `/proc`. One that exits meanwhile is left out.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::host::cgroup::Usage;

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
            Some(Process { pid, parent: Stat::read(&dir)?.parent, namespace })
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
    threads(pid).filter_map(|task| Stat::read(&task)).all(|stat| matches!(stat.state, 'T' | 't' | 'Z' | 'X'))
}

/// Adds up CPU time, threads and anonymous memory. The processes of a container mostly map the same files and shared
/// memory, so only the largest amount of those counts.
pub fn usage(processes: &[Process]) -> Usage {
    let mut usage = Usage::default();
    for process in processes {
        let dir = PathBuf::from(format!("/proc/{}", process.pid));
        let Some(stat) = Stat::read(&dir) else { continue };
        let status = read_lossy(&dir.join("status"));
        let bytes = |name| utils::memory::parse_meminfo(&status, name).unwrap_or(0);
        usage.cpu += stat.cpu;
        usage.pids += stat.threads;
        usage.rss_bytes += bytes("RssAnon");
        usage.cache_bytes = usage.cache_bytes.max(bytes("RssFile") + bytes("RssShmem"));
    }
    usage
}

/// Fields of `/proc/PID/stat`.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    state: char,
    parent: i32,
    /// Including the children that it has reaped.
    cpu: Duration,
    threads: u64,
}

impl Stat {
    fn read(task: &Path) -> Option<Stat> {
        Stat::parse(&read_lossy(&task.join("stat")))
    }

    fn parse(text: &str) -> Option<Stat> {
        let (_pid_and_name, rest) = text.rsplit_once(") ")?;
        // Numbered as in proc_pid_stat(5).
        let field = |number: usize| rest.split(' ').nth(number - 3);
        let ticks: u64 = (14..=17).filter_map(|number| field(number)?.parse::<u64>().ok()).sum();
        Some(Stat {
            state: field(3)?.parse().ok()?,
            parent: field(4)?.parse().ok()?,
            cpu: Duration::from_millis(ticks * TICK_MILLIS),
            threads: field(20)?.parse().ok()?,
        })
    }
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
        let stat = Stat::parse("7 (a) T 1 (b) R 5 7 7 0 -1 4194304 90 0 0 0 10 20 30 40 20 0 3 0 99");
        assert_eq!(stat, Some(Stat { state: 'R', parent: 5, cpu: Duration::from_secs(1), threads: 3 }));
    }
}
