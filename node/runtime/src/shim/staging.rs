//! Creates a container from a mount namespace that holds only the mounts that the container needs.
//!
//! libcontainer copies its caller's mount namespace, and parses the mount table up to 15 times. The node's table has
//! about seven mounts per pod, so each pod would slow the start of the next.
//!
//! Invariant: no mount in a staging namespace is shared, so nothing propagates to the host.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use host::detached_mount::DetachedMount;
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
    unistd::{chdir, chroot, fchdir, pivot_root},
};
use serde_json::{Value, json};

use super::executor::SpawnError;

const OWN_NAMESPACE: &str = "/proc/thread-self/ns/mnt";
/// What libcontainer itself uses of the host. These keep their paths, as does the pod's directory.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The start of the path of each bind mount's source.
const SOURCE_PREFIX: &str = "/.source-";
/// A directory that exists both on the host and in the empty namespace.
const PIVOT_DIR: &str = "/proc";
const OLD_ROOT: &str = "/.old";
const NONE: Option<&str> = None;

/// A mount namespace with only an empty root, which is cheap to copy and keeps no file system busy.
pub struct EmptyNamespace(File);

impl EmptyNamespace {
    /// Returns `None` on a host that refuses it, where containers are created from the node's namespace.
    pub fn create() -> io::Result<Option<EmptyNamespace>> {
        let origin = File::open(OWN_NAMESPACE)?;
        if !can_return_to(&origin)? {
            return Ok(None);
        }
        let create = || -> io::Result<EmptyNamespace> {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let namespace = File::open(OWN_NAMESPACE)?;
            mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
            pivot_to_tmpfs()?;
            umount2(OLD_ROOT, MntFlags::MNT_DETACH)?;
            fs::create_dir(PIVOT_DIR)?;
            Ok(EmptyNamespace(namespace))
        };
        let created = create();
        setns(origin, CloneFlags::CLONE_NEWNS)?;
        Ok(created.ok())
    }

    /// Runs `create` in a staging namespace, with the config's mount sources changed to their paths there. If that is
    /// not possible, as with a missing source, it runs in the node's namespace with the config unchanged.
    pub fn stage<T>(
        &self,
        pod_dir: &Path,
        mut config: Value,
        create: impl FnOnce(Value) -> Result<T, SpawnError>,
    ) -> Result<T, SpawnError> {
        let Some(sources) = sources_to_stage(&config, pod_dir) else { return create(config) };
        let origin = File::open(OWN_NAMESPACE).map_err(|e| SpawnError::new("open the node's mount namespace", e))?;
        let leave =
            || setns(&origin, CloneFlags::CLONE_NEWNS).map_err(|e| SpawnError::new("leave the mount namespace", e));
        if self.enter_copy(pod_dir, &sources).is_err() {
            leave()?;
            return create(config);
        }
        for source in sources {
            config["mounts"][source.index]["source"] = json!(source.staged_path());
        }
        let result = create(config);
        leave()?;
        result
    }

    fn enter_copy(&self, pod_dir: &Path, sources: &[Source]) -> io::Result<()> {
        let in_place = KERNEL_DIRS.map(Path::new).into_iter().chain([pod_dir]).map(|dir| (dir, dir.to_owned()));
        let moved = sources.iter().map(|source| (source.host_path.as_path(), source.staged_path()));
        let mut mounts = Vec::new();
        for (host_path, target) in in_place.chain(moved) {
            let is_dir = host_path.is_dir();
            // To find submounts, the kernel checks every mount on the source's file system.
            let mount =
                if is_dir { DetachedMount::of(host_path)? } else { DetachedMount::without_submounts(host_path)? };
            mount.make_recursively_slave()?;
            mounts.push((mount, is_dir, target));
        }
        setns(&self.0, CloneFlags::CLONE_NEWNS)?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        pivot_to_tmpfs()?;
        for (mount, is_dir, target) in mounts {
            if is_dir {
                fs::create_dir_all(&target)?;
            } else {
                File::create_new(&target)?;
            }
            mount.attach(&target)?;
        }
        Ok(())
    }
}

/// The source of a bind mount.
struct Source {
    /// The mount's position in the config.
    index: usize,
    host_path: PathBuf,
}

impl Source {
    fn staged_path(&self) -> PathBuf {
        format!("{SOURCE_PREFIX}{}", self.index).into()
    }
}

/// Returns the sources that need a mount of their own, or `None` if the container needs the node's namespace: hooks are
/// programs of the host, mounts propagate only while they are attached, and paths in `/proc` differ between processes.
fn sources_to_stage(config: &Value, pod_dir: &Path) -> Option<Vec<Source>> {
    if !config["hooks"].is_null() || KERNEL_DIRS.iter().any(|dir| pod_dir.starts_with(dir)) {
        return None;
    }
    let cgroup = config["linux"]["cgroupsPath"].as_str();
    let mut sources = Vec::new();
    for (index, mount) in config["mounts"].as_array()?.iter().enumerate() {
        if matches!(mount["type"].as_str()?, "cgroup" | "devpts" | "mqueue" | "proc" | "sysfs" | "tmpfs") {
            continue;
        }
        let source = mount["source"].as_str()?;
        let is_private = mount["options"].as_array()?.iter().any(|option| option == "rprivate");
        if mount["type"] != "bind" || !is_private || Path::new(source).starts_with("/proc") {
            return None;
        }
        // The container's own v1 cgroups do not exist yet.
        let is_cgroup = source.starts_with("/sys/") && cgroup.is_some_and(|cgroup| source.ends_with(cgroup));
        if !is_cgroup && !Path::new(source).starts_with(pod_dir) {
            sources.push(Source { index, host_path: source.into() });
        }
    }
    Some(sources)
}

/// Whether entering its own namespace leaves this process's root directory unchanged, unlike in a chroot. Shims cannot
/// keep that directory open in order to restore it, because a container's first process would inherit the descriptor.
fn can_return_to(own_namespace: &File) -> io::Result<bool> {
    let root = File::open("/")?;
    if setns(own_namespace, CloneFlags::CLONE_NEWNS).is_err() {
        return Ok(false);
    }
    let [before, after] = [root.metadata()?, fs::metadata("/")?].map(|meta| (meta.dev(), meta.ino()));
    fchdir(&root)?;
    chroot(".")?;
    Ok(before == after)
}

/// Makes a new tmpfs the root, with the previous one at [`OLD_ROOT`].
fn pivot_to_tmpfs() -> io::Result<()> {
    mount(Some("tmpfs"), PIVOT_DIR, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    let old_root = format!("{PIVOT_DIR}{OLD_ROOT}");
    fs::create_dir(&old_root)?;
    pivot_root(PIVOT_DIR, old_root.as_str())?;
    Ok(chdir("/")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(source: &str, propagation: &str) -> Value {
        let bind = json!({"type": "bind", "source": source, "options": ["rbind", propagation]});
        json!({"linux": {"cgroupsPath": "/pod/c"}, "mounts": [{"type": "proc"}, bind]})
    }

    #[test]
    fn stages_only_containers_that_do_not_need_the_host() {
        for (config, pod_dir, expected) in [
            (config("/data", "rprivate"), "/run/u", Some(1)),
            (config("/dev/log", "rprivate"), "/run/u", Some(1)),
            (config("/run/u/shm", "rprivate"), "/run/u", Some(0)),
            (config("/sys/fs/cgroup/cpu/pod/c", "rprivate"), "/run/u", Some(0)),
            (config("/data", "rslave"), "/run/u", None),
            (config("/data", "rshared"), "/run/u", None),
            (config("/proc/net", "rprivate"), "/run/u", None),
            (config("/data", "rprivate"), "/dev/shm/u", None),
            (json!({"mounts": [], "hooks": {}}), "/run/u", None),
        ] {
            let sources = sources_to_stage(&config, Path::new(pod_dir));
            assert_eq!(sources.map(|sources| sources.len()), expected, "{config} in {pod_dir}");
        }
    }

    #[test]
    fn shows_only_the_sources_and_returns_to_the_host() {
        // A thread can change its mount namespace only with a root directory of its own.
        unshare(CloneFlags::CLONE_FS).unwrap();
        let pod_dir = tempfile::tempdir().unwrap();
        let empty = EmptyNamespace::create().unwrap().expect("a namespace");
        let sees_host = || Path::new("/etc").exists();
        for (source, expected) in [("/etc/passwd", (true, false)), ("/no/such/file", (false, true))] {
            let seen = empty.stage(pod_dir.path(), config(source, "rprivate"), |config| {
                Ok((Path::new(config["mounts"][1]["source"].as_str().unwrap()).exists(), sees_host()))
            });
            assert_eq!(seen, Ok(expected), "{source}");
            assert!(sees_host());
        }
    }
}
