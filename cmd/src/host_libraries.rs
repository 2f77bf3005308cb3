//! Keeps the static C library from loading the host's shared libraries.
//!
//! It would load NSS modules for names, users and groups, and gconv modules for character sets. They need the host's
//! own C library, and two versions of it in one process crash. The C library opens every library through `_dl_open`,
//! which `build.rs` has the linker replace. It then treats a module as unavailable, and uses its built-in `files` and
//! `dns`.

use std::{ffi::c_void, ptr};

#[unsafe(no_mangle)]
extern "C" fn __wrap__dl_open() -> *mut c_void {
    ptr::null_mut()
}
