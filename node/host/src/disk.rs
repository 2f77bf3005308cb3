//! Filesystem usage, for image garbage collection and DiskPressure.

use std::path::Path;

use nix::sys::statvfs::{Statvfs, statvfs};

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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_usage_with_percentage() {
        let table = [(85, 100, 85, false), (86, 100, 85, true), (0, 0, 85, false), (u64::MAX, u64::MAX, 80, true)];
        for (used, total, percent, above) in table {
            assert_eq!(Disk { used, total }.is_above_percent(percent), above, "{used} of {total}");
        }
        let real = Disk::of(Path::new("/")).expect("a file system");
        assert!(real.total > 0 && real.used <= real.total);
    }
}
