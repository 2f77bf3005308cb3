//! Resolves subPaths inside a container-controlled volume without escaping it.

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::PermissionsExt,
    },
    path::{Component, Path},
};

use host::detached_mount::DetachedMount;
use nix::{
    fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, openat2},
    mount::{MsFlags, mount},
    sys::stat::{Mode, mkdirat},
};
use runtime::Propagation;

/// The maximum number of components in a subPath.
const MAX_DEPTH: usize = 255;

/// Opens `path` below `root`. Links are followed only as long as they stay inside; missing directories are made.
pub fn open_or_create(root: &Path, path: &Path, mode: u32) -> io::Result<OwnedFd> {
    resolve(root, path, Some(mode))
}

/// Like [`open_or_create`], but fails if `path` is missing.
pub fn open_existing(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    resolve(root, path, None)
}

/// Makes missing directories only if there is a `mode`.
fn resolve(root: &Path, path: &Path, mode: Option<u32>) -> io::Result<OwnedFd> {
    let names: Vec<_> = path
        .components()
        .filter(|component| *component != Component::CurDir)
        .map(|component| match component {
            Component::Normal(name) => Ok(name),
            _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path leads out of the volume")),
        })
        .collect::<Result<_, _>>()?;
    if names.len() > MAX_DEPTH {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path is too deep"));
    }
    let root_path = root.canonicalize()?;
    let root = open(&root_path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    let open_beneath = |path: &Path| {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        openat2(&root, path, how)
    };
    if names.is_empty() {
        return Ok(root);
    }
    // Resolve each prefix from the root, so that symlinks such as `..data` are checked in full.
    let mut prefix = std::path::PathBuf::new();
    let mut parent: Option<OwnedFd> = None;
    for name in names {
        prefix.push(name);
        parent = Some(match open_beneath(&prefix) {
            Ok(fd) => fd,
            Err(nix::errno::Errno::ENOENT) => {
                let mode = mode.ok_or(nix::errno::Errno::ENOENT)?;
                let parent_fd = parent.as_ref().unwrap_or(&root);
                match mkdirat(parent_fd, name, Mode::from_bits_truncate(mode)) {
                    Ok(()) => {
                        // Restore the bits that the umask removed. A container may have put a symlink in its place.
                        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                        let created = openat(parent_fd, name, flags, Mode::empty())?;
                        let path = format!("/proc/self/fd/{}", created.as_raw_fd());
                        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
                        created
                    }
                    Err(nix::errno::Errno::EEXIST) => open_beneath(&prefix)?,
                    Err(error) => return Err(error.into()),
                }
            }
            Err(nix::errno::Errno::EXDEV) => {
                // An absolute link may lead back into the volume. Its target is opened beneath the root like any path.
                let target = root_path.join(&prefix).canonicalize().unwrap_or_default();
                let Ok(inside) = target.strip_prefix(&root_path) else {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, "a link leads out of the volume"));
                };
                prefix = Path::new(".").join(inside);
                open_beneath(&prefix)?
            }
            Err(error) => return Err(error.into()),
        });
    }
    parent.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
}

/// Reads a file below `root`, or returns `None` if it is missing. Fails if it is larger than `limit`.
pub fn read(root: &Path, path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let root = open(root, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let found = match openat2(&root, path, how) {
        Ok(found) => found,
        Err(nix::errno::Errno::ENOENT) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // Check the type through the `O_PATH` descriptor before opening the file: opening a device has side effects, and a
    // FIFO would block.
    let fd_path = format!("/proc/self/fd/{}", found.as_raw_fd());
    if !std::fs::metadata(&fd_path)?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let file = File::open(&fd_path)?;
    let mut content = Vec::new();
    file.take(limit + 1).read_to_end(&mut content)?;
    if content.len() as u64 > limit {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the file is larger than {limit} bytes")));
    }
    Ok(Some(content))
}

/// Bind-mounts `fd` at `target`, which is created with the matching type. Mounting the descriptor rules out a swap
/// after the check.
pub fn bind_fd(fd: &OwnedFd, target: &Path, propagation: Propagation) -> io::Result<()> {
    let source = format!("/proc/self/fd/{}", fd.as_raw_fd());
    let is_dir = std::fs::metadata(&source)?.is_dir();
    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent)?;
    }
    if is_dir {
        std::fs::create_dir_all(target)?;
    } else if !target.exists() {
        File::create(target)?;
    }
    // Unmounting a shared copy of a nested mount would unmount the host's too. So nested mounts are copied only where
    // the copy can be a slave.
    let none = None::<&str>;
    if propagation == Propagation::Bidirectional {
        mount(Some(source.as_str()), target, none, MsFlags::MS_BIND, none)?;
    } else {
        // Before attaching: a data directory that is a bind mount passes a copy to its peer, which our unmount would
        // no longer reach if the propagation changed afterwards.
        let tree = DetachedMount::of(Path::new(&source))?;
        tree.make_recursively_slave()?;
        tree.attach(target)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt, symlink},
    };

    use host::mounts;
    use nix::fcntl::{RenameFlags, renameat2};

    use super::*;

    fn read(fd: &OwnedFd) -> String {
        fs::read_to_string(format!("/proc/self/fd/{}", fd.as_raw_fd())).expect("a file")
    }

    #[test]
    fn unmount_reaches_peer_of_data_directory_but_not_the_volume() {
        let tmp = tempfile::tempdir().expect("a directory");
        let root = tmp.path().canonicalize().expect("canonical path");
        let none = None::<&str>;
        mount(Some("tmpfs"), &root, Some("tmpfs"), MsFlags::empty(), none).expect("mounted");
        mount(none, &root, none, MsFlags::MS_SHARED, none).expect("shared");
        let [disk, data, nested] = ["disk", "data", "volume/sub/nested"].map(|dir| root.join(dir));
        for dir in [&disk, &data, &nested] {
            fs::create_dir_all(dir).expect("created");
        }
        mount(Some(&disk), &data, none, MsFlags::MS_BIND, none).expect("mounted");
        mount(Some("tmpfs"), &nested, Some("tmpfs"), MsFlags::empty(), none).expect("mounted");
        let fd = open_or_create(&root.join("volume"), Path::new("sub"), 0o755).expect("opened");
        bind_fd(&fd, &data.join("pin"), Propagation::HostToContainer).expect("bound");
        mounts::unmount_below(&data.join("pin")).expect("unmounted");
        let mounted = [disk.join("pin"), nested].map(|point| mounts::is_mounted(&point));
        mounts::unmount_below(&root).expect("unmounted");
        assert_eq!(mounted, [false, true]);
    }

    #[test]
    fn links_are_followed_only_inside() {
        let tmp = tempfile::tempdir().expect("a directory");
        let outside = tmp.path().join("secret");
        fs::write(&outside, "outside").expect("written");
        let root = tmp.path().join("volume");
        fs::create_dir_all(root.join("..v0")).expect("made");
        fs::write(root.join("..v0/key"), "inside").expect("written");
        symlink("..v0", root.join("..data")).expect("linked");
        symlink("..data/key", root.join("key")).expect("linked");
        symlink("../secret", root.join("up")).expect("linked");
        symlink(&outside, root.join("absolute")).expect("linked");
        symlink("..", root.join("dir")).expect("linked");
        symlink(root.join("..v0"), root.join("back")).expect("linked");

        assert_eq!(read(&open_or_create(&root, Path::new("back/key"), 0o755).expect("opened")), "inside");
        assert_eq!(read(&open_or_create(&root, Path::new("key"), 0o755).expect("opened")), "inside");
        let content = |path: &str, limit| super::read(&root, Path::new(path), limit);
        assert_eq!(content("key", 6).expect("read"), Some(b"inside".to_vec()));
        assert_eq!(content("missing", 6).expect("a missing file is not an error"), None);
        assert!(content("..v0", 99).is_err());
        assert!(content("key", 5).is_err() && content("up", 99).is_err() && content("absolute", 99).is_err());
        for bad in ["up", "absolute", "dir/secret", "dir/new", "../secret", "./../secret", "/etc/passwd"] {
            assert!(open_or_create(&root, Path::new(bad), 0o755).is_err(), "{bad}");
        }
        assert!(!tmp.path().join("new").exists());
        let inode = |path| {
            nix::sys::stat::fstat(open_or_create(&root, Path::new(path), 0o755).expect(path)).expect("known").st_ino
        };
        for (path, normalized) in [(".", ""), ("./", ""), ("./a", "a"), ("a/./b", "a/b"), ("a//b/", "a/b")] {
            assert_eq!(inode(path), fs::metadata(root.join(normalized)).expect("there").ino(), "{path}");
        }
        open_or_create(&root, Path::new("made/on/the/way"), 0o2777).expect("created");
        for created in ["made", "made/on", "made/on/the/way"] {
            let mode = fs::metadata(root.join(created)).expect("a directory").permissions().mode();
            assert_eq!(mode & 0o7777, 0o2777, "{created}");
        }
    }

    #[test]
    fn concurrent_symlink_swap_cannot_escape() {
        const SWAPS: usize = 2000;
        let tmp = tempfile::tempdir().expect("a directory");
        let (root, outside) = (tmp.path().join("volume"), tmp.path().join("outside"));
        fs::create_dir_all(root.join("dir/sub")).expect("made");
        fs::create_dir_all(outside.join("sub")).expect("made");
        symlink(&outside, root.join("link")).expect("linked");
        let real_inode = fs::metadata(root.join("dir/sub")).expect("a directory").ino();
        let exchange = || {
            let (dir, link) = (root.join("dir"), root.join("link"));
            let cwd = nix::fcntl::AT_FDCWD;
            renameat2(cwd, &dir, cwd, &link, RenameFlags::RENAME_EXCHANGE).expect("exchanged");
        };
        let opened = std::thread::scope(|scope| {
            let exchanging = scope.spawn(|| (0..SWAPS).for_each(|_| exchange()));
            let mut opened = 0;
            while !exchanging.is_finished() {
                if let Ok(fd) = open_or_create(&root, Path::new("dir/sub"), 0o755) {
                    assert_eq!(nix::sys::stat::fstat(&fd).expect("known").st_ino, real_inode);
                    opened += 1;
                }
            }
            opened
        });
        assert_eq!(fs::read_dir(outside).expect("listed").count(), 1, "after {opened} times");
    }
}
