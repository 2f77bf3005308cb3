//! Agent-level errors.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::tls;

/// Why the agent failed. Messages include a remedy where there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The agent cannot run with these flags or on this host. Holds the whole message.
    #[error("{0}")]
    Refused(String),
    #[error("{operation} {path}: {source}", path = path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} is in use by another agent: stop that one, or use a different --data-dir and --run-dir", path = .0.display())]
    InUse(PathBuf),
    #[error("cannot listen on {address}: if another node uses it, set --node-ip or --kubelet-port")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("failed to open the container runtime")]
    Runtime(#[source] runtime::Error),
    #[error("failed to create the API client")]
    Client(#[source] client::Error),
    #[error("failed to inspect the node's network")]
    Network(#[source] netdata::Error),
    #[error("failed to renew the node's certificate")]
    Renewal(#[source] client::Error),
    #[error("failed to load the node's certificate")]
    Tls(#[source] tls::TlsError),
    #[error("node cleanup is incomplete, try again: {0}")]
    CleanupIncomplete(String),
    #[error("internal error: {0}")]
    Internal(String),
}

impl Error {
    pub(crate) fn io(operation: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
        let path = path.as_ref().to_owned();
        move |source| Error::Io { operation, path, source }
    }
}

impl<T> utils::OpaqueError<T> for Error {}
