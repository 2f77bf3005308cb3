//! Creates cgroups, and on cgroup v2 enables their controllers level by level.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Once;

use nix::libc::ESRCH;

use super::{Cgroups, Hierarchy, write};

/// The v2 controllers for pods' limits, and for containers that run containers. `memory` is first because it fails on a
/// cgroup that has processes, which `cpu` would turn into a threaded one, whose children accept no process.
const CONTROLLERS: [&str; 6] = ["memory", "cpu", "cpuset", "io", "pids", "hugetlb"];
/// The cgroup that takes the processes of a cgroup namespace's root. k3s and Docker-in-Docker use the same name.
const INIT_CGROUP: &str = "init";
/// A process can fork while it is being moved, so the root is read again. Only a fork bomb outlasts this many rounds.
const MAX_MOVE_ROUNDS: usize = 100;
/// Another node on this host removes the shared parent cgroup when it finds it empty, which can interrupt a creation.
const MAX_CREATE_ATTEMPTS: usize = 3;

impl Cgroups {
    /// Creates a cgroup and its parents, so that it accepts limits and processes. Returns the controllers that the
    /// kernel refused to enable.
    pub(super) fn create(&self, hierarchy: &Hierarchy, path: &str) -> io::Result<Vec<&'static str>> {
        let mut controllers = Vec::new();
        if self.is_unified() {
            controllers = listed_controllers(&hierarchy.mount.join("cgroup.controllers"));
            if !controllers.is_empty()
                && listed_controllers(&hierarchy.dir(path).join("cgroup.controllers")) == controllers
            {
                return Ok(Vec::new());
            }
        }
        let mut attempts = 1;
        loop {
            match create_levels(hierarchy, path, &controllers) {
                Err(_) if attempts < MAX_CREATE_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }
}

fn create_levels(hierarchy: &Hierarchy, path: &str, controllers: &[&'static str]) -> io::Result<Vec<&'static str>> {
    let mut dir = hierarchy.mount.clone();
    let mut refused: Vec<&'static str> = Vec::new();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        let mut missing = controllers.to_vec();
        if hierarchy.is_v2() {
            let enabled = listed_controllers(&dir.join("cgroup.subtree_control"));
            missing.retain(|name| !refused.contains(name) && !enabled.contains(name));
        }
        if !missing.is_empty() {
            // Only the kernel's root cgroup lacks `cgroup.type`, and only it may have both processes and controllers.
            if dir == hierarchy.mount && dir.join("cgroup.type").exists() {
                vacate(&dir)?;
            }
            refused.extend(enable(&missing, |name| write(&dir, "cgroup.subtree_control", &format!("+{name}")))?);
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
    Ok(refused)
}

/// Returns those of [`CONTROLLERS`] that a file names.
fn listed_controllers(file: &Path) -> Vec<&'static str> {
    let text = fs::read_to_string(file).unwrap_or_default();
    CONTROLLERS.into_iter().filter(|controller| text.split_whitespace().any(|name| name == *controller)).collect()
}

/// Enables controllers one by one, and returns those that the kernel refuses, as it does `cpu` while there are
/// real-time processes under `CONFIG_RT_GROUP_SCHED`. Fails for `memory`, and if the cgroup is gone.
fn enable(
    controllers: &[&'static str],
    mut enable_one: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<Vec<&'static str>> {
    static WARNING: Once = Once::new();
    let mut refused = Vec::new();
    for &controller in controllers {
        let Err(error) = enable_one(controller) else { continue };
        if controller == "memory" || error.kind() == io::ErrorKind::NotFound {
            return Err(error);
        }
        WARNING.call_once(|| tracing::warn!(%error, "failed to enable a cgroup controller; continuing without it"));
        refused.push(controller);
    }
    Ok(refused)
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
    use super::*;
    use crate::cgroup::fake::Tree;

    #[test]
    fn refused_controller_does_not_stop_the_others() {
        let mut written = Vec::new();
        let refused = enable(&CONTROLLERS, |name| {
            written.push(name.to_owned());
            if name == "cpu" { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
        });
        assert_eq!(refused.unwrap(), ["cpu"]);
        assert_eq!(written.join(" "), "memory cpu cpuset io pids hugetlb");
    }

    #[test]
    fn skips_limits_of_refused_controllers() {
        let tree = Tree::v2("cpu");
        tree.break_file("cgroup.subtree_control");
        let limits = crate::cgroup::Resources { cpu_shares: Some(1024), ..Default::default() };
        tree.cgroups.apply_limits("/a/b", &limits).unwrap();
        tree.assert_files(&[("a/cgroup.subtree_control", ""), ("a/b/cpu.weight", "")]);
    }

    #[test]
    fn enables_available_controllers_in_every_parent() {
        let tree = Tree::v2("cpuset cpu io pids");
        tree.write("cgroup.procs", "1\n");
        tree.write("a/cgroup.subtree_control", "cpuset cpu io pids");
        tree.cgroups.unified_dir("/a/b/c").unwrap();
        tree.assert_files(&[
            // The fake keeps only the last write.
            ("cgroup.subtree_control", "+pids"),
            ("a/cgroup.subtree_control", "cpuset cpu io pids"),
            ("a/b/cgroup.subtree_control", "+pids"),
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
        tree.assert_files(&[("init/cgroup.procs", "1\n27\n"), ("cgroup.subtree_control", "+pids")]);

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
        assert!(error.contains("\"+memory\"") && error.contains("a/cgroup.subtree_control"), "{error}");
    }
}
