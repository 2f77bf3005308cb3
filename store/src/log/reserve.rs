//! Spare segments: preallocated files that let the log go on after the disk has filled up.
//!
//! A spare becomes a segment by a rename, so no other process can take its blocks in between.
//!
//! Invariant: a file with a spare's name is fully allocated and holds only zeros.

use std::path::PathBuf;

use super::{LogDir, disk_error, segment::Segment};
use crate::{
    Error,
    disk::{File, Mode},
};

/// Where a spare is allocated before it gets its name.
const TEMP_NAME: &str = "spare.draft";

#[derive(Debug, Default)]
pub struct Reserve {
    present: Vec<PathBuf>,
    /// Spares that were used, or for which the disk had no space.
    missing: Vec<PathBuf>,
}

impl Reserve {
    /// Finds the spares on disk, out of the `count` that the log keeps.
    pub fn open(location: &LogDir, count: usize) -> Result<Reserve, Error> {
        let names = location.disk.list(&location.dir).map_err(disk_error("list", &location.dir))?;
        let mut reserve = Reserve::default();
        for name in (0..count).map(|number| format!("{number}.spare")) {
            let list = if names.contains(&name) { &mut reserve.present } else { &mut reserve.missing };
            list.push(location.dir.join(name));
        }
        Ok(reserve)
    }

    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    pub fn spares(&self) -> u64 {
        self.present.len() as u64
    }

    /// Allocates the missing spares, as far as the disk has space.
    pub fn refill(&mut self, location: &LogDir) -> Result<(), Error> {
        let (temp_path, spares_before) = (location.dir.join(TEMP_NAME), self.spares());
        while let Some(path) = self.missing.last() {
            let allocate = || {
                let mut file = location.disk.open(&temp_path, Mode::New)?;
                file.allocate(location.segment_bytes)?;
                file.sync()?;
                location.disk.rename(&temp_path, path)
            };
            match allocate().map_err(disk_error("allocate", path)) {
                Ok(()) => self.present.extend(self.missing.pop()),
                Err(error) if error.is_out_of_space() => {
                    // Remove the temporary file, which may hold the disk's last free blocks. Ignore errors, since it
                    // may never have been created.
                    let _ = location.disk.remove(&temp_path);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        if self.spares() > spares_before {
            location.disk.sync_dir(&location.dir).map_err(disk_error("sync", &location.dir))?;
        }
        Ok(())
    }

    /// Creates `segment` out of spares. Returns `None` if there are too few.
    pub fn take(&mut self, location: &LogDir, segment: &Segment) -> Result<Option<Box<dyn File>>, Error> {
        let LogDir { disk, dir, segment_bytes } = location;
        let needed = segment.length.div_ceil(*segment_bytes) as usize;
        let Some(remaining) = self.present.len().checked_sub(needed) else { return Ok(None) };
        let taken = self.present.split_off(remaining);
        self.missing.extend(taken.iter().cloned());
        let Some((first, others)) = taken.split_first() else { return Ok(None) };
        disk.rename(first, &segment.path).map_err(disk_error("rename", first))?;
        disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
        let mut file = disk.open(&segment.path, Mode::Existing).map_err(disk_error("open", &segment.path))?;
        if !others.is_empty() {
            // A batch larger than a segment gets the blocks of further spares.
            for spare in others {
                disk.remove(spare).map_err(disk_error("remove", spare))?;
            }
            disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
            file.allocate(segment.length).map_err(disk_error("allocate", &segment.path))?;
            file.sync().map_err(disk_error("sync", &segment.path))?;
        }
        Ok(Some(file))
    }
}
