//! Host features that the runtime depends on, detected once.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use host::{capabilities, cgroup::Cgroups, info, isolation};

use super::device_filter::{self, DeviceGuard};

/// Entries of `/dev` that are private to each container. In `.lxc`, LXC mounts a whole `/proc` and `/sys`.
const PRIVATE_DEV_ENTRIES: [&str; 7] = ["pts", "ptmx", "shm", "mqueue", "fd", "console", ".lxc"];
/// More devices than this are not handed to one container.
const MAX_DEVICES: usize = 4096;

/// A device of the node, for privileged containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDevice {
    pub path: PathBuf,
    /// `c` for a character device, `b` for a block device.
    pub kind: char,
    pub major: u64,
    pub minor: u64,
    pub mode: u32,
    /// User and group: a pod reaches a serial port or a GPU by being in that group.
    pub owner: (u32, u32),
}

#[derive(Clone, Debug)]
pub struct HostFeatures {
    pub cgroups: Cgroups,
    /// Whether the kernel supports seccomp.
    pub has_seccomp: bool,
    pub device_guard: DeviceGuard,
    /// The capability bounding set, which no container can exceed.
    pub bounding_set: BTreeSet<String>,
    /// The PID limit for all pods together, if the kernel's is known.
    pub max_pids: Option<i64>,
}

/// Returns 75% of the kernel's PID limit, leaving room for an administrator to log in.
fn max_pids() -> Option<i64> {
    i64::try_from(info::max_tasks()? / 4 * 3).ok()
}

impl HostFeatures {
    /// Whether only mount options can keep a container from using the device nodes in its image and volumes.
    pub fn needs_nodev(&self, is_privileged: bool) -> bool {
        !is_privileged && self.device_guard == DeviceGuard::Unavailable
    }

    /// Detects the features and warns about missing ones.
    pub fn detect() -> io::Result<HostFeatures> {
        let status = fs::read_to_string("/proc/self/status")?;
        let bounding_set = capability_set(&status, "CapBnd:");
        let cgroups = Cgroups::detect()?;
        let features = HostFeatures {
            device_guard: detect_device_guard(&cgroups),
            cgroups,
            has_seccomp: Path::new("/proc/sys/kernel/seccomp/actions_avail").exists(),
            bounding_set,
            max_pids: max_pids(),
        };
        if !features.has_seccomp {
            tracing::warn!("the kernel has no seccomp: containers run without a system-call filter");
        }
        if !capability_set(&status, "CapEff:").contains("CAP_SYS_RESOURCE") {
            tracing::warn!("no CAP_SYS_RESOURCE: processes' OOM scores cannot be lowered");
        }
        Ok(features)
    }
}

fn detect_device_guard(cgroups: &Cgroups) -> DeviceGuard {
    if isolation::is_rootless() {
        return DeviceGuard::UserNamespace;
    }
    if cgroups.v1().any(|h| h.controllers.iter().any(|c| c == "devices")) {
        return DeviceGuard::Allowlist;
    }
    let supported = match cgroups.is_unified() {
        true => device_filter::can_filter(),
        false => Err(io::Error::other("neither the v1 devices controller nor unified cgroup v2 is available")),
    };
    match supported {
        Ok(()) => DeviceGuard::Filter,
        Err(error) => {
            tracing::warn!(%error, "device filtering is unavailable; only privileged containers may create device nodes");
            DeviceGuard::Unavailable
        }
    }
}

fn capability_set(status: &str, field: &str) -> BTreeSet<String> {
    let bits = status.lines().find_map(|l| l.strip_prefix(field)).and_then(|v| u64::from_str_radix(v.trim(), 16).ok());
    capabilities::names_from_mask(bits.unwrap_or(0))
}

/// The devices under /dev, except for [`PRIVATE_DEV_ENTRIES`], up to [`MAX_DEVICES`].
pub fn host_devices() -> Vec<HostDevice> {
    let mut out = Vec::new();
    let mut dirs = vec![PathBuf::from("/dev")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            if out.len() >= MAX_DEVICES || PRIVATE_DEV_ENTRIES.iter().any(|private| name == *private) {
                continue;
            }
            // Symlinks are skipped; their targets are found separately.
            let Ok(meta) = fs::symlink_metadata(&path) else { continue };
            let kind = match meta.file_type() {
                t if t.is_dir() => {
                    dirs.push(path);
                    continue;
                }
                t if t.is_char_device() => 'c',
                t if t.is_block_device() => 'b',
                _ => continue,
            };
            let (major, minor) = (nix::sys::stat::major(meta.rdev()), nix::sys::stat::minor(meta.rdev()));
            out.push(HostDevice { path, kind, major, minor, mode: meta.mode(), owner: (meta.uid(), meta.gid()) });
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capability_masks_are_read() {
        let capabilities_read = capability_set("Name:\tx\nCapBnd:\t0000000000000003\n", "CapBnd:");
        assert_eq!(capabilities_read, BTreeSet::from(["CAP_CHOWN".to_owned(), "CAP_DAC_OVERRIDE".to_owned()]));
        assert_eq!(capability_set("CapBnd:\t000001ffffffffff\n", "CapBnd:").len(), capabilities::ALL.len());
    }

    #[test]
    fn devices_have_numbers() {
        let null = host_devices().into_iter().find(|d| d.path == Path::new("/dev/null")).unwrap();
        assert_eq!((null.kind, null.major, null.minor), ('c', 1, 3));
    }
}
