//! Creates entries beneath a private directory, whatever paths they name. Everything blocks.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
};

use host::id_map;
use nix::sys::stat::{Mode, SFlag, mknod};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, lsetxattr, utimensat};

use super::{Entry, Kind, tree::Inode, xattr_name};

pub struct TreeWriter {
    root: Inode,
    /// The ancestors of the latest entry. They get their attributes after their children, which would otherwise change
    /// their times and inherit their default ACLs.
    open_dirs: Vec<Entry>,
}

impl TreeWriter {
    pub fn new(dir: &Path) -> io::Result<TreeWriter> {
        Ok(TreeWriter { root: Inode::root(dir)?, open_dirs: Vec::new() })
    }

    /// Entries come depth first. `create_file` puts a regular file at a path, and must not follow a symlink there.
    pub fn add(&mut self, entry: &Entry, create_file: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        self.close_dirs(Some(Path::new(&entry.path)))?;
        self.create(entry, create_file)?;
        if entry.kind == Kind::Directory {
            self.open_dirs.push(entry.clone());
        }
        Ok(())
    }

    pub fn finish(&mut self) -> io::Result<()> {
        self.close_dirs(None)
    }

    /// Every call here fails if the name exists, so none writes through a symlink.
    fn create(&self, entry: &Entry, create_file: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let (_parent, path) = self.resolve(entry.path.as_ref())?;
        match &entry.kind {
            Kind::Directory if entry.path.is_empty() && self.open_dirs.is_empty() => return Ok(()),
            Kind::Directory => return fs::create_dir(path),
            Kind::HardLink(target) => {
                let (_target_parent, target) = self.resolve(target.as_ref())?;
                return fs::hard_link(target, path);
            }
            Kind::File(_) | Kind::SparseFile { .. } => create_file(&path)?,
            Kind::Unchanged { .. } => return Err(io::Error::other("its content is missing")),
            Kind::Symlink(target) => symlink(target, &path)?,
            Kind::Fifo => mknod(&path, SFlag::S_IFIFO, Mode::empty(), 0)?,
            Kind::CharDevice(device) => mknod(&path, SFlag::S_IFCHR, Mode::empty(), *device)?,
            Kind::BlockDevice(device) => mknod(&path, SFlag::S_IFBLK, Mode::empty(), *device)?,
        }
        set_attributes(&path, entry)
    }

    /// Returns an entry's directory, and a path to the entry that is valid while that is open.
    fn resolve(&self, path: &Path) -> io::Result<(Inode, PathBuf)> {
        let parent = self.root.open(path.parent().unwrap_or(path))?;
        if !parent.metadata()?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let path = parent.path().join(path.file_name().unwrap_or(".".as_ref()));
        Ok((parent, path))
    }

    /// Finishes the directories that do not contain `next`.
    fn close_dirs(&mut self, next: Option<&Path>) -> io::Result<()> {
        while let Some(dir) = self.open_dirs.pop_if(|dir| next.is_none_or(|next| !next.starts_with(&dir.path))) {
            let (_parent, path) = self.resolve(dir.path.as_ref())?;
            set_attributes(&path, &dir)?;
        }
        Ok(())
    }
}

/// The owner comes first, because changing it clears setuid bits and capabilities.
pub fn set_attributes(path: &Path, entry: &Entry) -> io::Result<()> {
    id_map::UIDS.check("owner", entry.uid).and(id_map::GIDS.check("group", entry.gid)).map_err(io::Error::other)?;
    lchown(path, Some(entry.uid), Some(entry.gid))?;
    for (name, value) in &entry.xattrs {
        lsetxattr(path, xattr_name::decode(name), value, XattrFlags::empty())
            .map_err(|error| io::Error::other(format!("extended attribute {name:?}: {error}")))?;
    }
    if !matches!(entry.kind, Kind::Symlink(_)) {
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    let time = Timespec { tv_sec: entry.mtime.0, tv_nsec: entry.mtime.1 };
    Ok(utimensat(CWD, path, &Timestamps { last_access: time, last_modification: time }, AtFlags::SYMLINK_NOFOLLOW)?)
}
