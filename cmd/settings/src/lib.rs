//! The settings that all servers of a cluster share: `docs/design/settings.md`.
//!
//! - [`table`]: whether a flag belongs to a machine or to the cluster
//! - [`requirements`]: which settings need another
//! - [`values`], [`files`]: a setting's value, and the files that it carries
//! - [`record`], [`codec`], [`keyring`]: what the store holds, its encoding, and the sealing of passphrases
//! - [`local`], [`sources`], [`directory`]: a server's copy, what its own flags change, and `tls/settings`
//! - [`plan`], [`proposal`], [`status`]: a server's next step, an administrator's change, and the report
//! - [`offline`]: the commands that work on a stopped server
//!
//! Invariant: a value names no file outside itself. No type that holds a value implements `Debug`.

pub mod codec;
pub mod directory;
pub mod files;
pub mod keyring;
pub mod local;
pub mod offline;
pub mod plan;
pub mod proposal;
pub mod record;
pub mod requirements;
pub mod sources;
pub mod status;
pub mod table;
pub mod values;

use std::{io, path::PathBuf};

pub use api::cluster_api::cluster_settings::{Value, Values};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file that a flag names.
    #[error("--{name} {}", path.display())]
    Read { name: String, path: PathBuf, source: io::Error },
    /// The path is not shown, because a key is sometimes put in its place.
    #[error("--{name} {}: cannot read the file that `{field}` names", path.display())]
    ReadReferenced { name: String, path: PathBuf, field: &'static str, source: io::Error },
    #[error("{name}: {problem}")]
    Invalid { name: String, problem: &'static str },
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is damaged: move it away, and the server takes its settings from the store", path.display())]
    Damaged { path: PathBuf },
    #[error("the record of the cluster's settings is of a newer release: upgrade this server")]
    UnknownFormat,
    #[error("the operating system gives no random bytes")]
    Random,
    #[error("the server in {} is running: stop it first", data_dir.display())]
    Running { data_dir: PathBuf },
    #[error("there is no server in {}: set --data-dir to a server's data directory", data_dir.display())]
    NoServer { data_dir: PathBuf },
}

impl<T> utils::OpaqueError<T> for Error {}

impl Error {
    fn invalid(name: &str, problem: &'static str) -> Error {
        Error::Invalid { name: name.to_owned(), problem }
    }

    fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::File { action, path, source }
    }
}
