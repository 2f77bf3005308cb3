//! Makes a container's bundle and volumes reachable for the root of its user namespace.
//!
//! An OCI runtime resolves these paths after it has become that user, who cannot search the node's directories, and
//! libcontainer cannot make ID-mapped mounts. The shim therefore creates the container from a temporary mount
//! namespace, in which it has mounted every source inside the bundle. The host sees none of these mounts.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use host::detached_mount::DetachedMount;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};

use super::executor::SpawnError;
use crate::protocol::{BIND_SOURCES_FILE, BindSource, IdRange, user_namespace_path};

/// Runs `create` in a mount namespace in which the pod's root can reach everything that the bundle names.
pub fn with_sources<T>(
    pod_dir: &Path,
    bundle: &Path,
    ids: IdRange,
    create: impl FnOnce() -> Result<T, SpawnError>,
) -> Result<T, SpawnError> {
    let host_namespace =
        fs::File::open("/proc/self/ns/mnt").map_err(|e| SpawnError::new("open the node's mount namespace", e))?;
    unshare(CloneFlags::CLONE_NEWNS).map_err(SpawnError::from_errno("create a mount namespace"))?;
    let result = mount_all(pod_dir, bundle, ids).and_then(|()| create());
    setns(host_namespace, CloneFlags::CLONE_NEWNS).map_err(SpawnError::from_errno("leave the mount namespace"))?;
    result
}

fn mount_all(pod_dir: &Path, bundle: &Path, ids: IdRange) -> Result<(), SpawnError> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .map_err(SpawnError::from_errno("stop mount propagation to the host"))?;
    let user_namespace =
        fs::File::open(user_namespace_path(pod_dir)).map_err(|e| SpawnError::new("open the user namespace", e))?;
    for source in super::read_json::<Vec<BindSource>>(&bundle.join(BIND_SOURCES_FILE))? {
        mount_source(&source, user_namespace.as_fd())
            .map_err(|e| SpawnError::new(&format!("mount {}", source.container_path.display()), e))?;
    }
    expose_bundle(pod_dir, bundle, ids).map_err(|e| SpawnError::new("give the pod access to its bundle", e))
}

fn mount_source(source: &BindSource, user_namespace: BorrowedFd) -> io::Result<()> {
    let mount = DetachedMount::of(&source.host_path)?;
    // An image volume is a read-only overlay, which cannot be ID-mapped. Its world-readable files are usable anyway.
    let is_image = source.read_only && statfs(&source.host_path)?.filesystem_type() == OVERLAYFS_SUPER_MAGIC;
    if source.id_mapped && !is_image {
        mount.map_ids(user_namespace)?;
    }
    // The kernel locks flags that are set outside the user namespace, so CAP_SYS_ADMIN inside it cannot clear them.
    if source.recursive_read_only {
        mount.make_recursively_read_only()?;
    } else if source.read_only {
        mount.make_read_only()?;
    }
    if source.host_path.is_dir() {
        fs::create_dir_all(&source.bundle_path)?;
    } else {
        fs::File::create(&source.bundle_path)?;
    }
    mount.attach(&source.bundle_path)
}

/// Lets the pod's root search the directories that lead to the bundle.
fn expose_bundle(pod_dir: &Path, bundle: &Path, ids: IdRange) -> io::Result<()> {
    for dir in bundle.ancestors().take_while(|dir| dir.starts_with(pod_dir)) {
        chown(dir, None, Some(ids.first))?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o710))?;
    }
    // The directories above keep their modes. The outermost one that other users cannot search is covered with a tmpfs
    // that holds only the pod's directory.
    let pod_dir = pod_dir.canonicalize()?;
    let is_private = |dir: &&Path| dir.metadata().is_ok_and(|meta| meta.permissions().mode() & 0o001 == 0);
    let Some(private_dir) = pod_dir.ancestors().skip(1).filter(is_private).last() else { return Ok(()) };
    let pod_mount = DetachedMount::of(&pod_dir)?;
    mount(Some("tmpfs"), private_dir, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    fs::create_dir_all(&pod_dir)?;
    pod_mount.attach(&pod_dir)
}
