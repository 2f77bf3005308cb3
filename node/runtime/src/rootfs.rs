//! Mounts a container's rootfs: an overlay of the image's layers and a writable directory.

use std::{
    fs, io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::chown,
    },
    path::{Path, PathBuf},
};

use host::{detached_mount::DetachedMount, mounts, util::fs_tree};
use image::Root;
use nix::{
    fcntl::{AtFlags, OFlag, open},
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::stat::{Mode, fstat},
    unistd::fchownat,
};

use crate::protocol::IdRange;

/// mount(2) reads one page of options, and silently drops the rest.
const MAX_OPTIONS_BYTES: usize = 4095;

/// Checks that a canonical directory can hold overlay upper layers. Another overlay (as inside Docker) and most network
/// filesystems cannot.
pub fn check_overlay_support(dir: &Path) -> io::Result<()> {
    let probe_dir = dir.join("trial");
    let clear = || mounts::unmount_below(&probe_dir).and_then(|()| fs_tree::remove(&probe_dir));
    let layer = probe_dir.join("layer");
    // Clear first: a crash may have left an earlier probe directory.
    let created = clear().and_then(|()| fs::create_dir_all(&layer));
    let mounted =
        created.and_then(|()| mount_overlay(&[layer], &probe_dir, &probe_dir.join("root"), MsFlags::MS_NODEV));
    let cleared = clear();
    match mounted.and(cleared) {
        // Pass the check on a full disk: that is temporary, and must not keep the agent from managing its running pods.
        Err(e) if matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Ok(()),
        result => result,
    }
}

/// Mounts `layers` (lowest first) under a writable directory at `target`; `scratch_dir` gets `upper` and `work`.
pub fn mount_overlay(layers: &[PathBuf], scratch_dir: &Path, target: &Path, flags: MsFlags) -> io::Result<()> {
    let (upper, work) = (scratch_dir.join("upper"), scratch_dir.join("work"));
    for dir in [&upper, &work, &target.to_path_buf()] {
        fs::create_dir_all(dir)?;
    }
    // The container's `/` gets the mode of `upper`, so make it accessible to non-root users.
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(&upper, fs::Permissions::from_mode(0o755))?;
    let (lower, scratch_dir) = (Lower::open(layers)?, directory(scratch_dir)?);
    let options = format!(",upperdir={0}/upper,workdir={0}/work", fd_path(&scratch_dir));
    // `volatile` skips syncs, since a container's writable layer need not survive a crash. Retry without it if the
    // kernel rejects the option.
    match lower.mount(target, flags, &format!("{options},volatile")) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => lower.mount(target, flags, &options)?,
        result => result?,
    }
    // Keep the container's mounts from propagating to the host, where a mounted host directory would be deleted with
    // the container.
    let none = None::<&str>;
    Ok(mount(none, target, none, MsFlags::MS_PRIVATE, none)?)
}

/// Like [`mount_overlay`], but the image's files have their owners inside `user_namespace`, which maps to `ids`.
pub fn mount_id_mapped_overlay(
    layers: &[PathBuf],
    scratch_dir: &Path,
    target: &Path,
    flags: MsFlags,
    user_namespace: &Path,
    ids: IdRange,
) -> io::Result<()> {
    // An overlay cannot be ID-mapped, but its layers can. They need a mount point only during the mount call.
    let mut parents = layers.first().into_iter().flat_map(|layer| layer.ancestors());
    let store = parents.find(|dir| layers.iter().all(|layer| layer.starts_with(dir)));
    let store = store.ok_or_else(|| io::Error::other("the image has no layers"))?;
    let (mount, mapped_store) = (DetachedMount::of(store)?, target.with_file_name("layers"));
    mount.map_ids(fs::File::open(user_namespace)?.as_fd())?;
    mount.make_read_only()?;
    fs::create_dir_all(&mapped_store)?;
    mount.attach(&mapped_store)?;
    let relative_paths = layers.iter().filter_map(|layer| layer.strip_prefix(store).ok());
    let mapped_layers: Vec<PathBuf> = relative_paths.map(|path| mapped_store.join(path)).collect();
    let mounted = mount_overlay(&mapped_layers, scratch_dir, target, flags);
    umount2(&mapped_store, MntFlags::MNT_DETACH)?;
    mounted.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => {
            io::Error::other("overlayfs refuses ID-mapped layers: hostUsers: false needs Linux 6.3")
        }
        _ => error,
    })?;
    chown(target, Some(ids.first), Some(ids.first))
}

/// Creates a directory and its missing parents in a rootfs, owned by the container's root.
pub fn make_dirs(root: &Root, path: &Path, id_range: Option<IdRange>) -> nix::Result<OwnedFd> {
    let path = path.strip_prefix("/").unwrap_or(path);
    let created = root.make_dirs(path)?;
    let Some(IdRange { first }) = id_range else { return Ok(created) };
    for dir in path.ancestors() {
        let dir = root.open_at(dir, OFlag::O_PATH)?;
        // The image's own directories are ID-mapped, so only new ones belong to the host's root.
        if fstat(&dir)?.st_uid == 0 {
            fchownat(&dir, "", Some(first.into()), Some(first.into()), AtFlags::AT_EMPTY_PATH)?;
        }
    }
    Ok(created)
}

/// Mounts `layers` (lowest first) read-only at `target`.
pub fn mount_read_only(layers: &[PathBuf], target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    // An overlay without an upper directory needs two lower ones, so add the empty mount point.
    let lower_dirs: Vec<PathBuf> = std::iter::once(target.to_owned()).chain(layers.iter().cloned()).collect();
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Lower::open(&lower_dirs)?.mount(target, flags, "")
}

/// Lower directories of an overlay, lowest first. The mount options name them by descriptor number, so that overlayfs's
/// maximum of 500 layers fits. The kernel resolves them during the call; nothing refers to them afterwards.
struct Lower(Vec<OwnedFd>);

impl Lower {
    fn open(layers: &[PathBuf]) -> io::Result<Lower> {
        Ok(Lower(layers.iter().map(|layer| directory(layer)).collect::<nix::Result<_>>()?))
    }

    /// Returns the options that name the layers, and the attributes that mark their opaque directories.
    fn options(&self, has_user_xattrs: bool) -> String {
        let layers: Vec<String> = self.0.iter().rev().map(|fd| fd.as_raw_fd().to_string()).collect();
        format!("lowerdir={}{}", layers.join(":"), if has_user_xattrs { ",userxattr" } else { "" })
    }

    /// Mounts the overlay. `more_options` is empty or begins with a comma.
    fn mount(&self, target: &Path, flags: MsFlags, more_options: &str) -> io::Result<()> {
        let options = self.options(image::uses_user_xattrs()) + more_options;
        if options.len() > MAX_OPTIONS_BYTES {
            return Err(io::Error::other(format!("{} layers do not fit into the mount options", self.0.len())));
        }
        let target = std::path::absolute(target)?;
        // The descriptor numbers are paths relative to `/proc/self/fd`. Mount from a separate thread, which can unshare
        // its working directory and change it without affecting the other threads.
        let work = || -> io::Result<()> {
            unshare(CloneFlags::CLONE_FS)?;
            std::env::set_current_dir("/proc/self/fd")?;
            Ok(mount(Some("overlay"), &target, Some("overlay"), flags, Some(options.as_str()))?)
        };
        std::thread::scope(|scope| -> io::Result<()> {
            let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
            thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that mounts the overlay panicked")))
        })
    }
}

fn directory(path: &Path) -> nix::Result<OwnedFd> {
    open(path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())
}

fn fd_path(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Inside Docker everything is on an overlay, where pods would be created but never start.
    #[test]
    fn detects_directory_unusable_for_overlay() {
        let tmp = tempfile::tempdir().expect("a directory");
        let tmp = tmp.path().canonicalize().expect("a canonical path");
        let entries = |dir: &Path| fs::read_dir(dir).expect("listed").count();
        check_overlay_support(&tmp).expect("a disk");
        assert_eq!(entries(&tmp), 0, "the probe leaves no files");
        let (layer, merged) = (tmp.join("layer"), tmp.join("merged"));
        fs::create_dir(&layer).expect("made");
        mount_overlay(&[layer], &tmp, &merged, MsFlags::empty()).expect("mounted");
        let is_rejected = check_overlay_support(&merged).is_err();
        umount2(&merged, MntFlags::MNT_DETACH).expect("unmounted");
        assert!(is_rejected && entries(&tmp.join("upper")) == 0);
    }

    #[test]
    fn mounts_as_many_layers_as_overlayfs_stacks() {
        let tmp = tempfile::tempdir().expect("a directory");
        let tmp = tmp.path().canonicalize().expect("a canonical path");
        // overlayfs stacks 500 layers, and `mount_read_only` adds one of its own.
        let layers: Vec<PathBuf> = (0..499).map(|n| tmp.join(n.to_string())).collect();
        for (n, layer) in layers.iter().enumerate() {
            fs::create_dir(layer).and_then(|()| fs::write(layer.join("top"), n.to_string())).expect("a layer");
        }
        let (root, volume, cwd) = (tmp.join("root"), tmp.join("volume"), std::env::current_dir().ok());
        let mounted =
            mount_overlay(&layers, &tmp, &root, MsFlags::empty()).and_then(|()| mount_read_only(&layers, &volume));
        let tops = [&root, &volume].map(|dir| fs::read_to_string(dir.join("top")).unwrap_or_default());
        mounts::unmount_below(&tmp).expect("unmounted");
        mounted.expect("mounted");
        assert_eq!(tops, ["498", "498"]);
        assert_eq!(std::env::current_dir().ok(), cwd);
    }

    #[test]
    fn reads_user_xattrs_if_the_layers_have_them() {
        let lower = Lower::open(&[PathBuf::from("/")]).expect("opened");
        let fd = lower.0[0].as_raw_fd();
        assert_eq!(lower.options(false), format!("lowerdir={fd}"));
        assert_eq!(lower.options(true), format!("lowerdir={fd},userxattr"));
    }
}
