//! Removes, measures and chowns untrusted directory trees of any size, without recursion and with few descriptors.
//! Names are resolved only as single components under an open directory, and symlinks are never followed.

use std::{
    collections::HashSet,
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat, renameat},
    libc::dev_t,
    sys::stat::{Mode, fchmod, fstat},
    unistd::{Gid, UnlinkatFlags, fchown, fchownat, unlinkat},
};

/// Limits on measuring.
#[derive(Clone, Copy)]
struct WalkLimits {
    /// Files and directories to visit.
    entries: u64,
    /// Queued directories, whose names are held in memory.
    queued: usize,
}

/// More files and directories than any legitimate pod has.
const LIMITS: WalkLimits = WalkLimits { entries: 20_000_000, queued: 500_000 };

/// Lists a directory. A missing or unreadable one has no entries.
pub fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes a file or a tree. A missing path is not an error.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
        Ok(meta) if !meta.is_dir() => return ignore_not_found(fs::remove_file(path)),
        Ok(_) => {}
    }
    clear(path)?;
    ignore_not_found(fs::remove_dir(path))
}

/// Accepts that a pod's files stay on a disk that has turned read-only, so that the pod can still leave the node. Its
/// checkpoint stays too, and a restarted agent removes them all.
pub fn skip_read_only(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(()),
        result => result,
    }
}

/// Removes a directory's contents.
///
/// Grandchildren are moved up one level before their parent is removed, so the traversal is at most two deep.
pub fn clear(path: &Path) -> io::Result<()> {
    let top = open_dir(nix::fcntl::AT_FDCWD, path.as_os_str())?;
    let mut moved = 0;
    loop {
        let before = moved;
        let mut pass = Pass::default();
        for entry in list(&top)? {
            let entry = entry?;
            let name = entry.file_name();
            if !entry.file_type()?.is_dir() || pass.remove_dir_if_empty(&top, &name)? {
                pass.unlink(&top, &name)?;
                continue;
            }
            let child_dir = open_dir(&top, &name)?;
            for entry in list(&child_dir)? {
                let entry = entry?;
                let child_name = entry.file_name();
                if !entry.file_type()?.is_dir() {
                    pass.unlink(&child_dir, &child_name)?;
                } else if !pass.remove_dir_if_empty(&child_dir, &child_name)? {
                    move_up(&child_dir, &child_name, &top, &mut moved)?;
                }
            }
            pass.remove_dir_if_empty(&top, &name)?;
        }
        if pass.seen == 0 {
            return Ok(());
        }
        if pass.removed == 0 && moved == before {
            return Err(io::Error::other("the directory's contents could not be removed"));
        }
    }
}

/// Counters for one pass over the top directory.
#[derive(Default)]
struct Pass {
    seen: u64,
    removed: u64,
}

impl Pass {
    fn unlink(&mut self, dir: &OwnedFd, name: &OsStr) -> nix::Result<()> {
        self.seen += 1;
        match unlinkat(dir, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => self.removed += 1,
            Err(e) => return Err(e),
        }
        Ok(())
    }

    /// Removes an empty directory. Returns `false` if it is not empty.
    fn remove_dir_if_empty(&mut self, dir: &OwnedFd, name: &OsStr) -> nix::Result<bool> {
        self.seen += 1;
        match unlinkat(dir, name, UnlinkatFlags::RemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {
                self.removed += 1;
                Ok(true)
            }
            Err(Errno::ENOTEMPTY | Errno::EEXIST) => Ok(false),
            Err(e) => Err(e),
        }
    }
}

/// Moves a directory up under an unused name. It may replace an empty directory, which is harmless.
fn move_up(from: &OwnedFd, name: &OsStr, to: &OwnedFd, serial: &mut u64) -> nix::Result<()> {
    loop {
        *serial += 1;
        match renameat(from, name, to, OsString::from(format!(".{serial}")).as_os_str()) {
            Err(Errno::EEXIST | Errno::ENOTEMPTY | Errno::ENOTDIR) => continue,
            Err(Errno::ENOENT) => return Ok(()),
            result => return result,
        }
    }
}

fn open_dir(parent: impl AsFd, name: &OsStr) -> nix::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    openat(parent, name, flags, Mode::empty())
}

/// The entries of an open directory, from its beginning.
fn list(dir: &OwnedFd) -> io::Result<fs::ReadDir> {
    fs::read_dir(PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())))
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Returns a tree's disk usage in bytes, on one filesystem and counting hard links once; `None` if it exceeds the
/// limits. Concurrent moves may cause undercounting.
pub fn usage(path: &Path) -> io::Result<Option<u64>> {
    Ok(measure(path)?.map(|usage| usage.bytes))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeUsage {
    pub bytes: u64,
    pub inodes: u64,
}

/// Like [`usage`], and also counts inodes.
pub fn measure(path: &Path) -> io::Result<Option<TreeUsage>> {
    usage_within_limits(path, LIMITS)
}

fn usage_within_limits(path: &Path, remaining: WalkLimits) -> io::Result<Option<TreeUsage>> {
    let meta = fs::symlink_metadata(path)?;
    let usage = TreeUsage { bytes: meta.blocks() * 512, inodes: 1 };
    let mut counter = UsageCounter { device: meta.dev(), usage, remaining, linked: HashSet::new() };
    let is_complete = !meta.is_dir() || walk(path, &mut counter)?;
    Ok(is_complete.then_some(counter.usage))
}

/// A directory visitor.
trait DirVisitor {
    /// Returns the subdirectories to visit, or `None` to abort.
    fn visit(&mut self, dir: &OwnedFd) -> io::Result<Option<Vec<OsString>>>;

    /// Called when a queued directory is dequeued.
    fn on_dequeue(&mut self) {}
}

/// Walks a tree. Returns `false` if the visitor aborted.
fn walk(path: &Path, visitor: &mut impl DirVisitor) -> io::Result<bool> {
    // The identity and unvisited children of each ancestor.
    let mut ancestors: Vec<((dev_t, u64), Vec<OsString>)> = Vec::new();
    let mut current = open_dir(nix::fcntl::AT_FDCWD, path.as_os_str())?;
    let Some(mut pending) = visitor.visit(&current)? else { return Ok(false) };
    loop {
        if let Some(name) = pending.pop() {
            visitor.on_dequeue();
            // Removed or replaced since it was listed.
            let Ok(child_dir) = open_dir(&current, &name) else { continue };
            let current_id = identity(&current)?;
            let Some(children) = visitor.visit(&child_dir)? else { return Ok(false) };
            if !children.is_empty() {
                ancestors.push((current_id, std::mem::replace(&mut pending, children)));
                current = child_dir;
            }
            continue;
        }
        let Some((id, rest)) = ancestors.pop() else { return Ok(true) };
        let parent = open_dir(&current, OsStr::new(".."))?;
        // The directory was moved during the walk, so `..` may lead out of the tree. Stop here.
        if identity(&parent)? != id {
            return Ok(true);
        }
        current = parent;
        pending = rest;
    }
}

/// Applies `fsGroup`: gives the group read and write access to the tree, with setgid on directories. The root is
/// changed last, so that [`has_group_ownership`] on the root shows that the walk has finished.
pub fn set_group_ownership(path: &Path, group: u32) -> io::Result<()> {
    let mut visitor = GroupOwnership { group: Gid::from_raw(group), root: None };
    walk(path, &mut visitor)?;
    match &visitor.root {
        Some(root) => Ok(visitor.apply(root, DIRECTORY_MODE_BITS)?),
        None => Ok(()),
    }
}

/// The mode bits added to files and directories.
const FILE_MODE_BITS: Mode = Mode::from_bits_truncate(0o660);
const DIRECTORY_MODE_BITS: Mode = Mode::from_bits_truncate(0o2770);

/// Whether a directory already has the group's ownership and mode.
pub fn has_group_ownership(path: &Path, group: u32) -> io::Result<bool> {
    let meta = fs::symlink_metadata(path)?;
    Ok(meta.gid() == group && Mode::from_bits_truncate(meta.mode()).contains(DIRECTORY_MODE_BITS))
}

struct GroupOwnership {
    group: Gid,
    /// The first directory visited, kept open so that it can be changed last.
    root: Option<OwnedFd>,
}

impl GroupOwnership {
    fn apply(&self, file: &OwnedFd, extra_mode: Mode) -> nix::Result<()> {
        let mode = Mode::from_bits_truncate(fstat(file)?.st_mode);
        // Without the group, the extra mode would open the file to another one.
        skip_unchangeable(fchown(file, None, Some(self.group)).and_then(|()| fchmod(file, mode | extra_mode)))
    }
}

/// As in the kubelet, a volume is usable even if its owners cannot be changed: it may be read-only, FAT, or an NFS
/// export with `root_squash`.
fn skip_unchangeable(result: nix::Result<()>) -> nix::Result<()> {
    match result {
        Err(Errno::EPERM | Errno::EROFS | Errno::EOPNOTSUPP) => Ok(()),
        result => result,
    }
}

impl DirVisitor for GroupOwnership {
    fn visit(&mut self, dir: &OwnedFd) -> io::Result<Option<Vec<OsString>>> {
        match self.root {
            None => self.root = Some(dir.try_clone()?),
            Some(_) => self.apply(dir, DIRECTORY_MODE_BITS)?,
        }
        let mut dirs = Vec::new();
        for entry in list(dir)? {
            let entry = entry?;
            let (name, kind) = (entry.file_name(), entry.file_type()?);
            if kind.is_dir() {
                dirs.push(name);
            } else if kind.is_file() {
                let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
                match openat(dir, name.as_os_str(), flags, Mode::empty()) {
                    Ok(file) => self.apply(&file, FILE_MODE_BITS)?,
                    Err(Errno::ENOENT | Errno::ELOOP) => {}
                    Err(error) => return Err(error.into()),
                }
            } else {
                let changed = fchownat(dir, name.as_os_str(), None, Some(self.group), AtFlags::AT_SYMLINK_NOFOLLOW);
                ignore_not_found(skip_unchangeable(changed).map_err(io::Error::from))?;
            }
        }
        Ok(Some(dirs))
    }
}

struct UsageCounter {
    device: dev_t,
    usage: TreeUsage,
    remaining: WalkLimits,
    /// Inodes of hard-linked files already counted.
    linked: HashSet<u64>,
}

impl DirVisitor for UsageCounter {
    fn on_dequeue(&mut self) {
        self.remaining.queued += 1;
    }

    /// Counts a directory's entries, aborting at the limits.
    fn visit(&mut self, dir: &OwnedFd) -> io::Result<Option<Vec<OsString>>> {
        let mut dirs = Vec::new();
        if identity(dir)?.0 != self.device {
            return Ok(Some(dirs));
        }
        for entry in list(dir)? {
            let Some(entries) = self.remaining.entries.checked_sub(1) else { return Ok(None) };
            self.remaining.entries = entries;
            let Ok((entry, meta)) = entry.and_then(|e| e.metadata().map(|m| (e, m))) else { continue };
            if meta.dev() != self.device || (meta.nlink() > 1 && !meta.is_dir() && !self.linked.insert(meta.ino())) {
                continue;
            }
            self.usage.bytes += meta.blocks() * 512;
            self.usage.inodes += 1;
            if meta.is_dir() {
                let Some(queued) = self.remaining.queued.checked_sub(1) else { return Ok(None) };
                self.remaining.queued = queued;
                dirs.push(entry.file_name());
            }
        }
        Ok(Some(dirs))
    }
}

/// Returns the device and inode numbers.
fn identity(dir: &OwnedFd) -> nix::Result<(dev_t, u64)> {
    let meta = fstat(dir)?;
    Ok((meta.st_dev, meta.st_ino))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use nix::sys::stat::mkdirat;

    use super::*;

    /// Deep enough to overflow the stack if traversed recursively, and to exceed the open file limit.
    const DEPTH: usize = 30_000;

    const FILE_BYTES: usize = 64 << 10;

    fn create_deep_tree(dir: &Path) {
        let mut parent = open_dir(nix::fcntl::AT_FDCWD, dir.as_os_str()).expect("opened");
        for _ in 0..DEPTH {
            mkdirat(&parent, "d", Mode::from_bits_truncate(0o755)).expect("made");
            parent = open_dir(&parent, OsStr::new("d")).expect("opened");
        }
        let file =
            openat(&parent, "file", OFlag::O_CREAT | OFlag::O_WRONLY, Mode::from_bits_truncate(0o600)).expect("made");
        nix::unistd::write(file, &[1u8; FILE_BYTES]).expect("written");
    }

    #[test]
    fn measures_and_removes_deeply_nested_tree() {
        // Use tmpfs: a disk may take milliseconds to remove each directory.
        let tmp = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let tree = tmp.path().join("tree");
        fs::create_dir(&tree).expect("made");
        let flat = usage(&tree).expect("measured").expect("counted");
        create_deep_tree(&tree);
        // On a small stack, so that a recursion would show.
        let work = move || {
            let bytes = usage(&tree).expect("measured").expect("counted");
            remove(&tree).expect("removed");
            remove(&tree).expect("removed again");
            (bytes, tree.exists())
        };
        let thread = std::thread::Builder::new().stack_size(256 << 10).spawn(work).expect("a thread");
        let (bytes, exists) = thread.join().expect("no overflow");
        assert!(bytes >= flat + FILE_BYTES as u64 && !exists, "{bytes}");
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (outside, tree) = (tmp.path().join("outside"), tmp.path().join("tree"));
        fs::create_dir_all(outside.join("kept")).expect("made");
        fs::create_dir_all(tree.join("a/b/c")).expect("made");
        // `.1` and `.2` collide with the names that `move_up` tries first.
        fs::create_dir_all(tree.join(".1/x")).expect("made");
        fs::write(tree.join(".2"), "in the way").expect("written");
        symlink(&outside, tree.join("link")).expect("linked");
        symlink(&outside, tree.join("a/b/link")).expect("linked");
        remove(&tree).expect("removed");
        assert!(outside.join("kept").exists() && !tree.exists());
        let link = tmp.path().join("link");
        symlink(&outside, &link).expect("linked");
        remove(&link).expect("removed");
        assert!(outside.join("kept").exists() && fs::symlink_metadata(&link).is_err());
    }

    #[test]
    fn group_ownership_does_not_follow_symlinks() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (outside, tree) = (tmp.path().join("outside"), tmp.path().join("tree"));
        fs::create_dir_all(tree.join("a/b")).expect("made");
        for file in [&outside, &tree.join("a/file")] {
            fs::write(file, "x").expect("written");
            fs::set_permissions(file, fs::Permissions::from_mode(0o600)).expect("set");
        }
        symlink(&outside, tree.join("a/link")).expect("linked");
        assert!(!has_group_ownership(&tree, 4321).expect("stat"));
        set_group_ownership(&tree, 4321).expect("ownership set");
        assert!(has_group_ownership(&tree, 4321).expect("stat"));
        let gid_and_mode =
            |path: &Path| fs::symlink_metadata(path).map(|meta| (meta.gid(), meta.mode() & 0o7777)).expect("stat");
        assert_eq!(gid_and_mode(&tree.join("a/file")), (4321, 0o660));
        assert_eq!((gid_and_mode(&tree.join("a/b")).0, gid_and_mode(&tree.join("a/link")).0), (4321, 4321));
        assert_eq!(gid_and_mode(&outside), (0, 0o600));
    }

    #[test]
    fn every_file_counts_once() {
        let tmp = tempfile::tempdir().expect("a directory");
        let empty = usage(tmp.path()).expect("measured").expect("counted");
        fs::create_dir(tmp.path().join("dir")).expect("made");
        fs::write(tmp.path().join("dir/file"), vec![1u8; 1 << 20]).expect("written");
        fs::hard_link(tmp.path().join("dir/file"), tmp.path().join("again")).expect("linked");
        symlink("/", tmp.path().join("link")).expect("linked");
        let full = usage(tmp.path()).expect("measured").expect("counted") - empty;
        assert!((1 << 20..(1 << 20) + (64 << 10)).contains(&full), "{full}");
    }

    #[test]
    fn usage_is_none_beyond_limits() {
        let tmp = tempfile::tempdir().expect("a directory");
        for dir in ["a/b", "a/c", "d/e"] {
            fs::create_dir_all(tmp.path().join(dir)).expect("made");
        }
        fs::write(tmp.path().join("a/file"), "").expect("written");
        // (entry limit, queue limit, whether they suffice for six entries and up to three queued directories)
        for (entries, queued, enough) in [(6, 3, true), (5, 3, false), (6, 1, false)] {
            let bytes = usage_within_limits(tmp.path(), WalkLimits { entries, queued }).expect("measured");
            assert_eq!(bytes.is_some(), enough, "{entries} {queued}");
        }
    }
}
