//! Creates cgroups, and on cgroup v2 enables their controllers level by level.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use nix::libc::ESRCH;

use super::{Cgroups, Hierarchy, lists, write};

/// The v2 controllers that pods' limits use.
const CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "hugetlb"];
/// The cgroup that takes the processes of a cgroup namespace's root. k3s and Docker-in-Docker use the same name.
const INIT_CGROUP: &str = "init";
/// A process can fork while it is being moved, so the root is read again. Only a fork bomb outlasts this many rounds.
const MAX_MOVE_ROUNDS: usize = 100;
/// Another node on this host removes the shared parent cgroup when it finds it empty, which can interrupt a creation.
const MAX_CREATE_ATTEMPTS: usize = 3;

impl Cgroups {
    /// Creates a cgroup and its parents, so that it accepts limits and processes.
    pub(super) fn create(&self, hierarchy: &Hierarchy, path: &str) -> io::Result<()> {
        let controllers: Vec<&str> =
            CONTROLLERS.into_iter().filter(|controller| self.is_unified() && self.supports(controller)).collect();
        let mut attempts = 1;
        loop {
            match create_levels(hierarchy, path, &controllers) {
                Err(_) if attempts < MAX_CREATE_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }
}

fn create_levels(hierarchy: &Hierarchy, path: &str, controllers: &[&str]) -> io::Result<()> {
    let mut dir = hierarchy.mount.clone();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        if !controllers.iter().all(|controller| lists(&dir.join("cgroup.subtree_control"), controller)) {
            // Only the kernel's root cgroup lacks `cgroup.type`, and only it may have both processes and controllers.
            if dir == hierarchy.mount && dir.join("cgroup.type").exists() {
                vacate(&dir)?;
            }
            // One write, which the kernel applies in full or not at all. `+cpu` alone would turn a cgroup that has
            // processes into a threaded one, whose children accept no process.
            let changes: Vec<String> = controllers.iter().map(|controller| format!("+{controller}")).collect();
            write(&dir, "cgroup.subtree_control", &changes.join(" "))?;
        }
        let parent = dir.clone();
        dir.push(part);
        // A v1 cpuset starts without CPUs and memory nodes.
        if create_dir(&dir)? && hierarchy.has("cpuset") {
            for file in ["cpuset.cpus", "cpuset.mems"] {
                write(&dir, file, &fs::read_to_string(parent.join(file))?)?;
            }
        }
    }
    Ok(())
}

/// Moves the processes of a cgroup namespace's root, where a container's processes start, into a child.
fn vacate(root: &Path) -> io::Result<()> {
    let (init, mut moved) = (root.join(INIT_CGROUP), BTreeSet::new());
    for _ in 0..MAX_MOVE_ROUNDS {
        let listed = fs::read_to_string(root.join("cgroup.procs"))?;
        // A process of another PID namespace is listed as 0, and cannot be moved.
        let pids = listed.lines().filter_map(|line| line.parse::<u32>().ok());
        let pids: Vec<u32> = pids.filter(|pid| *pid > 0 && moved.insert(*pid)).collect();
        if pids.is_empty() {
            break;
        }
        create_dir(&init)?;
        let failed = |e: io::Error| io::Error::new(e.kind(), format!("move processes to {}: {e}", init.display()));
        let mut procs =
            fs::File::options().create(true).append(true).open(init.join("cgroup.procs")).map_err(failed)?;
        for pid in pids {
            match procs.write_all(format!("{pid}\n").as_bytes()) {
                Err(e) if e.raw_os_error() != Some(ESRCH) => return Err(failed(e)),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Returns whether the directory is new.
fn create_dir(dir: &Path) -> io::Result<bool> {
    match fs::create_dir(dir) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(e) => Err(io::Error::new(e.kind(), format!("create {}: {e}", dir.display()))),
    }
}

#[cfg(test)]
mod tests {
    use crate::host::cgroup::fake::Tree;

    #[test]
    fn enables_available_controllers_in_every_parent() {
        let tree = Tree::v2("cpuset cpu io pids");
        tree.write("cgroup.procs", "1\n");
        tree.write("a/cgroup.subtree_control", "cpuset cpu pids");
        tree.cgroups.unified_dir("/a/b/c").unwrap();
        tree.assert_files(&[
            ("cgroup.subtree_control", "+cpu +pids"),
            ("a/cgroup.subtree_control", "cpuset cpu pids"),
            ("a/b/cgroup.subtree_control", "+cpu +pids"),
            ("a/b/c/cgroup.subtree_control", ""),
            // The processes of the kernel's root cgroup stay.
            ("init/cgroup.procs", ""),
        ]);
    }

    #[test]
    fn vacates_namespace_root_before_enabling_controllers() {
        let in_container = || {
            let tree = Tree::v2("cpu memory pids");
            tree.write("cgroup.type", "domain\n");
            tree.write("cgroup.procs", "1\n0\n27\n");
            tree
        };
        let tree = in_container();
        tree.cgroups.unified_dir("/a").unwrap();
        tree.assert_files(&[("init/cgroup.procs", "1\n27\n"), ("cgroup.subtree_control", "+cpu +memory +pids")]);

        let tree = in_container();
        tree.break_file("init/cgroup.procs");
        let error = tree.cgroups.unified_dir("/a").unwrap_err().to_string();
        assert!(error.starts_with("move processes to "), "{error}");
        tree.assert_files(&[("cgroup.subtree_control", "")]);
    }

    #[test]
    fn reports_failure_to_enable_controllers() {
        let tree = Tree::v2("cpu memory");
        tree.break_file("a/cgroup.subtree_control");
        let error = tree.cgroups.unified_dir("/a/b").unwrap_err().to_string();
        assert!(error.contains("\"+cpu +memory\"") && error.contains("a/cgroup.subtree_control"), "{error}");
    }
}
