//! The reader for files that people write: manifests, configuration, kubeconfigs, tokens and PEM files.
//!
//! - [`read`], [`read_bytes`]: a file to UTF-8, with a size limit. All I/O goes through them.
//! - [`decode`], [`to_utf8`]: bytes to UTF-8, without a byte order mark
//! - [`document`], [`Yaml`]: YAML or JSON text to [`Node`]s, which know their lines
//! - [`Node::to_value`]: the JSON that kubectl would send; [`Node::deserialize`]: a typed configuration
//! - [`kubeconfig`]: the contexts, clusters and users of kubeconfig files
//! - [`passphrase`]: the passphrase of snapshots and backups
//!
//! Invariant: an [`Error`] gives the line, the field and the cause, but never a value, which may be a password. The
//! caller adds the file name.

mod de;
mod error;
mod file;
pub mod kubeconfig;
mod node;
pub mod passphrase;
mod scalar;
mod text;
mod yaml;

pub use error::{Cause, Error};
pub use file::{MANIFEST_EXTENSIONS, SkippedFiles, has_extension, read, read_at_most, read_bytes, read_raw};
pub use node::{Node, Numbers};
pub use text::{decode, first_line, to_utf8};
pub use yaml::{Yaml, document, document_with_duplicates};
