//! Detects a user namespace.

use std::{os::unix::fs::MetadataExt, sync::LazyLock};

/// The kernel's fixed inode number for the initial user namespace (`USER_NS_INIT_INO`).
const INITIAL_USER_NAMESPACE_INODE: u64 = 0xEFFF_FFFD;

/// Whether this process runs outside the initial user namespace, as in an unprivileged LXC container.
pub fn is_in_user_namespace() -> bool {
    // A kernel without user namespaces has no such file.
    static IS_NESTED: LazyLock<bool> = LazyLock::new(|| {
        std::fs::metadata("/proc/self/ns/user").is_ok_and(|file| file.ino() != INITIAL_USER_NAMESPACE_INODE)
    });
    *IS_NESTED
}
