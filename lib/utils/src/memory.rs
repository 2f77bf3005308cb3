//! The memory that this process may use, and buffer sizes that follow it.

mod cgroup;

use std::{fs, path::Path, sync::LazyLock};

/// With this much memory, buffers have their full size. A machine that is sold with 2 GB has more.
const FULL_SIZE_MEMORY_BYTES: u64 = 1792 << 20;
/// What a machine of 256 MB gets, which is the smallest that runs a cluster.
const MIN_SIZE_DIVISOR: usize = 8;

/// Returns the memory that this process may use: the machine's, or the limit of its cgroup if that is lower. It is read
/// once, and is `u64::MAX` if the kernel does not tell.
pub fn total_bytes() -> u64 {
    static TOTAL_BYTES: LazyLock<u64> = LazyLock::new(|| {
        let read = |path: &Path| fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        // The source of the node's capacity. LXC virtualizes it, but by default not sysinfo(2).
        let machine = read(Path::new("/proc/meminfo")).and_then(|text| parse_meminfo(&text, "MemTotal"));
        [machine, cgroup::limit_bytes(read)].into_iter().flatten().min().unwrap_or(u64::MAX)
    });
    *TOTAL_BYTES
}

/// Finds a value in the text of `/proc/meminfo` or `/proc/PID/status`, and returns it in bytes.
pub fn parse_meminfo(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Returns the size on this machine of a buffer that only saves time: `max_bytes`, or less on a small machine.
pub fn fit(max_bytes: usize) -> usize {
    scale(max_bytes, total_bytes())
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
