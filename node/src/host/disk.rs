//! Filesystem usage, for image garbage collection and DiskPressure.

use std::path::Path;

use nix::sys::statvfs::{Statvfs, statvfs};

/// Less free space than this is disk pressure.
const MIN_FREE_PERCENT: u64 = 5;
/// Caps the threshold on large disks.
const MAX_THRESHOLD_BYTES: u64 = 4 << 30;

/// The usage of a filesystem, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    pub used: u64,
    pub total: u64,
}

impl From<Statvfs> for Disk {
    fn from(fs: Statvfs) -> Disk {
        // Excludes blocks reserved for root, like `df`.
        let used = fs.blocks().saturating_sub(fs.blocks_free());
        Disk { used: used * fs.fragment_size(), total: (used + fs.blocks_available()) * fs.fragment_size() }
    }
}

impl Disk {
    pub fn of(dir: &Path) -> std::io::Result<Disk> {
        Ok(statvfs(dir)?.into())
    }

    pub fn is_above_percent(self, percent: u64) -> bool {
        u128::from(self.used) * 100 > u128::from(self.total) * u128::from(percent)
    }

    /// Returns the bytes available to pods.
    pub fn allocatable(self) -> u64 {
        self.total - self.threshold()
    }

    /// Returns the bytes to free to end disk pressure, if there is any.
    pub fn shortfall(self) -> Option<u64> {
        self.threshold().checked_sub(self.total - self.used).filter(|bytes| *bytes > 0)
    }

    /// Returns the free bytes below which the disk is under pressure.
    fn threshold(self) -> u64 {
        (self.total / 100 * MIN_FREE_PERCENT).min(MAX_THRESHOLD_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn compares_usage_with_percentage() {
        let table = [(85, 100, 85, false), (86, 100, 85, true), (0, 0, 85, false), (u64::MAX, u64::MAX, 80, true)];
        for (used, total, percent, above) in table {
            assert_eq!(Disk { used, total }.is_above_percent(percent), above, "{used} of {total}");
        }
        let real = Disk::of(Path::new("/")).expect("a file system");
        assert!(real.total > 0 && real.used <= real.total);
    }

    #[test]
    fn low_free_space_is_disk_pressure() {
        let table = [
            ("a small disk", 94, 100, None),
            ("at the threshold", 95, 100, None),
            ("past the threshold", 97, 100, Some(2)),
            ("full", 100, 100, Some(5)),
            ("a large disk with enough free space", 4090 * GIB, 4096 * GIB, None),
            ("a large disk", 4093 * GIB, 4096 * GIB, Some(GIB)),
            ("none", 0, 0, None),
        ];
        for (case, used, total, shortfall) in table {
            assert_eq!(Disk { used, total }.shortfall(), shortfall, "{case}");
        }
    }
}
