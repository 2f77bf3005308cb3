//! Container images: references, registries, pulling, unpacking and the on-disk store.
//!
//! - Basics: `types`, `manifest` (decoded by `go_json`).
//! - Credentials: `credential_provider`, `pull_authorization`.
//! - Unpacking: `rooted_fs`, `tar_entries`, `sparse`, `overlay_xattrs`, `unpack`, `size_limits`, `layer`,
//!   `implicit_dirs`, `zstd`.
//! - Storage: `store`, `index`, `layer_records`, `migrate`, `leases` (what is in use), `inflight` (running pulls),
//!   `pull_slots`, `tmp_dir`.
//! - Sources: `registry_config`, `registry`, `pull`, `import`, `preload`, `sharing`, `saved`.
//!
//! Invariant: a directory under `layers/` is complete. It was unpacked elsewhere from digest-verified bytes and renamed
//! into place, or is a link to a saved layer. Nothing else is ever mounted.
//!
//! Invariant: an image ID fixes the content of the image's layers. An image is recorded only if each layer has the diff
//! ID that its configuration lists, and a record without that proof is never found by its ID. A clone takes that
//! proof from its file.

mod pull_authorization;
mod registry_config;
mod rooted_fs;
mod types;

mod credential_provider;
#[cfg(test)]
mod fuzz;
mod go_json;
mod implicit_dirs;
mod import;
mod index;
mod inflight;
mod layer;
mod layer_records;
mod leases;
mod manifest;
mod migrate;
mod overlay_xattrs;
mod preload;
mod pull;
mod pull_slots;
mod registry;
pub mod saved;
mod sharing;
mod size_limits;
mod sparse;
mod store;
mod tar_entries;
#[cfg(test)]
mod testing;
mod tmp_dir;
mod unpack;
mod zstd;

pub use credential_provider::CredentialProviders;
pub use inflight::Progress;
pub use leases::LeaseHolder;
pub use overlay_xattrs::opaque_attribute;
pub use overlay_xattrs::{is_in_user_namespace, uses_user_xattrs};
pub use pull::combine_errors;
pub use pull_authorization::{Access, PullSecret};
pub use registry_config::{ClusterFiles, Endpoint, Registries, Tls};
pub use rooted_fs::Root;
use shared::image::pattern::{self, match_length};
pub use shared::image::reference::{Reference, is_digest, qualified_name};
pub use sharing::imported_archives_dir;
pub use sharing::{BlobKind, ImageCache, Peers, Sharing};
pub use sharing::{CacheSettings, ClusterImport, IMPORTS_CONFIG_MAP};
pub use size_limits::Reclaimer;
pub use store::ImageStore;
pub use types::{Auth, GcOutcome, GcScope, Image, ImageConfig, ImageError, PullPolicy};
