//! Returns unused heap memory to the kernel.

/// Releases the free pages of the C library's heap. A shim calls this after it has created a container, because it then
/// sleeps for hours and there is one shim per pod.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim has no preconditions.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
