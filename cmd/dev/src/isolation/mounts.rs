//! The mounts of an isolated cluster. It sees the host's files at their paths, and the host sees none of its mounts.

use std::{
    fs::{self, DirEntry, File},
    io,
    os::{fd::AsRawFd, unix::fs::symlink},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sys::statvfs::{FsFlags, statvfs},
};
use reporting::{Context, Result, ensure};

use super::cgroup;

const RESTRICTED: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);
/// The mounts below /sys that a node with root's privileges uses.
const SYS_SUBMOUNTS: [&str; 3] = ["fs/cgroup", "fs/bpf", "kernel/security"];

/// The host's entries in /run that hold its programs, devices, name servers and users' files. The others stay hidden,
/// so that a clone's DaemonSets do not use or replace the sockets of the original's.
const SHARED_RUN_ENTRIES: [&str; 11] = [
    "NetworkManager",
    "cdi",
    "current-system",
    "dbus",
    "media",
    "resolvconf",
    "secrets",
    "systemd",
    "udev",
    "user",
    "wrappers",
];

/// What the cluster finds at /sys/fs/cgroup.
pub enum Cgroups {
    Host,
    Delegated,
    None,
}

pub fn set_up(cgroups: Cgroups, data_dir: &Path) -> Result<()> {
    set_propagation(MsFlags::MS_SLAVE).context("separate the cluster's mounts from the host's")?;
    mount_new("proc", "/proc", flags_like("/proc")?, None)?;
    mount_sys(cgroups)?;
    mount_run(data_dir)?;
    // For volumes with a mountPropagation. The peer groups are new, so still nothing reaches the host.
    set_propagation(MsFlags::MS_SHARED).context("share the cluster's mounts with its pods")
}

/// Async-signal-safe.
pub fn set_propagation(kind: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, c"/", None::<&str>, kind | MsFlags::MS_REC, None::<&str>)
}

/// The host's sysfs would list the host's network interfaces.
fn mount_sys(cgroups: Cgroups) -> Result<()> {
    let host_sys = File::open("/sys").context("open /sys")?;
    mount_new("sysfs", "/sys", flags_like("/sys")?, None)?;
    // The node refuses `seLinuxOptions` only if it sees that SELinux is enabled.
    let selinux = covered(&host_sys).join("fs/selinux");
    if selinux.exists() {
        mount_from(&selinux, Path::new("/sys/fs/selinux"), MsFlags::MS_BIND | MsFlags::MS_REC)
            .context("mount the cluster's /sys/fs/selinux")?;
    }
    match cgroups {
        Cgroups::Delegated => mount_new("cgroup2", cgroup::ROOT, RESTRICTED, None),
        // OCI runtimes start a container without a cgroup only if cgroup v2 is mounted. Read-only tells the node so.
        Cgroups::None => mount_new("cgroup2", cgroup::ROOT, RESTRICTED | MsFlags::MS_RDONLY, None),
        Cgroups::Host => {
            for name in SYS_SUBMOUNTS {
                let target = Path::new("/sys").join(name);
                // This fails if the host has nothing mounted there. The node reports what it misses.
                let _ = mount_from(&covered(&host_sys).join(name), &target, MsFlags::MS_MOVE);
            }
            Ok(())
        }
    }
}

/// Makes /run writable and private.
fn mount_run(data_dir: &Path) -> Result<()> {
    let resolve = |path: &Path| path.ancestors().find_map(|path| path.canonicalize().ok());
    let used: Vec<PathBuf> =
        [Path::new("/etc/resolv.conf"), Path::new("."), data_dir].into_iter().filter_map(resolve).collect();
    let host_run = File::open("/run").context("open /run")?;
    mount_new("tmpfs", "/run", MsFlags::empty(), Some("mode=755"))?;
    for entry in fs::read_dir(covered(&host_run)).context("read /run")?.flatten() {
        let name = entry.file_name();
        let target = Path::new("/run").join(&name);
        if !SHARED_RUN_ENTRIES.iter().any(|shared| name == *shared)
            && !used.iter().any(|path| path.starts_with(&target))
        {
            continue;
        }
        match copy_up(&entry, &target) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {}
            result => result.with_context(|| format!("mount the host's {}", target.display()))?,
        }
    }
    Ok(())
}

fn copy_up(entry: &DirEntry, target: &Path) -> io::Result<()> {
    let kind = entry.file_type()?;
    if kind.is_symlink() {
        return symlink(fs::read_link(entry.path())?, target);
    }
    if kind.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create(target)?;
    }
    Ok(mount_from(&entry.path(), target, MsFlags::MS_BIND | MsFlags::MS_REC)?)
}

/// A user namespace may mount proc and sysfs only with the restrictions and access time mode of the host's mount.
fn flags_like(path: &str) -> Result<MsFlags> {
    let host = statvfs(path).with_context(|| format!("read the mount flags of {path}"))?.flags();
    let mut flags = RESTRICTED;
    flags.set(MsFlags::MS_RDONLY, host.contains(FsFlags::ST_RDONLY));
    flags.set(MsFlags::MS_NOATIME, host.contains(FsFlags::ST_NOATIME));
    flags.set(MsFlags::MS_NODIRATIME, host.contains(FsFlags::ST_NODIRATIME));
    flags.set(MsFlags::MS_STRICTATIME, !host.intersects(FsFlags::ST_NOATIME | FsFlags::ST_RELATIME));
    Ok(flags)
}

/// Returns a path to an open directory that works after a mount has covered it.
fn covered(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

fn mount_new(kind: &str, target: &str, flags: MsFlags, options: Option<&str>) -> Result<()> {
    let result = mount(Some(kind), target, Some(kind), flags, options);
    // The kernel lets a user namespace mount these only where nothing of the host's mount is hidden.
    ensure!(
        result != Err(Errno::EPERM) || !matches!(kind, "proc" | "sysfs"),
        "mounting the cluster's {target} is not permitted. This happens where other mounts hide parts of {target}, \
         as in an unprivileged container: use a privileged container or a virtual machine"
    );
    result.with_context(|| format!("mount the cluster's {target}"))
}

fn mount_from(source: &Path, target: &Path, flags: MsFlags) -> nix::Result<()> {
    mount(Some(source), target, None::<&str>, flags, None::<&str>)
}
