//! Container images: references, registries, pulling, unpacking and the on-disk store.
//!
//! - Basics: `types`, `reference`, `manifest` (decoded by `go_json`), `pull_authorization`.
//! - Unpacking: `rooted_fs`, `tar_entries`, `sparse`, `overlay_xattrs`, `unpack`, `size_limits`, `layer`,
//!   `implicit_dirs`.
//! - Storage: `store`, `leases` (what is in use), `inflight` (running pulls).
//! - Sources: `registry_config`, `resolver`, `registry`, `pull`, `import`, `preload`.
//!
//! Invariant: a directory under `layers/` is complete. It was unpacked elsewhere from digest-verified bytes and renamed
//! into place. Nothing else is ever mounted.

mod pull_authorization;
mod reference;
mod registry_config;
mod rooted_fs;
mod types;

mod go_json;
mod implicit_dirs;
mod import;
mod inflight;
mod layer;
mod leases;
mod manifest;
mod overlay_xattrs;
mod preload;
mod pull;
mod registry;
mod resolver;
mod size_limits;
mod sparse;
mod store;
mod tar_entries;
mod unpack;

pub use inflight::Progress;
pub(crate) use leases::LeaseHolder;
pub use overlay_xattrs::{is_in_user_namespace, uses_user_xattrs};
pub use pull_authorization::{Access, PullSecret};
pub use reference::{Reference, is_digest};
pub use registry_config::{Endpoint, Registries, Tls};
pub(crate) use rooted_fs::Root;
pub use store::ImageStore;
pub use types::{Auth, GcOutcome, GcScope, Image, ImageConfig, ImageError, PullPolicy};

/// Lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}
