//! Samples the command lines of a test's hosts and of their pods, as `ps` shows them to every user.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    process,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Result, anyhow};

use super::search::{Place, Search};

/// Shorter than a run of Helm.
const INTERVAL: Duration = Duration::from_millis(50);

/// What to sample. The hosts and nodes need not exist yet.
#[derive(Clone)]
pub struct Targets {
    /// The names of the hosts' network namespaces.
    pub hosts: Vec<String>,
    /// The data directories of the nodes.
    pub nodes: Vec<PathBuf>,
}

/// Stops when dropped.
pub struct Sampler {
    stop: Sender<()>,
    thread: JoinHandle<Result<BTreeSet<Process>>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    place: Place,
    command_line: Vec<u8>,
}

impl Sampler {
    pub fn start(targets: Targets) -> Sampler {
        let (stop, stopped) = mpsc::channel::<()>();
        let thread = thread::spawn(move || -> Result<BTreeSet<Process>> {
            let mut seen = BTreeSet::new();
            // The test gives its own children secrets as arguments, which show until the program has hidden them. So
            // only the last sample has those.
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                seen.extend(targets.sample(Some(process::id()))?);
            }
            seen.extend(targets.sample(None)?);
            Ok(seen)
        });
        Sampler { stop, thread }
    }

    pub fn finish(self, search: &mut Search) -> Result<()> {
        drop(self.stop);
        let seen = self.thread.join().map_err(|_| anyhow!("the sampler panicked"))??;
        for Process { place, command_line } in seen {
            search.scan(place, &String::from_utf8_lossy(&command_line).replace('\0', " "), &command_line);
        }
        Ok(())
    }
}

impl Targets {
    fn sample(&self, skipped_parent: Option<u32>) -> Result<Vec<Process>> {
        let inode = |path: String| fs::metadata(path).ok().map(|metadata| metadata.ino());
        let hosts = Vec::from_iter(self.hosts.iter().filter_map(|name| inode(format!("/var/run/netns/{name}"))));
        let is_on_host = |pid: u32| inode(format!("/proc/{pid}/ns/net")).is_some_and(|netns| hosts.contains(&netns));
        let ids = self.nodes.iter().filter_map(|dir| fs::read_to_string(dir.join("agent/id")).ok());
        let cgroups = Vec::from_iter(ids.map(|id| format!("/minik8s/{}/", id.trim())));
        let is_in_pod = |pid: u32| {
            let own = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            cgroups.iter().any(|cgroup| own.contains(cgroup.as_str()))
        };
        let mut processes = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let Ok(pid) = entry?.file_name().to_string_lossy().parse::<u32>() else { continue };
            let Some(parent) = parent_of(pid).filter(|parent| Some(*parent) != skipped_parent) else { continue };
            let place = if is_in_pod(pid) {
                Place::PodProcess
            } else if is_on_host(pid) || is_on_host(parent) {
                // A worker of `dev` has a network namespace of its own.
                Place::HostProcess
            } else {
                continue;
            };
            // It may have exited.
            if let Ok(command_line) = fs::read(format!("/proc/{pid}/cmdline")) {
                processes.push(Process { place, command_line });
            }
        }
        Ok(processes)
    }
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
