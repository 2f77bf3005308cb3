//! The mounts of an OCI config. Pure.
//!
//! Invariant: every bind mount names its propagation. Beside a Bidirectional mount it would otherwise stay shared with
//! the host, which would get, and keep, every mount that is made on it.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{OciInput, cgroups, normalize_path};
use crate::{
    features::HostDevice,
    protocol::SHM_DIR,
    types::{Access, ContainerSpec, Mount, Propagation},
};

/// The files in /proc that runc lets be replaced.
const REPLACEABLE_PROC_FILES: [&str; 11] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/sys/crypto/fips_enabled",
    "/proc/sys/kernel/ns_last_pid",
    "/proc/uptime",
];

/// The device nodes that libcontainer makes for every container.
const DEFAULT_DEVICES: [&str; 6] = ["/dev/full", "/dev/null", "/dev/random", "/dev/tty", "/dev/urandom", "/dev/zero"];

/// The staging directory for pod mounts that cover device nodes.
const STAGING_DIR: &str = "/dev/.waiting";

/// The default `terminationMessagePath`.
pub const TERMINATION_LOG: &str = "/dev/termination-log";

/// Returns the runtime's mounts and the pod's, parents first.
pub(super) fn mounts(input: &OciInput) -> Result<Value, String> {
    let mut out = runtime_mounts(input);

    let staged_mounts = staged_mounts(input);
    for (index, (mount, mount_path)) in pod_mounts(input.spec).into_iter().enumerate() {
        let is_host_proc = mount_path == Path::new("/proc") && mount.host_path == mount_path;
        if hides_proc(&mount_path) && !is_host_proc && !input.spec.security.privileged {
            return Err(format!("mount path {} lies in /proc, which cannot be mounted over", mount_path.display()));
        }
        let mut options = bind_options(input, mount);
        // The host's cgroups would otherwise stay writable below it.
        if mount_path.starts_with("/sys") && mount.access == Access::Read && !input.spec.security.privileged {
            options.push("rro");
        }
        let at = if staged_mounts.iter().any(|(other, _)| *other == index) { staging_path(index) } else { mount_path };
        out.push(json!({"destination": at, "type": "bind", "source": mount.host_path, "options": options}));
    }
    // Mount parents first, whatever the order in the spec, because a mount hides the mounts below it.
    out.sort_by_key(|mount| destination(mount).components().count());
    Ok(Value::Array(out))
}

/// Returns the mounts that every container gets.
fn runtime_mounts(input: &OciInput) -> Vec<Value> {
    let privileged = input.spec.security.privileged;
    let sys =
        if privileged { json!(["nosuid", "noexec", "nodev"]) } else { json!(["nosuid", "noexec", "nodev", "ro"]) };
    let shm = if input.sandbox.host_ipc { PathBuf::from("/dev/shm") } else { input.pod_dir.join(SHM_DIR) };
    let mut out = vec![
        json!({"destination": "/proc", "type": "proc", "source": "proc", "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "strictatime", "mode=755", "size=65536k"]}),
        json!({"destination": "/dev/pts", "type": "devpts", "source": "devpts",
            "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]}),
        json!({"destination": "/dev/mqueue", "type": "mqueue", "source": "mqueue", "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": sys}),
        json!({"destination": "/dev/shm", "type": "bind", "source": shm, "options": ["rbind", "rw", "nosuid", "nodev", "noexec"]}),
    ];
    if privileged && input.host_features.cgroups.is_unified() {
        // A new mount in the host's cgroup namespace would reset the options of the host's own, such as `nsdelegate`.
        out.push(json!({"destination": "/sys/fs/cgroup", "type": "bind", "source": "/sys/fs/cgroup",
            "options": ["bind", "nosuid", "noexec", "nodev", "rw"]}));
    } else {
        cgroups::cgroup_mounts(input, &mut out);
    }
    for mount in out.iter_mut().filter(|mount| mount["type"] == "bind") {
        if let Some(options) = mount["options"].as_array_mut() {
            options.push(json!("rprivate"));
        }
    }
    // A volume in /sys replaces the mounts at and below it, which could propagate to the host from on top of it.
    for (_, path) in pod_mounts(input.spec).into_iter().filter(|(_, path)| path.starts_with("/sys")) {
        out.retain(|mount| !destination(mount).starts_with(&path));
    }
    out
}

/// Returns the pod's mounts with their normalized paths.
///
/// The termination log is left out of a Bidirectional `/dev`. It would stay mounted on the host, and once its file is
/// deleted with the pod, no container that mounts `/dev` could start.
fn pod_mounts(spec: &ContainerSpec) -> Vec<(&Mount, PathBuf)> {
    let mut mounts: Vec<_> = spec.mounts.iter().map(|mount| (mount, normalize_path(&mount.container_path))).collect();
    if mounts.iter().any(|(mount, path)| mount.propagation == Propagation::Bidirectional && path == Path::new("/dev")) {
        mounts.retain(|(_, path)| path != Path::new(TERMINATION_LOG));
    }
    mounts
}

fn bind_options(input: &OciInput, mount: &Mount) -> Vec<&'static str> {
    let propagation = match mount.propagation {
        Propagation::None => "rprivate",
        Propagation::HostToContainer => "rslave",
        Propagation::Bidirectional => "rshared",
    };
    let mut options = vec!["rbind", propagation];
    options.extend(match mount.access {
        Access::Write => ["rw"].as_slice(),
        Access::Read => &["ro"],
        Access::RecursiveRead | Access::Projected => &["ro", "rro"],
    });
    if input.host_features.needs_nodev(input.spec.security.privileged) {
        options.push("rnodev");
    }
    options
}

/// Returns the paths from and to which the shim's hook moves mounts, in that order.
pub(super) fn moves(input: &OciInput) -> Vec<[PathBuf; 2]> {
    let pod_mounts = pod_mounts(input.spec);
    let mut moves = Vec::new();
    for (index, path) in staged_mounts(input) {
        // The pod keeps its own /dev/shm, unless that would cover the host's.
        let keeps_shm = path == Path::new("/dev") && pod_mounts[index].0.propagation != Propagation::Bidirectional;
        moves.push([staging_path(index), path]);
        if keeps_shm {
            moves.push(["/dev/shm".into(), "/dev/shm".into()]);
        }
    }
    moves
}

/// Returns the mounts that the shim's hook moves into place after libcontainer has created its device nodes. Other
/// runtimes need no such step.
fn staged_mounts(input: &OciInput) -> Vec<(usize, PathBuf)> {
    if input.uses_libcontainer() { mounts_over_devices(input.spec, input.devices) } else { Vec::new() }
}

/// Returns the indexes in [`pod_mounts`] and paths of mounts that cover device nodes or lie within such mounts,
/// outermost first.
fn mounts_over_devices(spec: &ContainerSpec, devices: &[HostDevice]) -> Vec<(usize, PathBuf)> {
    let destinations = || pod_mounts(spec).into_iter().map(|(_, path)| path);
    let covering: Vec<PathBuf> =
        destinations().filter(|destination| covers_devices(destination, spec, devices)).collect();
    let mut found: Vec<_> = destinations()
        .enumerate()
        .filter(|(_, destination)| covering.iter().any(|it| destination.starts_with(it)))
        .collect();
    found.sort_by_key(|(_, destination)| destination.components().count());
    found
}

/// Whether libcontainer makes a device node at a path or below it.
fn covers_devices(destination: &Path, spec: &ContainerSpec, devices: &[HostDevice]) -> bool {
    let assigned = devices.iter().map(|it| &it.path).chain(spec.edits.device_nodes.iter().map(|it| &it.path));
    let mut device_paths = assigned.map(Path::new).chain(DEFAULT_DEVICES.map(Path::new));
    destination.starts_with("/dev") && device_paths.any(|node| node.starts_with(destination))
}

fn staging_path(index: usize) -> PathBuf {
    Path::new(STAGING_DIR).join(index.to_string())
}

/// Whether a mount would cover /proc or its masks. A few files may be replaced, as by lxcfs.
fn hides_proc(path: &Path) -> bool {
    path.starts_with("/proc") && !REPLACEABLE_PROC_FILES.iter().any(|file| path == Path::new(file))
}

fn destination(mount: &Value) -> &Path {
    Path::new(mount["destination"].as_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_mounts_that_cover_devices() {
        let staged = |paths: &[&str]| {
            let mount = |path: &&str| Mount {
                host_path: "/x".into(),
                container_path: path.into(),
                access: Access::Write,
                propagation: Propagation::None,
            };
            let spec = ContainerSpec { mounts: paths.iter().map(mount).collect(), ..Default::default() };
            let tun = HostDevice {
                path: "/dev/net/tun".into(),
                kind: 'c',
                major: 10,
                minor: 200,
                mode: 0o666,
                owner: (0, 0),
            };
            let found = mounts_over_devices(&spec, &[tun]);
            found
                .into_iter()
                .map(|(index, destination)| format!("{index} {}", destination.display()))
                .collect::<Vec<_>>()
        };
        assert_eq!(staged(&["/dev/termination-log", "/data", "/dev/"]), ["2 /dev", "0 /dev/termination-log"]);
        assert_eq!(
            staged(&["/dev/net/x", "/dev/random", "/dev/shm", "/dev/net"]),
            ["1 /dev/random", "3 /dev/net", "0 /dev/net/x"]
        );
        assert!(staged(&["/dev/termination-log", "/host/dev", "/device", "/"]).is_empty());
    }
}
