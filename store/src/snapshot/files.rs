//! The snapshot directory. The log is compacted up to a snapshot file, so the file is written atomically: to a
//! temporary name, synced, then renamed.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{Error, disk::Disk, log::disk_error, map::Map, mvcc::StateImage};

/// A snapshot on disk.
#[derive(Debug)]
pub struct SnapshotFile {
    /// The log index of its state.
    pub index: u64,
    path: PathBuf,
}

impl SnapshotFile {
    pub fn read(&self, disk: &dyn Disk) -> Result<StateImage, Error> {
        read(disk, &self.path, &Map::default())
    }
}

/// A temporary file with a snapshot. Dropping it removes the file.
#[derive(Debug)]
pub struct Draft {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) index: u64,
}

impl Draft {
    /// Makes the file, which is synced, the directory's snapshot.
    pub fn commit(self) -> Result<(), Error> {
        let dir = self.path.parent().unwrap_or(&self.path);
        self.disk.rename(&self.path, &path(dir, self.index)).map_err(disk_error("rename", &self.path))?;
        self.disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
        remove_older(&*self.disk, dir, self.index)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After a commit there is no such file. One that cannot be removed goes at the next start.
        let _ = self.disk.remove(&self.path);
    }
}

/// Writes a snapshot file, removes older ones, and returns its size.
pub fn save(disk: &dyn Disk, dir: &Path, image: StateImage) -> Result<u64, Error> {
    disk.create_dir_all(dir).map_err(disk_error("create", dir))?;
    let index = image.base.position.index;
    let mut image = Some(image);
    let mut offset = 0;
    disk.write_atomically(&path(dir, index), &mut |file| {
        super::write_chunks(image.take().expect("the file is written once"), |chunk| {
            file.write_at(offset, chunk)?;
            offset += chunk.len() as u64;
            Ok(())
        })
    })?;
    remove_older(disk, dir, index)?;
    Ok(offset)
}

/// Finds the newest snapshot, if any, and removes temporary files left by a crash. Call it only at startup, when no
/// snapshot is being written.
pub fn newest(disk: &dyn Disk, dir: &Path) -> Result<Option<SnapshotFile>, Error> {
    for draft in list(disk, dir, ".draft")? {
        remove(disk, &draft.path)?;
    }
    Ok(list(disk, dir, ".snapshot")?.pop())
}

pub(super) fn read(disk: &dyn Disk, path: &Path, known: &Map) -> Result<StateImage, Error> {
    let input = disk.reader(path).map_err(disk_error("read", path))?;
    super::read(input, known).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => Error::Corrupt { path: path.to_owned(), offset: 0, reason: error.to_string() },
        _ => disk_error("read", path)(error),
    })
}

fn path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}.snapshot"))
}

fn remove_older(disk: &dyn Disk, dir: &Path, index: u64) -> Result<(), Error> {
    let files = list(disk, dir, ".snapshot")?;
    files.iter().filter(|file| file.index < index).try_for_each(|file| remove(disk, &file.path))
}

/// The log writer and the checkpointer may remove the same file.
fn remove(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    match disk.remove(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(disk_error("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Lists the files with a suffix, oldest first.
fn list(disk: &dyn Disk, dir: &Path, suffix: &str) -> Result<Vec<SnapshotFile>, Error> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(disk_error("list", dir)(error)),
    };
    let parse = |name: &String| {
        let index = u64::from_str_radix(name.strip_suffix(suffix)?, 16).ok()?;
        Some(SnapshotFile { index, path: dir.join(name) })
    };
    let mut found: Vec<_> = names.iter().filter_map(parse).collect();
    found.sort_by_key(|file| file.index);
    Ok(found)
}
