//! Disk and memory limits for unpacking images, against decompression bombs and full disks.

use std::{
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use host::util::{blocking::in_place, fs_tree::TreeUsage};

/// An image may unpack to this many times its compressed size, or to [`MIN_BUDGET_BYTES`] if that is more. Real images
/// reach 3 or 4, plain text 10.
const MAX_RATIO: u64 = 100;
const MIN_BUDGET_BYTES: u64 = 2 << 30;
/// Files per image; the largest real images have a quarter of this.
const MAX_ENTRIES: u64 = 1_000_000;
/// Bounds the paths of an image's directories, which are held in memory. It is room for 400,000 usual ones.
pub(super) const MAX_PATH_BYTES: u64 = 64 << 20;
/// What a collection needs for a path, beyond its text.
const PATH_OVERHEAD_BYTES: u64 = 64;
/// Space that images never fill, so the node can still persist its state. Small disks reserve a fraction instead.
const RESERVED_BYTES: u64 = 1 << 30;
const RESERVE_DIVISOR: u64 = 20;
/// Inodes reserved likewise.
const RESERVED_INODES: u64 = 10_000;
/// Free space is rechecked after this many bytes or files.
const CHECK_INTERVAL_BYTES: u64 = 16 << 20;
const CHECK_INTERVAL_ENTRIES: u64 = 4096;

static RECLAIMER: OnceLock<Reclaimer> = OnceLock::new();

/// How the agent gives space that deleted data holds to images. Without one, only free space counts.
pub struct Reclaimer {
    /// Tries to leave so much free on the file system of a directory.
    pub make_room: fn(&Path, TreeUsage),
    /// Returns the bytes that count as available on the file system of a directory, given those that are free.
    pub available_bytes: fn(&Path, u64) -> u64,
}

impl Reclaimer {
    /// Applies to every store of this process. Only the first call has an effect.
    pub fn register(self) {
        RECLAIMER.get_or_init(|| self);
    }
}

/// The remaining allowance of one image, shared by its layers.
#[derive(Debug)]
pub(super) struct Budget {
    bytes: AtomicU64,
    entries: AtomicU64,
    path_bytes: AtomicU64,
    disk_guard: DiskGuard,
}

impl Budget {
    /// Creates the budget for an image of `compressed` bytes unpacked on `disk`.
    pub fn of_image(compressed: u64, disk: &Path) -> Budget {
        in_place(|| {
            let bytes = MIN_BUDGET_BYTES.max(compressed.saturating_mul(MAX_RATIO));
            let total = nix::sys::statvfs::statvfs(disk).map_or(0, |fs| fs.blocks() * fs.fragment_size());
            let disk_guard = DiskGuard {
                disk: disk.to_owned(),
                reserved_bytes: RESERVED_BYTES.min(total / RESERVE_DIVISOR),
                bytes: 0,
                entries: 0,
            };
            Budget {
                bytes: AtomicU64::new(bytes),
                entries: AtomicU64::new(MAX_ENTRIES),
                path_bytes: AtomicU64::new(MAX_PATH_BYTES),
                disk_guard,
            }
        })
    }

    /// Creates a budget with an explicit size and disk reserve.
    #[cfg(test)]
    pub fn of(bytes: u64, reserved_bytes: u64, disk: &Path) -> Budget {
        let disk_guard = DiskGuard { disk: disk.to_owned(), reserved_bytes, bytes: 0, entries: 0 };
        Budget {
            bytes: AtomicU64::new(bytes),
            entries: AtomicU64::new(MAX_ENTRIES),
            path_bytes: AtomicU64::new(MAX_PATH_BYTES),
            disk_guard,
        }
    }

    pub fn disk_guard(&self) -> DiskGuard {
        self.disk_guard.clone()
    }

    /// Charges unpacked bytes.
    pub fn charge(&self, bytes: u64) -> Result<(), String> {
        let remaining =
            self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(bytes));
        remaining.map(drop).map_err(|_| "the image unpacks to far more than its size allows".to_owned())
    }

    /// Charges one file, directory or link.
    pub fn charge_entry(&self) -> Result<(), String> {
        let remaining =
            self.entries.try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(1));
        remaining.map(drop).map_err(|_| format!("the image has more than {MAX_ENTRIES} files"))
    }

    /// Charges the [`path_cost`] of directories.
    pub fn charge_paths(&self, bytes: u64) -> Result<(), String> {
        let remaining =
            self.path_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(bytes));
        remaining.map(drop).map_err(|_| too_many_directories())
    }
}

/// Returns the memory that it takes to keep a path.
pub(super) fn path_cost(path: &Path) -> u64 {
    path.as_os_str().len() as u64 + PATH_OVERHEAD_BYTES
}

pub(super) fn too_many_directories() -> String {
    format!("the paths of the image's directories are longer than {} MiB in total", MAX_PATH_BYTES >> 20)
}

/// Uses up a budget when dropped. That stops the threads that unpack for a cancelled pull.
pub(super) struct CancelOnDrop<'a>(pub &'a Budget);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.0.bytes.store(0, Ordering::Relaxed);
    }
}

/// Periodically checks free space while writing.
#[derive(Clone, Debug)]
pub(super) struct DiskGuard {
    disk: PathBuf,
    /// Free space that must remain.
    reserved_bytes: u64,
    /// Bytes and entries written since the last check.
    bytes: u64,
    entries: u64,
}

impl DiskGuard {
    /// Accounts for bytes about to be written.
    pub fn charge(&mut self, bytes: u64) -> Result<(), String> {
        self.bytes += bytes;
        if self.bytes < CHECK_INTERVAL_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        self.check(0)
    }

    pub fn charge_entry(&mut self) -> Result<(), String> {
        self.entries += 1;
        if self.entries < CHECK_INTERVAL_ENTRIES {
            return Ok(());
        }
        self.entries = 0;
        self.check(0)
    }

    /// Checks that `extra_bytes` fit.
    pub fn check(&self, extra_bytes: u64) -> Result<(), String> {
        let bytes = self.reserved_bytes.saturating_add(extra_bytes);
        let reclaimer = RECLAIMER.get();
        if let Some(reclaimer) = reclaimer {
            (reclaimer.make_room)(&self.disk, TreeUsage { bytes, inodes: RESERVED_INODES });
        }
        // If statvfs fails, the write will report the error.
        let Ok(fs) = nix::sys::statvfs::statvfs(&self.disk) else { return Ok(()) };
        let free = fs.blocks_available() * fs.fragment_size();
        let disk = FreeSpace {
            bytes: reclaimer.map_or(free, |reclaimer| (reclaimer.available_bytes)(&self.disk, free)),
            inodes: (fs.files() > 0).then(|| fs.files_available()),
        };
        disk.fits(self.reserved_bytes, extra_bytes)
            .map_err(|reason| format!("stopped before the disk of {} is full: {reason}", self.disk.display()))
    }
}

#[derive(Clone, Copy, Debug)]
struct FreeSpace {
    bytes: u64,
    /// Free inodes, if the filesystem counts them.
    inodes: Option<u64>,
}

impl FreeSpace {
    fn fits(self, reserved_bytes: u64, extra_bytes: u64) -> Result<(), String> {
        const MIB: u64 = 1 << 20;
        let needed = reserved_bytes.saturating_add(extra_bytes);
        if self.bytes < needed {
            let (free, needed) = (self.bytes / MIB, needed / MIB);
            return Err(format!(
                "{free} MiB are free, and {needed} MiB are needed. `minik8s image gc` may free some space"
            ));
        }
        match self.inodes {
            Some(inodes) if inodes < RESERVED_INODES => Err(format!("only {inodes} inodes are free")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_disk_reserve_free() {
        const GIB: u64 = 1 << 30;
        let big = FreeSpace { bytes: 2 * GIB, inodes: None };
        let counted = FreeSpace { inodes: Some(RESERVED_INODES), ..big };
        let table = [
            (big, 0, true),
            (big, GIB, true),
            (big, GIB + 1, false),
            (FreeSpace { bytes: GIB - 1, ..big }, 0, false),
            (counted, 0, true),
            (FreeSpace { inodes: Some(RESERVED_INODES - 1), ..big }, 0, false),
            (big, u64::MAX, false),
        ];
        for (disk, extra_bytes, fits) in table {
            assert_eq!(disk.fits(RESERVED_BYTES, extra_bytes).is_ok(), fits, "{disk:?} and {extra_bytes} more");
        }
    }

    #[test]
    fn layers_share_one_budget() {
        let budget = Budget::of_image(1 << 20, Path::new("/"));
        // Each of these layers would be within bounds alone.
        assert_eq!(budget.charge(MIN_BUDGET_BYTES - 1), Ok(()));
        assert!(budget.charge(MIN_BUDGET_BYTES - 1).is_err());
        assert_eq!(Budget::of_image(MIN_BUDGET_BYTES, Path::new("/")).charge(MIN_BUDGET_BYTES * MAX_RATIO), Ok(()));
        for _ in 0..MAX_ENTRIES {
            budget.charge_entry().expect("room");
        }
        assert!(budget.charge_entry().is_err());
    }
}
