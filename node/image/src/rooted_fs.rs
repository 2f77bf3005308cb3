//! File access confined to a directory.
//!
//! The kernel resolves every path with the directory as its root (openat2, RESOLVE_IN_ROOT), so symlinks and `..`
//! cannot escape, even if the tree changes concurrently.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{self, Read},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    path::{Component, Path},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::stat::{Mode, mkdirat},
};

/// An open directory that is the root of everything done through it.
pub struct Root {
    fd: OwnedFd,
}

impl Root {
    pub fn open(path: &Path) -> io::Result<Root> {
        let fd = nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(Root { fd })
    }

    /// Opens an existing path. `flags` gets O_CLOEXEC.
    pub fn open_at(&self, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let how = OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        openat2(self.fd.as_fd(), path, how)
    }

    /// Opens a directory, creating missing components (0755, owned by root).
    pub fn make_dirs(&self, path: &Path) -> nix::Result<OwnedFd> {
        let dir_flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
        match self.open_at(path, dir_flags) {
            Err(Errno::ENOENT) => {}
            result => return result,
        }
        let parent = path.parent().ok_or(Errno::ENOENT)?;
        let name = path.file_name().ok_or(Errno::EINVAL)?;
        let parent = self.make_dirs(parent)?;
        match mkdirat(&parent, name, Mode::from_bits_truncate(0o755)) {
            // Either the directory was created meanwhile, or a dangling symlink has its name and the open fails.
            Err(Errno::EEXIST) => self.open_at(path, dir_flags),
            Err(e) => Err(e),
            Ok(()) => self.open_at(path, dir_flags),
        }
    }

    /// Creates a new file in an existing directory.
    pub fn make_file(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_CLOEXEC)
            .mode(Mode::from_bits_truncate(0o644))
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        openat2(self.fd.as_fd(), path, how)
    }

    /// Reads the first `limit` bytes of a regular file. Returns `None` if it is missing, unreadable or of another type.
    pub fn read(&self, path: &str, limit: u64) -> Option<Vec<u8>> {
        // Its type is checked first, because merely opening a device can have an effect.
        let found = fs::File::from(self.open_at(Path::new(path), OFlag::O_PATH).ok()?);
        if !found.metadata().ok()?.is_file() {
            return None;
        }
        // Non-blocking, so that a pod's lease on the file cannot hold up the reader.
        let mut options = fs::File::options();
        let file = options
            .read(true)
            .custom_flags(OFlag::O_NONBLOCK.bits())
            .open(format!("/proc/self/fd/{}", found.as_raw_fd()))
            .ok()?;
        let mut bytes = Vec::new();
        file.take(limit).read_to_end(&mut bytes).ok()?;
        Some(bytes)
    }
}

/// Splits a tar entry's path into (directory, name), relative and without `.`; `None` for the root. Rejects NUL,
/// and a `..` that leaves the root.
pub fn split(path: &Path) -> Result<Option<(std::path::PathBuf, OsString)>, &'static str> {
    let mut parts: Vec<&OsStr> = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(part) => parts.push(part),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir => drop(parts.pop().ok_or("its path leaves the root by \"..\"")?),
            Component::Prefix(_) => return Err("its path has a drive prefix"),
        }
    }
    if parts.iter().any(|p| p.as_encoded_bytes().contains(&0)) {
        return Err("its path contains NUL");
    }
    let Some(name) = parts.pop() else { return Ok(None) };
    Ok(Some((parts.iter().collect(), name.to_owned())))
}
