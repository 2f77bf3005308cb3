//! The allocator. `make dev` leaves out the feature `jemalloc` for a shorter build, and uses the C library's.

#[cfg(feature = "jemalloc")]
mod jemalloc;
#[cfg(feature = "jemalloc")]
pub mod purge;

/// The C library's allocator has nothing to purge.
#[cfg(not(feature = "jemalloc"))]
pub mod purge {
    pub async fn run() -> std::convert::Infallible {
        std::future::pending().await
    }

    pub fn flush_cache_if_due() {}
}
