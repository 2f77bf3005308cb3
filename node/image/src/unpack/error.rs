//! Why an archive could not be unpacked. The caller names the image and the layer.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error("decompress: {0}")]
    Decompress(io::Error),
    #[error("read: {0}")]
    Read(io::Error),
    /// The destination cannot be opened.
    #[error("{0}")]
    Destination(io::Error),
    #[error("a header is malformed: {0}")]
    MalformedHeader(io::Error),
    #[error("an extended header is malformed")]
    MalformedExtension,
    #[error("an extension header is too long")]
    ExtensionTooLong,
    #[error("{0}")]
    InvalidSparseMap(io::Error),
    #[error("invalid UID or GID")]
    InvalidOwner,
    /// The image's budget or the disk's reserve would be exceeded.
    #[error("{0}")]
    Limit(String),
    /// An entry cannot be created.
    #[error("{path}: {reason}")]
    Entry { path: String, reason: String },
}
