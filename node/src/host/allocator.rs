//! The global allocator: jemalloc for servers and agents, the C library's for shims.
//!
//! With jemalloc, requests cost 10% less CPU and memory returns to the kernel after a peak. But it adds about 0.27 MB
//! to an idle process, and a node runs one shim per pod.
//!
//! Both kinds of process are the same binary. `main` cannot make the choice, because reading its arguments already
//! allocates, so the first allocation reads them from `/proc/self/cmdline`.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    fs::File,
    io::Read,
    sync::atomic::{AtomicU8, Ordering},
};

use tikv_jemallocator::Jemalloc;

/// Fixed at the first allocation: one allocator cannot free the other's memory.
static SELECTED: AtomicU8 = AtomicU8::new(UNSELECTED);

const UNSELECTED: u8 = 0;
const SYSTEM: u8 = 1;
const JEMALLOC: u8 = 2;

/// Enough for the start of a shim's command line, `minik8s shim`.
const COMMAND_LINE_PREFIX_BYTES: usize = 64;

/// Forwards every call to the allocator of this kind of process.
pub struct PerProcessAllocator;

// Inline even in size-optimized builds: a call per allocation costs 1% of a request.
#[inline(always)]
fn uses_system() -> bool {
    match SELECTED.load(Ordering::Relaxed) {
        UNSELECTED => select() == SYSTEM,
        selected => selected == SYSTEM,
    }
}

/// Runs at the first allocation, while the process is single-threaded.
#[cold]
fn select() -> u8 {
    // Prevents recursion if reading the file allocates. Such memory is freed before the final selection.
    SELECTED.store(SYSTEM, Ordering::Relaxed);
    let mut prefix = [0; COMMAND_LINE_PREFIX_BYTES];
    let length = File::open("/proc/self/cmdline").and_then(|mut file| file.read(&mut prefix)).unwrap_or_default();
    let selected = if is_shim(&prefix[..length]) { SYSTEM } else { JEMALLOC };
    SELECTED.store(selected, Ordering::Relaxed);
    selected
}

fn is_shim(command_line: &[u8]) -> bool {
    command_line.split(|byte| *byte == 0).nth(1) == Some(b"shim")
}

// SAFETY: every call goes to the same one of two allocators for the life of the process.
unsafe impl GlobalAlloc for PerProcessAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the allocator's contract.
        unsafe { if uses_system() { System.alloc(layout) } else { Jemalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { if uses_system() { System.alloc_zeroed(layout) } else { Jemalloc.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: as above, and this allocator returned the pointer.
        unsafe { if uses_system() { System.dealloc(ptr, layout) } else { Jemalloc.dealloc(ptr, layout) } }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above, and this allocator returned the pointer.
        unsafe { if uses_system() { System.realloc(ptr, layout, size) } else { Jemalloc.realloc(ptr, layout, size) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_shim_command_line() {
        for (command_line, expected) in [
            (&b"minik8s\0shim\0--dir\0/run/x\0"[..], true),
            (b"minik8s\0agent\0--node-name\0shim\0", false),
            (b"shim\0", false),
            (b"", false),
        ] {
            assert_eq!(is_shim(command_line), expected, "{}", String::from_utf8_lossy(command_line));
        }
    }

    #[test]
    fn allocates_reallocates_and_frees() {
        let layout = Layout::from_size_align(100, 64).expect("a layout");
        // SAFETY: the layout is not empty, and each pointer is used only while allocated.
        unsafe {
            let ptr = PerProcessAllocator.alloc_zeroed(layout);
            assert!(!ptr.is_null() && ptr.addr().is_multiple_of(64) && ptr.add(99).read() == 0);
            ptr.write(7);
            let ptr = PerProcessAllocator.realloc(ptr, layout, 1 << 20);
            assert_eq!(ptr.read(), 7);
            PerProcessAllocator.dealloc(ptr, Layout::from_size_align(1 << 20, 64).expect("a layout"));
        }
    }
}
