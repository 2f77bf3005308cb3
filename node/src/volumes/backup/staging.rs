//! Temporary directories beside the volumes. On the same file system, reflinks and renames work.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use host::{paths::StorageDirs, util::fs_tree};

use crate::{
    eviction::{self, server_trash},
    volumes::{local, trash},
};

/// No volume handle begins with a dot.
pub const PREFIX: &str = ".staging-";
/// The distance that is kept from an eviction threshold, as a divisor of the threshold: pods write too.
const HEADROOM_DIVISOR: u64 = 5;

/// A private directory, which is removed on drop.
pub struct Staging {
    pub dir: PathBuf,
    /// Tells [`remove_abandoned`] that the directory is in use. Several nodes may share a storage path.
    lock: File,
    bytes: Reserve,
    inodes: Reserve,
}

/// How many bytes or inodes must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reserve {
    for_data: u64,
    /// Reflinks and the list of files take little, and a nearly full disk needs its backup too.
    for_metadata: u64,
}

impl Reserve {
    /// Metadata may always take half of the way to the threshold, or half of the rest if the disk is past it.
    fn new(threshold: u64, free: u64) -> Reserve {
        let for_data = threshold.saturating_add(threshold / HEADROOM_DIVISOR);
        let limit = if free > threshold { threshold } else { 0 };
        Reserve { for_data, for_metadata: for_data.min(free.midpoint(limit)) }
    }
}

impl Staging {
    pub fn beside(volume_dir: &Path, eviction: &eviction::Config) -> io::Result<Staging> {
        Staging::inside(volume_dir.parent().unwrap_or(volume_dir), eviction)
    }

    pub fn inside(parent: &Path, eviction: &eviction::Config) -> io::Result<Staging> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        let (time, serial) = (jiff::Timestamp::now().as_nanosecond(), SERIAL.fetch_add(1, Ordering::Relaxed));
        let dir = parent.join(format!("{PREFIX}{time}-{serial}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let lock = File::open(&dir)?;
        lock.lock()?;
        let disk = rustix::fs::fstatvfs(&lock)?;
        let bytes = eviction.byte_threshold(disk.f_blocks * disk.f_frsize);
        let inodes = eviction.inode_threshold(disk.f_files);
        Ok(Staging {
            dir,
            lock,
            bytes: Reserve::new(bytes, disk.f_bavail * disk.f_frsize),
            inodes: Reserve::new(inodes, disk.f_favail),
        })
    }

    /// Fails if the disk is nearly full. A backup must not get pods evicted, or make their writes fail.
    pub fn check_space(&self) -> io::Result<()> {
        self.check_free(self.bytes.for_data, self.inodes.for_data)
    }

    /// Like [`Staging::check_space`], before anything but the content of files is written.
    pub fn check_metadata_space(&self) -> io::Result<()> {
        self.check_free(self.bytes.for_metadata, self.inodes.for_metadata)
    }

    fn check_free(&self, bytes: u64, inodes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.lock)?;
        if disk.f_bavail * disk.f_frsize >= bytes && disk.f_favail >= inodes {
            return Ok(());
        }
        trash::make_room(&self.dir, fs_tree::TreeUsage { bytes, inodes });
        let disk = rustix::fs::fstatvfs(&self.lock)?;
        if server_trash::available_bytes(&self.dir, disk.f_bavail * disk.f_frsize) >= bytes && disk.f_favail >= inodes {
            return Ok(());
        }
        let message = format!(
            "not enough disk space in {} for a copy of the volume, since {} MiB and {inodes} inodes must stay free",
            self.dir.parent().unwrap_or(&self.dir).display(),
            bytes >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

/// Returns how much data the file system of `dir` can take, once the trash has made way. One that reports no total has
/// no limit.
pub fn available(dir: &File, eviction: &eviction::Config) -> io::Result<fs_tree::TreeUsage> {
    let disk = rustix::fs::fstatvfs(dir)?;
    let device = dir.metadata()?.dev();
    let in_trash = trash::reclaimable(device);
    let free_bytes = server_trash::available_bytes_on(device, disk.f_bavail * disk.f_frsize);
    let above_reserve = |threshold: u64, total: u64, free: u64| match total {
        0 => u64::MAX,
        _ => free.saturating_sub(Reserve::new(threshold, free).for_data),
    };
    let (bytes, inodes) = (disk.f_blocks * disk.f_frsize, disk.f_files);
    Ok(fs_tree::TreeUsage {
        bytes: above_reserve(eviction.byte_threshold(bytes), bytes, free_bytes + in_trash.bytes),
        inodes: above_reserve(eviction.inode_threshold(inodes), inodes, disk.f_favail.saturating_add(in_trash.inodes)),
    })
}

/// Removes the directories that a killed process has left.
pub fn remove_abandoned(storage: &StorageDirs) {
    // Beside local volumes, the prefix also marks the retired source of a move.
    let has_prefix = |name: &OsStr| name.as_encoded_bytes().starts_with(PREFIX.as_bytes());
    local::parent_dirs(storage).iter().for_each(|dir| remove_unlocked(dir, has_prefix));
}

pub(super) fn remove_abandoned_in(dir: &Path) {
    remove_unlocked(dir, is_staging);
}

fn remove_unlocked(dir: &Path, is_ours: impl Fn(&OsStr) -> bool) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if is_ours(&entry.file_name()) && File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok()) {
            remove(&entry.path());
        }
    }
}

/// Checks the whole name, since an external volume and its surroundings have files of users.
pub(super) fn is_staging(name: &OsStr) -> bool {
    let numbers = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'));
    numbers.is_some_and(|(time, serial)| time.parse::<i128>().is_ok() && serial.parse::<u64>().is_ok())
}

fn remove(dir: &Path) {
    if let Err(error) = fs_tree::remove(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove a staging directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_fits_on_a_nearly_full_disk_without_crossing_the_threshold() {
        for (free, for_metadata) in [(1000, 120), (110, 105), (80, 40)] {
            assert_eq!(Reserve::new(100, free), Reserve { for_data: 120, for_metadata }, "{free}");
        }
    }
}
