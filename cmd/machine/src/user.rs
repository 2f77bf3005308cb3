//! The user who has started this process.

use std::sync::LazyLock;

/// Whether an ordinary user has started this process. The result does not change when it enters a user namespace.
pub fn is_rootless() -> bool {
    static IS_ROOTLESS: LazyLock<bool> =
        LazyLock::new(|| !node::preflight::is_root() || node::host::isolation::is_rootless());
    *IS_ROOTLESS
}
