//! The crate's errors. They never contain a credential or a signed URL.

use std::path::PathBuf;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A setting, or the choice of a backup, is not valid.
    #[error("{0}")]
    Invalid(String),
    #[error("there is no backup repository in {0}: check the location, and that its file system is mounted")]
    NoRepository(String),
    #[error("wrong passphrase for the repository {0}: use its current one")]
    WrongPassphrase(String),
    #[error("cannot reach the S3 endpoint {endpoint}: {reason}")]
    Unreachable { endpoint: String, reason: String },
    #[error("no space left in {0}: free some space, or raise its quota")]
    Full(String),
    #[error("cannot {operation} {location}: {reason}")]
    Storage { operation: &'static str, location: String, reason: String },
    #[error("the repository is damaged: {object} {problem}")]
    Damaged { object: String, problem: &'static str },
    #[error("another process has locked the repository {0}: try again later")]
    Locked(String),
    #[error("the lock on the repository {0} was lost, as after an outage or a jump of the clock: try again")]
    LockExpired(String),
    #[error(
        "another program has deleted data in the repository {0} during the backup, so nothing was saved: try again"
    )]
    Pruned(String),
    #[error("{0} does not fit this machine's memory: use a machine with more")]
    TooLarge(String),
    #[error("the backup does not contain {0:?}")]
    PathNotFound(PathBuf),
    #[error("cannot {operation} {path:?}: {reason}")]
    Entry { operation: &'static str, path: PathBuf, reason: String },
    #[error("the backup was aborted, and nothing was saved")]
    Aborted,
}

impl<T> utils::OpaqueError<T> for Error {}

impl Error {
    pub(crate) fn missing(object: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), problem: "is missing" }
    }

    pub(crate) fn invalid(object: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), problem: "is not valid" }
    }

    pub(crate) fn oversized(object: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), problem: "is too large for such a file" }
    }

    pub(crate) fn compression(error: std::io::Error) -> Error {
        Error::Invalid(format!("cannot compress: {error}"))
    }

    pub(crate) fn corrupt(object: impl Into<String>) -> Error {
        Error::Damaged { object: object.into(), problem: "does not match its checksum" }
    }
}

/// Separates damage, which affects only some backups, from the errors that end an operation.
pub(crate) fn catch_damage<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if !matches!(error, Error::Damaged { .. }) => Err(error),
        result => Ok(result),
    }
}
