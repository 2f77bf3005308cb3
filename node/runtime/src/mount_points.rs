//! Resolves symlinks in a container's mount paths, and creates the mount points that libcontainer cannot.
//!
//! libcontainer creates missing mount points, but not behind a dangling symlink or in a read-only mount. Symlinks are
//! read one by one beneath the rootfs or their mount, so the kernel follows none on the host. A concurrent change
//! affects only that container.

use std::{
    fs::{File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Component, Path, PathBuf},
};

use host::mounts::{MOUNT_POINT_MARK, unshared_mount_of};
use image::Root;
use nix::{
    errno::Errno,
    fcntl::{OFlag, readlinkat},
};

use super::{
    oci::normalize_path,
    types::{Access, Mount, Propagation},
};

/// Bounds path resolution, and thus symlink loops.
const MAX_RESOLVE_STEPS: usize = 255;
/// Paths where the image's contents are hidden by mounts.
pub const KERNEL_MOUNTS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Returns the mounts with symlink-free paths, creating mount points inside projected volumes.
pub fn resolve_mounts(root: &Root, mounts: &[Mount]) -> Result<Vec<Mount>, String> {
    let depth = |mount: &Mount| normalize_path(&mount.container_path).components().count();
    let mut by_depth: Vec<&Mount> = mounts.iter().collect();
    by_depth.sort_by_key(|mount| depth(mount));
    let mut resolved_mounts: Vec<Mount> = Vec::new();
    for mount in by_depth {
        let path = normalize_path(&mount.container_path);
        // If a symlink leads into /proc, keep the unresolved path, which the shim then rejects.
        let resolved = resolve_in(root, &resolved_mounts, &path).filter(|resolved| !resolved.starts_with("/proc"));
        resolved_mounts.push(Mount { container_path: resolved.unwrap_or(path), ..mount.clone() });
    }
    resolved_mounts.sort_by_key(depth);
    // Reject an image whose /dev is a symlink. libcontainer and the shim's hook create and remove files in it before
    // the root is changed, so they would follow the link on the host.
    if readlinkat(root.open_at(Path::new(""), OFlag::O_PATH).map_err(|error| error.to_string())?, "dev").is_ok() {
        return Err("the image's /dev is a symbolic link".to_owned());
    }
    if resolved_mounts.first().is_some_and(|mount| depth(mount) == 1) {
        return Err("a volume cannot be mounted at /".to_owned());
    }
    for (index, mount) in resolved_mounts.iter().enumerate() {
        let target = &mount.container_path;
        if let Some((outer, relative)) =
            enclosing_mount(&resolved_mounts[..index], target).filter(|(outer, _)| outer.access == Access::Projected)
        {
            let result = create_mount_point(&outer.host_path, relative, &mount.host_path);
            result.map_err(|error| format!("make the mount point {}: {error}", target.display()))?;
        }
    }
    Ok(resolved_mounts)
}

/// Fails for a Bidirectional mount that would pass nothing on to the host.
pub fn check_propagation(mount: &Mount) -> io::Result<()> {
    if mount.propagation != Propagation::Bidirectional {
        return Ok(());
    }
    let Some(point) = unshared_mount_of(&mount.host_path)? else { return Ok(()) };
    let point = point.display();
    Err(io::Error::other(format!(
        "it is mounted on {point}, which is not a shared mount; run `mount --make-rshared {point}` on the node"
    )))
}

/// Creates a working directory inside a writable volume. Start reports any failure.
pub fn make_working_dir(resolved_mounts: &[Mount], dir: &Path) {
    let dir = normalize_path(dir);
    if let Some((volume, relative)) =
        enclosing_mount(resolved_mounts, &dir).filter(|(volume, _)| volume.access == Access::Write)
        && let Ok(root) = Root::open(&volume.host_path)
    {
        let _ = root.make_dirs(relative);
    }
}

/// Resolves a path as the container would.
pub fn resolve_in(root: &Root, resolved_mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    resolve(path, |target| read_link(root, resolved_mounts, target))
}

/// Reads the start of a file that the container finds in a volume. Returns `None` for one of the image.
pub fn read_mounted(root: &Root, resolved_mounts: &[Mount], path: &Path, limit: u64) -> Option<Vec<u8>> {
    let path = resolve_in(root, resolved_mounts, path)?;
    let (mount, relative) = enclosing_mount(resolved_mounts, &path)?;
    if relative.as_os_str().is_empty() {
        return Root::open(Path::new("/")).ok()?.read(mount.host_path.to_str()?, limit);
    }
    Root::open(&mount.host_path).ok()?.read(relative.to_str()?, limit)
}

/// Resolves a path that need not exist. `link` reads a symlink.
pub fn resolve(path: &Path, link: impl Fn(&Path) -> Option<PathBuf>) -> Option<PathBuf> {
    let (mut resolved, mut rest) = (PathBuf::from("/"), path.to_owned());
    for _ in 0..MAX_RESOLVE_STEPS {
        let mut parts = rest.components();
        let Some(part) = parts.next() else { return Some(resolved) };
        let mut tail = parts.as_path().to_owned();
        match part {
            Component::RootDir => resolved = PathBuf::from("/"),
            Component::ParentDir => drop(resolved.pop()),
            Component::CurDir | Component::Prefix(_) => {}
            Component::Normal(name) => match link(&resolved.join(name)) {
                Some(target) => tail = target.join(tail),
                None => resolved.push(name),
            },
        }
        rest = tail;
    }
    None
}

/// Reads the symlink that the container would see at a path whose parents are resolved.
fn read_link(root: &Root, mounts: &[Mount], target: &Path) -> Option<PathBuf> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    let found = match enclosing_mount(mounts, target) {
        Some((_, relative)) if relative.as_os_str().is_empty() => return None,
        Some((mount, relative)) => Root::open(&mount.host_path).ok()?.open_at(relative, flags),
        None if KERNEL_MOUNTS.iter().any(|dir| target.starts_with(dir)) => return None,
        None => root.open_at(target, flags),
    };
    readlinkat(found.ok()?, "").ok().map(PathBuf::from)
}

/// The innermost mount that a path lies in, and the path below it.
fn enclosing_mount<'a>(mounts: &'a [Mount], target: &'a Path) -> Option<(&'a Mount, &'a Path)> {
    let candidates = mounts.iter().filter_map(|mount| Some((mount, target.strip_prefix(&mount.container_path).ok()?)));
    candidates.max_by_key(|(mount, _)| mount.container_path.as_os_str().len())
}

/// Creates a mount point for `source` inside a volume.
fn create_mount_point(volume: &Path, relative: &Path, source: &Path) -> io::Result<()> {
    let Some(parent) = relative.parent() else { return Ok(()) };
    let volume = Root::open(volume)?;
    if source.is_dir() {
        return Ok(volume.make_dirs(relative).map(drop)?);
    }
    volume.make_dirs(parent)?;
    match volume.make_file(relative) {
        Err(Errno::EEXIST) => Ok(()),
        result => File::from(result?).set_permissions(Permissions::from_mode(MOUNT_POINT_MARK | 0o644)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_symlinked_dev_and_mount_at_root() {
        let image = tempfile::tempdir().expect("a directory");
        let root = Root::open(image.path()).expect("a root");
        std::os::unix::fs::symlink("/", image.path().join("top")).expect("a link");
        let (host_path, propagation) = (image.path().to_owned(), Propagation::None);
        let mount = Mount { host_path, container_path: "/top".into(), access: Access::Write, propagation };
        assert_eq!(resolve_mounts(&root, &[mount]).map(drop), Err("a volume cannot be mounted at /".to_owned()));
        std::os::unix::fs::symlink("/etc", image.path().join("dev")).expect("a link");
        assert_eq!(resolve_mounts(&root, &[]).map(drop), Err("the image's /dev is a symbolic link".to_owned()));
    }

    #[test]
    fn creates_working_dir_only_in_writable_volume() {
        for (access, is_created) in [(Access::Write, true), (Access::Read, false)] {
            let volume = tempfile::tempdir().expect("a directory");
            let (host_path, container_path) = (volume.path().to_owned(), "/work".into());
            let propagation = Propagation::None;
            make_working_dir(&[Mount { host_path, container_path, access, propagation }], Path::new("/work/a/b"));
            assert_eq!(volume.path().join("a/b").is_dir(), is_created);
        }
    }

    #[test]
    fn symlinks_resolve_inside_root() {
        let links = [
            ("/var/run", "/run"),
            ("/etc/resolv.conf", "../var/run/resolve/stub"),
            ("/up", "../../.."),
            ("/back", "./var/run/../lib/"),
            ("/circle", "circle"),
        ];
        let link =
            |target: &Path| links.iter().find(|(name, _)| target == Path::new(name)).map(|(_, to)| PathBuf::from(to));
        for (path, expected) in [
            ("/a/b", Some("/a/b")),
            ("/var/run/secrets", Some("/run/secrets")),
            ("/etc/resolv.conf", Some("/run/resolve/stub")),
            ("/up/etc", Some("/etc")),
            ("/back", Some("/lib")),
            ("/circle/a", None),
        ] {
            assert_eq!(resolve(Path::new(path), link), expected.map(PathBuf::from), "{path}");
        }
    }
}
