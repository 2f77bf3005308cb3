//! Writes a restored volume to a staging directory, and then moves it into place. Everything blocks.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
};

use nix::sys::stat::{Mode, SFlag, mknod};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, lsetxattr, utimensat};

use super::{
    Error,
    protocol::{Entry, Kind, Restore},
    replaced,
    staging::{self, Staging},
    tree::Inode,
    xattr_name,
};
use crate::{eviction, host::project_quota, paths::StorageDirs, volumes::local};

const BUFFER_BYTES: u64 = 64 << 10;
/// Blocks of zeros of this size become holes. It is the smallest hole on common file systems.
const BLOCK_BYTES: usize = 4096;

/// Dropping it discards what was added.
pub struct Unpacker {
    target: PathBuf,
    overwrite: bool,
    /// Has the name of `target`, from which its quota's project is derived.
    dir: PathBuf,
    root: Inode,
    /// The ancestors of the latest entry. They get their attributes after their children, which would otherwise change
    /// their times and inherit their default ACLs.
    open_dirs: Vec<Entry>,
    staging: Staging,
}

impl Unpacker {
    pub fn new(storage: &StorageDirs, request: &Restore, eviction: &eviction::Config) -> Result<Unpacker, Error> {
        let target = local::directory(storage, &request.volume.handle)?;
        // An administrator may have moved the volume to another disk, and left a symlink.
        let target = target.canonicalize().unwrap_or(target);
        staging::remove_abandoned(storage);
        let create = || {
            let staging = Staging::beside(&target, eviction)?;
            let dir = staging.dir.join(&request.volume.handle);
            fs::create_dir(&dir)?;
            // The mode of a new volume, in case no entries follow.
            fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
            project_quota::set_limit(&dir, request.quota_bytes)?;
            let (root, overwrite) = (Inode::root(&dir)?, request.overwrite);
            io::Result::Ok(Unpacker { target: target.clone(), overwrite, dir, root, open_dirs: Vec::new(), staging })
        };
        create().map_err(Error::io("restore", &target))
    }

    /// Adds an entry. Entries come depth first.
    pub fn add(&mut self, entry: Entry, content: &mut dyn Read) -> Result<(), Error> {
        let path = PathBuf::from(&entry.path);
        let created = self.close_dirs(Some(&path)).and_then(|()| self.create(&entry, content));
        created.map_err(Error::io("restore", path))?;
        if entry.kind == Kind::Directory {
            self.open_dirs.push(entry);
        }
        Ok(())
    }

    /// Syncs the volume to disk, and moves it into place if `check` then succeeds. Returns the directory that has the
    /// overwritten data.
    pub fn commit(mut self, check: &dyn Fn() -> Result<(), Error>) -> Result<Option<PathBuf>, Error> {
        let synced = self.close_dirs(None).and_then(|()| Ok(rustix::fs::syncfs(File::open(&self.dir)?)?));
        synced.map_err(Error::io("write", &self.dir))?;
        check()?;
        let moved = match self.target.exists() {
            false => fs::rename(&self.dir, &self.target).map(|()| None),
            true if self.overwrite => replaced::exchange(&self.dir, &self.target).map(Some),
            true => Err(io::ErrorKind::AlreadyExists.into()),
        };
        let parent = self.target.parent().unwrap_or(&self.target);
        let synced = moved.and_then(|replaced| File::open(parent)?.sync_all().map(|()| replaced));
        synced.map_err(Error::io("restore", &self.target))
    }

    /// Every call here fails if the name exists, so none writes through a symlink.
    fn create(&self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        self.staging.check_space()?;
        let (_parent, path) = self.resolve(entry.path.as_ref())?;
        match &entry.kind {
            Kind::Directory if entry.path.is_empty() => return Ok(()),
            Kind::Directory => return fs::create_dir(path),
            Kind::HardLink(target) => {
                let (_target_parent, target) = self.resolve(target.as_ref())?;
                return fs::hard_link(target, path);
            }
            Kind::File(size) => self.write_file(&path, *size, std::slice::from_ref(&(0..*size)), content)?,
            Kind::SparseFile { size, extents } => self.write_file(&path, *size, extents, content)?,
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

    fn write_file(&self, path: &Path, size: u64, extents: &[Range<u64>], content: &mut dyn Read) -> io::Result<()> {
        let file = File::create_new(path)?;
        let mut buffer = vec![0_u8; size.min(BUFFER_BYTES) as usize];
        for extent in extents {
            for offset in extent.clone().step_by(BUFFER_BYTES as usize) {
                let data = &mut buffer[..(extent.end - offset).min(BUFFER_BYTES) as usize];
                content.read_exact(data)?;
                for run in nonzero_runs(data) {
                    self.staging.check_space()?;
                    file.write_all_at(&data[run.clone()], offset + run.start as u64)?;
                }
            }
        }
        file.set_len(size)
    }
}

impl Drop for Unpacker {
    fn drop(&mut self) {
        // The directory, if it is left, holds an incomplete volume.
        let _ = project_quota::release(&self.dir);
    }
}

/// Returns the ranges between the blocks of zeros.
fn nonzero_runs(data: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, block) in data.chunks(BLOCK_BYTES).enumerate() {
        if [0; BLOCK_BYTES].starts_with(block) {
            continue;
        }
        let start = index * BLOCK_BYTES;
        match runs.last_mut() {
            Some(last) if last.end == start => last.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs
}

/// The owner comes first, because changing it clears setuid bits and capabilities.
fn set_attributes(path: &Path, entry: &Entry) -> io::Result<()> {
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
