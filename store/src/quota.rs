//! The storage quota: how much the store may hold, and how much of that is used.
//!
//! All data is in memory, so the default quota follows the memory of the smallest server.

pub mod alarm;
mod size;

use std::fmt;

use utils::text::fractional_size;

pub use self::size::{LEASE_BYTES, Size};
use crate::Error;

/// The default quota on a large machine, the same as etcd's.
pub const MAX_DEFAULT_QUOTA_BYTES: usize = 2 << 30;
/// A smaller store cannot hold an ordinary cluster.
pub const MIN_QUOTA_BYTES: usize = 16 << 20;

/// The memory of the kernel, and of a server with a node and an empty store.
const BASE_MEMORY_BYTES: u64 = 128 << 20;
/// The store's share of the remaining memory. With the allocator's waste, a full store then takes about half of that.
const MEMORY_PERCENT: u64 = 40;
/// The store counts as full once the largest Secret no longer fits.
const FULL_MARGIN_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quota {
    /// The operator's limit on [`Size::bytes`].
    Fixed(usize),
    /// Follows this many bytes of memory.
    Memory(u64),
}

impl Quota {
    /// Returns the operator's quota, or else the one that follows this process's memory.
    pub fn new(fixed_bytes: Option<usize>) -> Quota {
        fixed_bytes.map_or_else(|| Quota::Memory(utils::memory::total_bytes()), Quota::Fixed)
    }

    pub fn memory_bytes(self) -> Option<u64> {
        match self {
            Quota::Fixed(_) => None,
            Quota::Memory(bytes) => Some(bytes),
        }
    }

    pub fn limit_bytes(self) -> usize {
        match self {
            Quota::Fixed(bytes) => bytes,
            Quota::Memory(bytes) => memory_share(bytes).min(MAX_DEFAULT_QUOTA_BYTES),
        }
    }

    /// Returns how much of the limit a store of this size uses. The overhead counts only as far as the store's share of
    /// the memory has no room for it beyond the limit.
    pub fn used_bytes(self, size: Size) -> usize {
        match self {
            Quota::Fixed(_) => size.bytes,
            Quota::Memory(bytes) => {
                let spare_bytes = memory_share(bytes) - self.limit_bytes();
                size.bytes + size.overhead_bytes.saturating_sub(spare_bytes)
            }
        }
    }

    pub fn holds(self, size: Size) -> bool {
        self.used_bytes(size) <= self.limit_bytes()
    }
}

/// Says how large the quota is, and why.
impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = fractional_size(self.limit_bytes() as u64);
        match *self {
            Quota::Fixed(_) => write!(f, "{limit} (set by --store-quota)"),
            Quota::Memory(_) if self.limit_bytes() == MAX_DEFAULT_QUOTA_BYTES => {
                write!(f, "{limit} (the largest default of --store-quota)")
            }
            Quota::Memory(bytes) => {
                write!(f, "{limit} (the default for the smallest server's memory of {})", fractional_size(bytes))
            }
        }
    }
}

/// Returns how much of a server's memory the store may take, with its overhead.
pub fn memory_share(memory_bytes: u64) -> usize {
    let share = memory_bytes.saturating_sub(BASE_MEMORY_BYTES) / 100 * MEMORY_PERCENT;
    usize::try_from(share).unwrap_or(usize::MAX).max(MIN_QUOTA_BYTES)
}

/// The store's size, and the quota that is in force.
#[derive(Debug, Clone, Copy)]
pub struct QuotaUsage {
    pub size: Size,
    pub quota: Quota,
}

impl QuotaUsage {
    pub fn used_bytes(self) -> usize {
        self.quota.used_bytes(self.size)
    }

    pub fn is_full(self) -> bool {
        self.used_bytes() + FULL_MARGIN_BYTES > self.quota.limit_bytes()
    }

    /// The error for a write that does not fit.
    pub fn no_space(self) -> Error {
        Error::NoSpace { used_bytes: self.used_bytes(), quota: self.quota }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_follows_memory() {
        for (memory_mib, quota_mib) in [(0, 16), (218, 35), (400, 108), (1024, 358), (4096, 1587), (1 << 40, 2048)] {
            assert_eq!(Quota::Memory(memory_mib << 20).limit_bytes() >> 20, quota_mib, "{memory_mib} MiB");
        }
    }

    #[test]
    fn overhead_counts_only_where_memory_is_short() {
        let size = Size { bytes: 100 << 20, overhead_bytes: 300 << 20 };
        for (quota, used_mib) in [
            (Quota::Fixed(16 << 20), 100),
            (Quota::Memory(1 << 30), 400),
            // The share is 2,248 MiB, which is 200 MiB above the limit.
            (Quota::Memory(5748 << 20), 200),
            (Quota::Memory(u64::MAX), 100),
        ] {
            assert_eq!(quota.used_bytes(size) >> 20, used_mib, "{quota:?}");
        }
    }

    #[test]
    fn refusal_names_size_quota_and_its_source() {
        let usage = QuotaUsage { size: Size { bytes: 37 << 20, overhead_bytes: 0 }, quota: Quota::Memory(218 << 20) };
        let expected = "the store is full: it holds 37.0 MiB, and its quota is 36.0 MiB (the default for the smallest \
                        server's memory of 218.0 MiB). Delete objects";
        assert!(usage.no_space().to_string().starts_with(expected), "{}", usage.no_space());
    }
}
