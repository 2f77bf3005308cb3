//! The global allocator: the C library's in shims, and jemalloc in every other process.
//!
//! With jemalloc, requests cost a tenth less CPU, and memory returns to the kernel after a peak. But it keeps pages for
//! each size class, which would be most of a shim's memory.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::{AtomicBool, Ordering},
};

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Never changes after the first allocation.
static IS_SHIM: AtomicBool = AtomicBool::new(false);

/// Rust allocates before `main`, so a constructor makes the choice. Only glibc passes it the arguments.
#[cfg(target_env = "gnu")]
mod constructor {
    use std::ffi::{CStr, c_char, c_int};

    /// The number is a priority: this runs before the constructors of libraries.
    #[used]
    #[unsafe(link_section = ".init_array.00100")]
    static DETECT_SHIM: unsafe extern "C" fn(c_int, *const *const c_char, *const *const c_char) = detect_shim;

    unsafe extern "C" fn detect_shim(argc: c_int, argv: *const *const c_char, _environment: *const *const c_char) {
        // SAFETY: `argv` has `argc` terminated strings.
        let is_shim = argc > 1 && unsafe { CStr::from_ptr(*argv.add(1)) } == c"shim";
        super::IS_SHIM.store(is_shim, super::Ordering::Relaxed);
    }
}

struct Allocator;

fn is_shim() -> bool {
    IS_SHIM.load(Ordering::Relaxed)
}

// SAFETY: all calls of a process go unchanged to the same allocator.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see the impl.
        unsafe { if is_shim() { System.alloc(layout) } else { Jemalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see the impl.
        unsafe { if is_shim() { System.alloc_zeroed(layout) } else { Jemalloc.alloc_zeroed(layout) } }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: see the impl.
        unsafe { if is_shim() { System.realloc(block, layout, size) } else { Jemalloc.realloc(block, layout, size) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see the impl.
        unsafe { if is_shim() { System.dealloc(block, layout) } else { Jemalloc.dealloc(block, layout) } }
    }
}
