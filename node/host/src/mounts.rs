//! Queries and unmounts the mounts in this process's namespace.

use std::{
    ffi::OsString,
    fs, io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStringExt,
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2},
    mount::{MntFlags, umount2},
};

use crate::util::blocking::in_place;

/// The sticky bit marks files created only as mount points. Files written to volumes never have it.
pub const MOUNT_POINT_MARK: u32 = 0o1000;

/// More files than the directory of a typical pod has outside its mounts.
const MAX_SEARCHED_FILES: usize = 256;

/// Returns all mount points in mount order. Touches no disk.
fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mountinfo")?;
    Ok(table.split(|b| *b == b'\n').filter_map(|line| line.split(|b| *b == b' ').nth(4)).map(unescape).collect())
}

/// Whether `point`, a path without symlinks, is a mount point.
///
/// Never touches the mounted filesystem, which could hang if its NFS or FUSE server is dead.
pub fn is_mounted(point: &Path) -> bool {
    match in_place(|| open_no_xdev(point)) {
        Ok(_) | Err(Errno::ENOENT | Errno::ENOTDIR) => false,
        Err(Errno::EXDEV) => true,
        // Slow fallback: mountinfo lists every pod's mounts and is regenerated on each read.
        Err(_) => mount_points().is_ok_and(|mount_points| mount_points.iter().any(|it| it == point)),
    }
}

/// Whether a mount point is below `dir`, a path without symlinks.
pub fn has_mounts_inside(dir: &Path) -> io::Result<bool> {
    Ok(mount_points()?.iter().any(|point| point != dir && point.starts_with(dir)))
}

/// Opens a path on the same mount as its parent. Fails with `EXDEV` otherwise.
fn open_no_xdev(point: &Path) -> nix::Result<OwnedFd> {
    let open_options =
        |resolve| OpenHow::new().flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).resolve(resolve);
    let (dir, name) = point.parent().zip(point.file_name()).ok_or(Errno::EINVAL)?;
    let dir = openat2(AT_FDCWD, dir, open_options(ResolveFlag::RESOLVE_NO_SYMLINKS))?;
    openat2(dir, name, open_options(ResolveFlag::RESOLVE_NO_XDEV))
}

/// Returns the mount point of the mount that holds `path`, unless that mount is shared. Only a shared mount passes new
/// mounts on to its copies in other namespaces, and receives theirs.
pub fn unshared_mount_of(path: &Path) -> io::Result<Option<PathBuf>> {
    let file = openat2(AT_FDCWD, path, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC))?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).unwrap_or_default().trim();
    let table = fs::read("/proc/self/mountinfo")?;
    let mut rows = table.split(|b| *b == b'\n').map(|line| line.split(|b| *b == b' ').collect::<Vec<_>>());
    match rows.find(|fields| fields[0] == id.as_bytes()).as_deref() {
        Some([_, _, _, _, point, _, rest @ ..]) => {
            let mut tags = rest.iter().take_while(|field| **field != b"-");
            Ok((!tags.any(|tag| tag.starts_with(b"shared:"))).then(|| unescape(point)))
        }
        _ => Err(io::Error::other("its mount is not in /proc/self/mountinfo")),
    }
}

/// File systems that need no server or user-space process to respond.
const LOCAL_FILESYSTEMS: [&str; 10] =
    ["btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "ramfs", "tmpfs", "xfs", "zfs"];

/// Each mount point, and whether its file system is a local one.
pub struct LocalFilesystems(Vec<(PathBuf, bool)>);

impl LocalFilesystems {
    pub fn read() -> LocalFilesystems {
        LocalFilesystems::parse(&fs::read("/proc/self/mountinfo").unwrap_or_default())
    }

    /// Whether a path without symlinks is on a local file system. Never touches the path.
    pub fn contains(&self, path: &Path) -> bool {
        let enclosing = self.0.iter().filter(|(point, _)| path.starts_with(point));
        enclosing.max_by_key(|(point, _)| point.as_os_str().len()).is_some_and(|(_, is_local)| *is_local)
    }

    fn parse(mountinfo: &[u8]) -> LocalFilesystems {
        let mount = |line: &[u8]| {
            let mut fields = line.split(|b| *b == b' ');
            let point = unescape(fields.nth(4)?);
            let kind = fields.skip_while(|field| *field != b"-").nth(1)?;
            Some((point, LOCAL_FILESYSTEMS.iter().any(|local| local.as_bytes() == kind)))
        };
        LocalFilesystems(mountinfo.split(|b| *b == b'\n').filter_map(mount).collect())
    }
}

/// Unmounts everything at or below `dir`.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    // The mount table grows with the number of pods, and one pod's directory does not.
    search_and_unmount(dir).or_else(|_| unmount_except(dir, &[]))
}

/// Finds the mounts in a small tree without the mount table, and never touches a mounted file system.
fn search_and_unmount(dir: &Path) -> io::Result<()> {
    let mut pending = vec![dir.to_owned()];
    let mut files = 0;
    while let Some(path) = pending.pop() {
        match open_no_xdev(&path) {
            Err(Errno::ENOENT) => {}
            Err(Errno::EXDEV) => {
                umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
                // The mount may have covered others.
                pending.push(path);
            }
            opened => {
                if !fs::File::from(opened?).metadata()?.is_dir() {
                    continue;
                }
                for entry in fs::read_dir(&path)? {
                    files += 1;
                    if files > MAX_SEARCHED_FILES {
                        return Err(io::Error::other("too many files to search"));
                    }
                    pending.push(entry?.path());
                }
            }
        }
    }
    Ok(())
}

/// Like [`unmount_below`], but skips the mount points in `kept`.
pub fn unmount_except(dir: &Path, kept: &[PathBuf]) -> io::Result<()> {
    let nested = mount_points()?.into_iter().rev().filter(|point| point.starts_with(dir) && !kept.contains(point));
    for point in nested {
        match umount2(&point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(e) => {
                return Err(io::Error::new(io::Error::from(e).kind(), format!("unmount {}: {e}", point.display())));
            }
        }
    }
    Ok(())
}

/// The kernel writes space, tab, newline and backslash as three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&byte, tail)) = rest.split_first() {
        let digits = (byte == b'\\').then(|| tail.get(..3)).flatten();
        let code = digits.and_then(|d| std::str::from_utf8(d).ok()).and_then(|d| u8::from_str_radix(d, 8).ok());
        match code {
            Some(code) => {
                out.push(code);
                rest = &tail[3..];
            }
            None => {
                out.push(byte);
                rest = tail;
            }
        }
    }
    PathBuf::from(OsString::from_vec(out))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::mount::{MsFlags, mount};

    use super::*;

    #[test]
    fn tells_local_from_network_filesystems() {
        let local = LocalFilesystems::parse(b"1 0 8:1 / / rw shared:1 - ext4 sda rw\n2 1 0:9 / /v rw - nfs4 a:/ rw\n");
        assert_eq!(["/var", "/v", "/v/a"].map(|path| local.contains(Path::new(path))), [true, false, false]);
    }

    #[test]
    fn is_mounted_agrees_with_mountinfo() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path().canonicalize().expect("canonicalize the path");
        for dir in ["from/below", "dir"] {
            fs::create_dir_all(root.join(dir)).expect("made");
        }
        for file in ["from/file", "file"] {
            fs::write(root.join(file), "").expect("written");
        }
        for (link, to) in [("link-to-root", "."), ("link", "dir")] {
            symlink(to, root.join(link)).expect("linked");
        }
        for (from, to) in [("from", "dir"), ("from/file", "file")] {
            let (from, to) = (root.join(from), root.join(to));
            mount(Some(&from), &to, None::<&str>, MsFlags::MS_BIND, None::<&str>).expect("mounted");
        }
        let table = mount_points().expect("a table");
        for (path, expected) in [
            ("dir", true),
            ("dir/", true),
            ("file", true),
            ("dir/below", false),
            ("from", false),
            ("link", false),
            ("link-to-root/dir", false),
            ("none", false),
            ("file/none", false),
        ] {
            let point = root.join(path);
            assert_eq!((is_mounted(&point), table.contains(&point)), (expected, expected), "{path}");
        }
        assert_eq!(open_no_xdev(&root.join("dir")).err(), Some(Errno::EXDEV), "the table is not needed");
        assert!(is_mounted(Path::new("/")), "falls back to mountinfo");
        unmount_below(&root).expect("unmounted");
        assert!(!is_mounted(&root.join("dir")));
    }

    #[test]
    fn unmounts_nested_and_covered_mounts_in_trees_of_any_size() {
        for files in [0, MAX_SEARCHED_FILES] {
            let tmp = tempfile::tempdir().expect("a directory");
            let root = tmp.path().canonicalize().expect("canonicalize the path");
            for dir in ["other", "pod/a/covered", "pod/a", "pod/a", "pod/a/nested"].map(|dir| root.join(dir)) {
                fs::create_dir_all(&dir).expect("made");
                mount(Some("tmpfs"), &dir, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("mounted");
            }
            for index in 0..=files {
                symlink("../other", root.join(format!("pod/{index}"))).expect("linked");
            }
            unmount_below(&root.join("pod")).expect("unmounted");
            let mut left = mount_points().expect("a table");
            left.retain(|point| point.starts_with(&root));
            unmount_below(&root).expect("unmounted");
            assert_eq!(left, [root.join("other")], "{files} files");
        }
    }

    #[test]
    fn mount_points_are_unescaped() {
        for (field, expected) in [("/a/b", "/a/b"), ("/a\\040b", "/a b"), ("/a\\134x", "/a\\x"), ("/a\\9", "/a\\9")] {
            assert_eq!(unescape(field.as_bytes()), PathBuf::from(expected));
        }
    }
}
