//! Sizes buffers to the machine's memory.

use std::sync::LazyLock;

use nix::sys::sysinfo::sysinfo;

/// With this much memory, buffers have their full size. A machine that is sold with 2 GB has more.
const FULL_SIZE_MEMORY_BYTES: u64 = 1792 << 20;
/// What a machine of 256 MB gets, which is the smallest that runs a cluster.
const MIN_SIZE_DIVISOR: usize = 8;

/// Returns the size on this machine of a buffer that only saves time: `max_bytes`, or less on a small machine.
pub fn fit(max_bytes: usize) -> usize {
    static TOTAL_BYTES: LazyLock<u64> = LazyLock::new(|| sysinfo().map_or(u64::MAX, |info| info.ram_total()));
    scale(max_bytes, *TOTAL_BYTES)
}

fn scale(max_bytes: usize, total_bytes: u64) -> usize {
    let share = total_bytes as f64 / FULL_SIZE_MEMORY_BYTES as f64;
    ((max_bytes as f64 * share) as usize).clamp(max_bytes / MIN_SIZE_DIVISOR, max_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_shrink_with_the_machine() {
        for (total_mib, expected_mib) in [(0, 8), (218, 8), (448, 16), (896, 32), (1792, 64), (u64::MAX >> 20, 64)] {
            assert_eq!(scale(64 << 20, total_mib << 20), expected_mib << 20, "{total_mib} MiB");
        }
    }
}
