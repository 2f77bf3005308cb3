//! Returns jemalloc's free memory to the kernel.
//!
//! jemalloc sweeps its thread caches and free pages only while threads allocate, so a process that falls idle after a
//! burst would keep them.

use std::{
    cell::Cell,
    convert::Infallible,
    ffi::{CStr, c_char, c_int, c_void},
    ptr::null_mut,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Long enough that a busy process does not notice the refills.
const INTERVAL: Duration = Duration::from_secs(5);

const FLUSH_THREAD_CACHE: &CStr = c"thread.tcache.flush";
/// 4096 is `MALLCTL_ARENAS_ALL`.
const PURGE_ALL_ARENAS: &CStr = c"arena.4096.purge";

/// Counts the intervals. Only a thread itself can flush its cache, and does so once in each.
static ROUND: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static FLUSHED_ROUND: Cell<u64> = const { Cell::new(0) };
}

unsafe extern "C" {
    #[link_name = "_rjem_mallctl"]
    fn mallctl(name: *const c_char, old: *mut c_void, old_size: *mut usize, new: *mut c_void, new_size: usize)
    -> c_int;
}

/// Runs on the main thread, whose cache holds what the start has freed.
pub async fn run() -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        ROUND.fetch_add(1, Ordering::Relaxed);
        flush_cache_if_due();
        command(PURGE_ALL_ARENAS);
    }
}

/// For a worker thread that has run out of work.
pub fn flush_cache_if_due() {
    let round = ROUND.load(Ordering::Relaxed);
    if FLUSHED_ROUND.replace(round) != round {
        command(FLUSH_THREAD_CACHE);
    }
}

/// Returns whether jemalloc has accepted the command.
fn command(name: &CStr) -> bool {
    // SAFETY: the name is terminated, and with null pointers jemalloc reads and writes no value.
    unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jemalloc_accepts_the_commands() {
        assert_eq!([FLUSH_THREAD_CACHE, PURGE_ALL_ARENAS, c"unknown"].map(command), [true, true, false]);
    }
}
