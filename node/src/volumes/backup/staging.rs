//! Temporary directories beside the volumes. On the same file system, reflinks and renames work.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{
    eviction::{self, Signal},
    paths::StorageDirs,
    util::fs_tree,
    volumes::local,
};

/// No volume handle begins with a dot.
pub const PREFIX: &str = ".staging-";
const BYTE_SIGNALS: [Signal; 2] = [Signal::NodeFsAvailable, Signal::ImageFsAvailable];
const INODE_SIGNALS: [Signal; 2] = [Signal::NodeFsInodesFree, Signal::ImageFsInodesFree];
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
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        let (time, serial) = (jiff::Timestamp::now().as_nanosecond(), SERIAL.fetch_add(1, Ordering::Relaxed));
        let dir = volume_dir.with_file_name(format!("{PREFIX}{time}-{serial}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let lock = File::open(&dir)?;
        lock.lock()?;
        let disk = rustix::fs::fstatvfs(&lock)?;
        let bytes = threshold(eviction, BYTE_SIGNALS, disk.f_blocks * disk.f_frsize);
        let inodes = threshold(eviction, INODE_SIGNALS, disk.f_files);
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

/// Returns how much data the file system of `dir` can take. One that reports no total has no limit.
pub fn available(dir: &File, eviction: &eviction::Config) -> io::Result<fs_tree::TreeUsage> {
    let disk = rustix::fs::fstatvfs(dir)?;
    let above_reserve = |signals, total: u64, free: u64| match total {
        0 => u64::MAX,
        _ => free.saturating_sub(Reserve::new(threshold(eviction, signals, total), free).for_data),
    };
    Ok(fs_tree::TreeUsage {
        bytes: above_reserve(BYTE_SIGNALS, disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize),
        inodes: above_reserve(INODE_SIGNALS, disk.f_files, disk.f_favail),
    })
}

/// Removes the directories that a killed process has left.
pub fn remove_abandoned(storage: &StorageDirs) {
    for entry in local::parent_dirs(storage).iter().flat_map(fs::read_dir).flatten().flatten() {
        let is_staging = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes());
        if is_staging && File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok()) {
            remove(&entry.path());
        }
    }
}

fn remove(dir: &Path) {
    if let Err(error) = fs_tree::remove(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove a staging directory");
    }
}

fn threshold(eviction: &eviction::Config, signals: [Signal; 2], capacity: u64) -> u64 {
    let hard = signals.iter().filter_map(|signal| eviction.hard.get(signal));
    let soft = signals.iter().filter_map(|signal| Some(&eviction.soft.get(signal)?.amount));
    // Without a threshold, one percent still keeps the pods' writes from failing.
    hard.chain(soft).map(|amount| amount.of(capacity)).max().unwrap_or(capacity / 100)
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
