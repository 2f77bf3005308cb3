//! Selects the extended attributes in which overlayfs keeps its markers. Layers and mounts must agree on them.

use std::ffi::CStr;

pub use utils::user_namespace::is_in_user_namespace;

/// Whether layers carry `user.overlay.*` attributes, and so must be mounted with `userxattr`. Only the initial user
/// namespace may use `trusted.*`.
pub fn uses_user_xattrs() -> bool {
    is_in_user_namespace()
}

/// Returns the attribute that marks an opaque directory.
pub fn opaque_attribute() -> &'static CStr {
    if uses_user_xattrs() { c"user.overlay.opaque" } else { c"trusted.overlay.opaque" }
}
