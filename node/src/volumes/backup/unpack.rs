//! Writes a restored volume to a staging directory, and then moves it into place. Everything blocks.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

use super::{
    Error,
    protocol::{Entry, Kind, Restore},
    replaced,
    staging::{self, Staging},
    tree_writer::TreeWriter,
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
        let create = || {
            let staging = Staging::beside(&target, eviction)?;
            let dir = staging.dir.join(&request.volume.handle);
            fs::create_dir(&dir)?;
            // The mode of a new volume, in case no entries follow.
            fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
            project_quota::set_limit(&dir, request.quota_bytes)?;
            let tree = TreeWriter::new(&dir)?;
            io::Result::Ok(Unpacker { target: target.clone(), overwrite, dir, tree, staging })
        };
        create().map_err(Error::io("restore", &target))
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
            true => Err(io::ErrorKind::AlreadyExists.into()),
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
        let _ = project_quota::release(&self.dir);
    }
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
