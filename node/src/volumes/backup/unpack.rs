//! Writes a restored volume to a staging directory, and then moves it into place. Everything blocks.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

use files::{
    Entry, Kind,
    tree::Inode,
    tree_writer::{self, TreeWriter},
    walk::Walk,
};
use host::{mounts, paths::StorageDirs, project_quota};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use volume_protocol::Restore;

use super::{
    Error, replaced,
    staging::{self, Staging},
};
use crate::{eviction, volumes::local};

const BUFFER_BYTES: u64 = 64 << 10;
/// Blocks of zeros of this size become holes. It is the smallest hole on common file systems.
const BLOCK_BYTES: usize = 4096;

/// The file system creates it in the root of a disk.
const LOST_AND_FOUND: &str = "lost+found";

/// How the restored files get into their place.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// The target is a local volume.
    Local,
    /// The target may exist, if it is empty.
    Directory,
    /// The target cannot be replaced, so the files are staged in it, and moved up one by one.
    MountPoint,
}

/// Dropping it discards what was added.
pub struct Unpacker {
    target: PathBuf,
    overwrite: bool,
    placement: Placement,
    /// Has the name of `target`, from which its quota's project is derived.
    dir: PathBuf,
    tree: TreeWriter,
    staging: Staging,
}

impl Unpacker {
    pub fn new(storage: &StorageDirs, request: &Restore, eviction: &eviction::Config) -> Result<Unpacker, Error> {
        let target = local::directory(storage, &request.volume.handle)?;
        // An administrator may have moved the volume to another disk, and left a symlink.
        let target = target.canonicalize().unwrap_or(target);
        let overwrite = request.overwrite && target.exists();
        staging::remove_abandoned(storage);
        let unpacker = Unpacker::create(&target, overwrite, Placement::Local, &request.volume.handle, eviction)?;
        project_quota::set_limit(&unpacker.dir, request.quota_bytes).map_err(Error::io("restore", &target))?;
        Ok(unpacker)
    }

    /// Restores into a directory that is not a local volume. Fails if that has data, unless `overwrite` is set.
    pub fn at(target: &Path, overwrite: bool, eviction: &eviction::Config) -> Result<Unpacker, Error> {
        let target = target.canonicalize().unwrap_or_else(|_| target.to_owned());
        let refuse = |problem: &str| Error::io("restore", &target)(io::Error::other(problem));
        let is_mount_point = mounts::is_mounted(&target);
        let is_occupied = has_data(&target).map_err(Error::io("read", &target))?;
        if is_occupied && !overwrite {
            return Err(refuse("it has data"));
        }
        if is_occupied && is_mount_point {
            return Err(refuse("it is a mount point with data: move its files away, and run this again"));
        }
        let parent = target.parent().unwrap_or(&target);
        fs::create_dir_all(parent).map_err(Error::io("create", parent))?;
        // A directory with only `lost+found` cannot be replaced by a rename either.
        let is_fixed = is_mount_point || !is_occupied && target.join(LOST_AND_FOUND).exists();
        staging::remove_abandoned_in(if is_fixed { &target } else { parent });
        let placement = if is_fixed { Placement::MountPoint } else { Placement::Directory };
        Unpacker::create(&target, is_occupied, placement, "volume", eviction)
    }

    fn create(
        target: &Path,
        overwrite: bool,
        placement: Placement,
        name: &str,
        eviction: &eviction::Config,
    ) -> Result<Unpacker, Error> {
        let create = || {
            let staging = match placement {
                Placement::MountPoint => Staging::inside(target, eviction)?,
                Placement::Local | Placement::Directory => Staging::beside(target, eviction)?,
            };
            let dir = staging.dir.join(name);
            fs::create_dir(&dir)?;
            // The mode of a new volume, in case no entries follow.
            fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
            let tree = TreeWriter::new(&dir)?;
            io::Result::Ok(Unpacker { target: target.to_owned(), overwrite, placement, dir, tree, staging })
        };
        create().map_err(Error::io("restore", target))
    }

    /// Adds an entry. Entries come depth first.
    pub fn add(&mut self, entry: Entry, content: &mut dyn Read) -> Result<(), Error> {
        let staging = &self.staging;
        let create_file = |path: &Path| match &entry.kind {
            Kind::SparseFile { size, extents } => write_file(staging, path, *size, extents, content),
            _ => write_file(staging, path, entry.size(), std::slice::from_ref(&(0..entry.size())), content),
        };
        let added = staging.check_space().and_then(|()| self.tree.add(&entry, create_file));
        added.map_err(Error::io("restore", &entry.path))
    }

    /// Syncs the volume to disk, and moves it into place if `check` then succeeds. Returns the directory that has the
    /// overwritten data.
    pub fn commit(mut self, check: &dyn Fn() -> Result<(), Error>) -> Result<Option<PathBuf>, Error> {
        let synced = self.tree.finish().and_then(|()| Ok(rustix::fs::syncfs(File::open(&self.dir)?)?));
        synced.map_err(Error::io("write", &self.dir))?;
        check()?;
        let moved = match self.target.exists() {
            false if self.overwrite => {
                Err(io::Error::other("the volume was moved or deleted meanwhile: run this again"))
            }
            false => fs::rename(&self.dir, &self.target).map(|()| None),
            true if self.overwrite => replaced::exchange(&self.dir, &self.target).map(Some),
            true => match self.placement {
                Placement::Local => Err(io::ErrorKind::AlreadyExists.into()),
                // Fails unless the target is still empty.
                Placement::Directory => fs::rename(&self.dir, &self.target).map(|()| None),
                Placement::MountPoint => move_up(&self.dir, &self.target).map(|()| None),
            },
        };
        let parent = self.target.parent().unwrap_or(&self.target);
        let synced = moved.and_then(|replaced| File::open(parent)?.sync_all().map(|()| replaced));
        synced.map_err(Error::io("restore", &self.target))
    }

    /// Moves a new volume into place without waiting for the disk. For a copy that can be made again.
    pub fn commit_without_sync(mut self) -> Result<(), Error> {
        let moved = self.tree.finish().and_then(|()| fs::rename(&self.dir, &self.target));
        moved.map_err(Error::io("restore", &self.target))
    }
}

impl Drop for Unpacker {
    fn drop(&mut self) {
        // The directory, if it is left, holds an incomplete volume.
        if self.placement == Placement::Local {
            let _ = project_quota::release(&self.dir);
        }
    }
}

/// Whether a restore into a directory would replace anything.
pub fn has_data(dir: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != LOST_AND_FOUND && !staging::is_staging(&name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Gives `target` the entries and the attributes of `dir`, and replaces none of its own.
fn move_up(dir: &Path, target: &Path) -> io::Result<()> {
    if has_data(target)? {
        return Err(io::Error::other("it got data meanwhile"));
    }
    let root = Walk::new(Path::new("")).visit(&Inode::root(dir)?, Path::new(""))?.ok_or(io::ErrorKind::NotFound)?;
    for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
        let moved = renameat_with(CWD, entry.path(), CWD, target.join(entry.file_name()), RenameFlags::NOREPLACE);
        if entry.file_name() != LOST_AND_FOUND {
            moved?;
        }
    }
    tree_writer::set_attributes(target, &root.entry)?;
    File::open(target)?.sync_all()
}

fn write_file(
    staging: &Staging,
    path: &Path,
    size: u64,
    extents: &[Range<u64>],
    content: &mut dyn Read,
) -> io::Result<()> {
    let file = File::create_new(path)?;
    let mut buffer = vec![0_u8; size.min(BUFFER_BYTES) as usize];
    for extent in extents {
        for offset in extent.clone().step_by(BUFFER_BYTES as usize) {
            let data = &mut buffer[..(extent.end - offset).min(BUFFER_BYTES) as usize];
            content.read_exact(data)?;
            for run in nonzero_runs(data) {
                staging.check_space()?;
                file.write_all_at(&data[run.clone()], offset + run.start as u64)?;
            }
        }
    }
    file.set_len(size)
}

/// Returns the ranges between the blocks of zeros.
pub(crate) fn nonzero_runs(data: &[u8]) -> Vec<Range<usize>> {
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
