//! Container runtime errors.

use std::io;
use std::path::{Path, PathBuf};

use host::paths::UnsafeName;
use image::ImageError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{operation} {path}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("image {0} is not on this node")]
    NoImage(String),
    /// The pod has no sandbox, or its shim is gone.
    #[error("pod {uid}: the shim is not running")]
    NoSandbox { uid: String },
    /// The spec cannot be applied; retrying will not help.
    #[error("{subject}: {message}")]
    Invalid { subject: String, message: String },
    /// The shim returned an error.
    #[error("{operation} {subject}: {message}")]
    Shim { operation: &'static str, subject: String, message: String },
    /// An exec command is missing or not executable; `code` is what a shell would return.
    #[error("{message}")]
    Command { code: i32, message: String },
    #[error("{operation} {subject}: no response within {seconds} s")]
    Timeout { operation: &'static str, subject: String, seconds: u64 },
}

impl Error {
    pub fn io(operation: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
        let path = path.as_ref().to_owned();
        move |source| Error::Io { operation, path, source }
    }

    /// Builds the error for a name that is not a safe path component.
    pub(crate) fn invalid_name(kind: &'static str) -> impl FnOnce(UnsafeName) -> Error {
        move |UnsafeName(name)| Error::Invalid {
            subject: format!("{kind} {name:?}"),
            message: "not a valid name".to_owned(),
        }
    }
}
