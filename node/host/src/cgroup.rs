//! cgroup v1, v2 and hybrid: the mounted hierarchies, their controllers, and the processes in a cgroup.
//!
//! `create` makes cgroups and enables their controllers, `limits` writes limits, and `usage` and `disk_io` read
//! statistics. libcontainer puts a container into its cgroup and sets that cgroup's first limits. `emulated` stands in
//! on a rootless node that may create no cgroup.

mod create;
mod disk_io;
mod emulated;
pub mod fake;
mod limits;
mod resources;
mod usage;

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

pub use disk_io::DiskIo;
pub use limits::page_size_name;
use nix::{
    sys::{
        signal::{Signal, kill},
        statfs::{CGROUP2_SUPER_MAGIC, statfs},
        statvfs::FsFlags,
    },
    unistd::Pid,
};
use procfs::process::MountInfo;
pub use resources::Resources;
pub use usage::Usage;

use self::emulated::EmulatedCgroups;
use super::{hugepages, isolation};

const MOUNT_POINT: &str = "/sys/fs/cgroup";
/// In an isolated cluster's own `/run`.
const EMULATED_ROOT: &str = "/run/minik8s.cgroups";

/// Killed processes leave their group within this, or are stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Processes stop within this, unless they wait for a slow disk.
pub const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// The kernel's huge page sizes in bytes. The hugetlb controller has one limit for each.
    huge_page_sizes: Vec<u64>,
    /// If set, there is no hierarchy, and so no controller.
    emulated: Option<EmulatedCgroups>,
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
        // The paths of other mounts may hold any bytes.
        let mut mounted = Self::parse(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?));
        if isolation::is_rootless()
            && let Some(mount) = statfs(MOUNT_POINT).ok().filter(|it| it.filesystem_type() == CGROUP2_SUPER_MAGIC)
        {
            // In a user namespace, OCI runtimes can leave a container in the shim's cgroup if cgroup v2 is read-only.
            if mount.flags().contains(FsFlags::ST_RDONLY) {
                return Ok(Cgroups::emulated(Path::new(EMULATED_ROOT)));
            }
            // The mount table also lists the host's hierarchies, which this mount covers.
            mounted.hierarchies = vec![Hierarchy { mount: MOUNT_POINT.into(), controllers: Vec::new() }];
        }
        Ok(Cgroups { huge_page_sizes: hugepages::pools().into_keys().collect(), ..mounted })
    }

    fn emulated(root: &Path) -> Cgroups {
        let emulated = Some(EmulatedCgroups { root: root.to_owned() });
        Cgroups { hierarchies: Vec::new(), huge_page_sizes: Vec::new(), emulated }
    }

    fn parse(mountinfo: &str) -> Cgroups {
        let mut hierarchies: Vec<Hierarchy> = Vec::new();
        for mount in mountinfo.lines().filter_map(|line| MountInfo::from_line(line).ok()) {
            let controllers = match mount.fs_type.as_str() {
                "cgroup2" => Vec::new(),
                "cgroup" => v1_controllers(&mount),
                _ => continue,
            };
            let hierarchy = Hierarchy { mount: mount.mount_point, controllers };
            // The same hierarchy may be mounted again elsewhere; the first is the system's own.
            if hierarchy.mount.starts_with(MOUNT_POINT)
                && !hierarchies.iter().any(|h| h.controllers == hierarchy.controllers)
            {
                hierarchies.push(hierarchy);
            }
        }
        Cgroups { hierarchies, huge_page_sizes: Vec::new(), emulated: None }
    }

    /// Whether the node runs without cgroups. Every container then needs a cgroup namespace of its own.
    pub fn is_emulated(&self) -> bool {
        self.emulated.is_some()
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
        self.is_enabled(controller, "/")
    }

    /// Whether the existing cgroup `path` has a controller. On cgroup v2 the kernel may have refused to enable one that
    /// the machine supports.
    pub fn is_enabled(&self, controller: &str, path: &str) -> bool {
        self.hierarchy_of(controller)
            .is_some_and(|h| !h.is_v2() || lists(&h.dir(path).join("cgroup.controllers"), controller))
    }

    /// Returns the directory with a controller's files for the cgroup `path`, if the machine has that controller.
    pub fn controller_dir(&self, controller: &str, path: &str) -> Option<PathBuf> {
        self.hierarchy_of(controller).filter(|_| self.supports(controller)).map(|hierarchy| hierarchy.dir(path))
    }

    /// Returns the hierarchy in which a controller is used. The v2 hierarchy of a hybrid host is used for none.
    fn hierarchy_of(&self, controller: &str) -> Option<&Hierarchy> {
        if self.is_unified() { self.hierarchies.first() } else { self.hierarchies.iter().find(|h| h.has(controller)) }
    }

    /// Returns the directory of a v2 cgroup, creating it if needed.
    pub fn unified_dir(&self, path: &str) -> io::Result<PathBuf> {
        let hierarchy = self
            .hierarchies
            .iter()
            .find(|hierarchy| hierarchy.is_v2())
            .ok_or_else(|| io::Error::other("cgroup v2 is not mounted"))?;
        self.create(hierarchy, path)?;
        Ok(hierarchy.dir(path))
    }

    /// Moves this process into `path` in every hierarchy, as far as the machine allows.
    pub fn join(&self, path: &str) {
        for hierarchy in &self.hierarchies {
            // PID 0 stands for the writing process.
            let joined = self.create(hierarchy, path).and_then(|_| write(&hierarchy.dir(path), "cgroup.procs", "0"));
            if let Err(error) = joined {
                tracing::error!(%error, "failed to join cgroup");
            }
        }
    }

    /// Whether the cgroup exists in any hierarchy.
    pub fn exists(&self, path: &str) -> bool {
        self.hierarchies.iter().any(|h| h.dir(path).is_dir())
    }

    /// Puts a new container into the cgroups that OCI runtimes may leave out: an emulated one, or those of hierarchies
    /// without limits, such as `name=systemd`.
    pub fn register_container(&self, path: &str, init: Pid) -> io::Result<()> {
        if !self.is_unified()
            && let Err(error) = self.add_process(path, init, init)
        {
            tracing::error!(%error, "failed to add a container to its cgroups");
        }
        self.emulated.as_ref().map_or(Ok(()), |emulated| emulated.register(path, init))
    }

    /// Creates a cgroup in each hierarchy that allows it.
    pub fn create_everywhere(&self, path: &str) {
        for hierarchy in &self.hierarchies {
            if let Err(error) = self.create(hierarchy, path) {
                tracing::debug!(%error, "failed to create cgroup");
            }
        }
    }

    /// Call it before a new process of a container runs. The kernel holds back one that joins a real frozen cgroup.
    pub fn wait_until_thawed(&self, path: &str) {
        if let Some(emulated) = &self.emulated {
            emulated.wait_until_thawed(path);
        }
    }

    /// Moves a process into the cgroup of the container whose first process is `init`, in every hierarchy that has it.
    pub fn add_process(&self, path: &str, pid: Pid, init: Pid) -> io::Result<()> {
        self.wait_until_thawed(path);
        for hierarchy in &self.hierarchies {
            let add_to = |path: &str| fs::write(hierarchy.dir(path).join("cgroup.procs"), pid.to_string());
            match add_to(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The container has enabled controllers for its own cgroups, as systemd and BuildKit do.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy && hierarchy.is_v2() => {
                    let memberships = fs::read_to_string(format!("/proc/{init}/cgroup"))?;
                    add_to(unified_cgroup_below(path, &memberships).ok_or(error)?)?;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Moves a process into the cgroup `path`, where it is already, so that a move which follows need not wait.
    ///
    /// The first move after a pause blocks for an RCU grace period, 10 ms or more. Moves within the next one do not.
    pub fn warm_up_migration(&self, path: &str, pid: u32) {
        if let Some(hierarchy) = self.hierarchies.first() {
            let _ = write(&hierarchy.dir(path), "cgroup.procs", &pid.to_string());
        }
    }

    /// Freezes the cgroup and waits until it is frozen.
    pub fn freeze(&self, path: &str, timeout: Duration) -> io::Result<()> {
        if let Some(emulated) = &self.emulated {
            return emulated.freeze(path, timeout);
        }
        let deadline = Instant::now() + timeout;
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
        if let Some(emulated) = &self.emulated {
            return emulated.thaw(path);
        }
        let Some(freezer) = self.freezer(path).ok().filter(|freezer| freezer.control.exists()) else { return };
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
        if let Some(emulated) = &self.emulated {
            return emulated.processes(path);
        }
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
        if let Some(emulated) = &self.emulated {
            return if self.kill(path) { emulated.remove(path) } else { Err(io::ErrorKind::ResourceBusy.into()) };
        }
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
}

/// Returns the v2 cgroup in a `/proc/PID/cgroup`, unless the process has left `parent` and its limits.
fn unified_cgroup_below<'a>(parent: &str, memberships: &'a str) -> Option<&'a str> {
    memberships.lines().find_map(|line| line.strip_prefix("0::")).filter(|path| Path::new(path).starts_with(parent))
}

fn v1_controllers(mount: &MountInfo) -> Vec<String> {
    let options = mount.super_options.iter().map(|(name, value)| match value {
        Some(value) => format!("{name}={value}"),
        None => name.clone(),
    });
    let mut controllers: Vec<String> = options.filter(|option| !is_mount_option(option)).collect();
    controllers.sort_unstable();
    controllers
}

fn is_mount_option(option: &str) -> bool {
    matches!(option, "rw" | "ro" | "xattr" | "clone_children" | "noprefix" | "nsdelegate" | "cpuset_v2_mode")
        || option.starts_with("release_agent=")
}

/// Whether a file of controller names has this one.
fn lists(file: &Path, controller: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.split_whitespace().any(|name| name == controller))
}

/// Writes an interface file. The error names the file and the value.
fn write(dir: &Path, file: &str, value: &str) -> io::Result<()> {
    let path = dir.join(file);
    fs::write(&path, value).map_err(|e| io::Error::new(e.kind(), format!("write {value:?} to {}: {e}", path.display())))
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
    fn exec_follows_init_only_within_its_container() {
        assert_eq!(unified_cgroup_below("/p/c", "1:cpu:/x\n0::/p/c/init.scope\n"), Some("/p/c/init.scope"));
        assert_eq!(unified_cgroup_below("/p/c", "0::/p/cc\n"), None);
    }
}
