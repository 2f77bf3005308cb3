//! Fatal API server errors. A single request fails with a [`Status`] instead.

use std::{net::SocketAddr, path::PathBuf};

use kinds::status::{Reason, Status};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} {}: check that the directory exists, is on a disk with free space, and belongs to this user, or choose another with --data-dir", path.display())]
    File { action: &'static str, path: PathBuf, source: std::io::Error },

    #[error("{} is damaged ({problem}): copy it from another server, or move it away and run `minik8s snapshot restore --keys-only FILE`", path.display())]
    Damaged { path: PathBuf, problem: String },

    #[error("{} {problem}: the cluster's encrypted data is unreadable without it, so copy it from another server, or move it away and run `minik8s snapshot restore --keys-only FILE`", path.display())]
    EncryptionKey { path: PathBuf, problem: &'static str },

    #[error("{} is missing, and cannot be generated: the cluster's encrypted data is unreadable without it, so copy it from another server, or run `minik8s snapshot restore --keys-only FILE` or `minik8s backup restore --keys-only`", path.display())]
    MissingEncryptionKey { path: PathBuf },

    #[error(transparent)]
    Keys(#[from] crate::pki::KeyError),

    #[error("cannot read the encryption keys in the store: {problem}")]
    Encryption { problem: String },

    #[error("cannot issue a certificate for {subject}")]
    Issue { subject: String, source: rcgen::Error },

    #[error("cannot set up TLS: {problem}")]
    Tls { problem: String },

    #[error("--token {problem}")]
    Token { problem: String },

    #[error("--cluster-domain {requested}: this cluster was created with {stored}, which cannot be changed")]
    ClusterDomainChanged { stored: String, requested: String },

    #[error("--{flag} {value}: {problem}")]
    Flag { flag: &'static str, value: String, problem: &'static str },

    #[error("the --oidc flags cannot be used: {problem}")]
    Oidc { problem: String },

    /// The configuration file that a flag names cannot be loaded.
    #[error("--{flag} {}: {problem}", path.display())]
    Settings { flag: &'static str, path: PathBuf, problem: String },

    #[error("cannot listen on {address} (choose a free port and an address of this machine with --bind)")]
    Listen { address: SocketAddr, source: std::io::Error },

    #[error("cannot start a background thread")]
    Thread { source: std::io::Error },

    #[error("cannot create the bootstrap object {object}: {problem}")]
    Bootstrap { object: String, problem: String },

    /// A `--join` server rejected the address that this server reported for itself.
    #[error("{server} responded: {problem}")]
    AddressRejected { server: String, problem: String },

    #[error("the cluster has been restored or recovered without this server: it can rejoin through {url}")]
    Superseded { url: String },

    /// The [`SettingsHandler`](crate::SettingsHandler) knows with which ones to start again.
    #[error("this server has started with other settings than the cluster's")]
    OtherSettings,
}

impl<T> utils::OpaqueError<T> for Error {}

/// Converts a store error to an API status.
pub fn store_failure(error: store::Error) -> Status {
    use store::Error::{Closed, Compacted, Fatal, Future, LeaderChanged, NoSpace, Timeout, TooLarge, Unavailable};
    match error {
        // A 500 as in kube-apiserver, so that clients do not treat it as transient.
        NoSpace { .. } => Status::internal(error),
        Compacted { .. } => Status::expired(format!("the requested revision is too old: {error}")),
        Future { requested, current } => Status::revision_too_large(requested, current, 1),
        TooLarge { limit, .. } => Status::request_entity_too_large(limit),
        store::Error::TooLargeForEtcd { .. } => Status::new(Reason::RequestEntityTooLarge, error.to_string()),
        Unavailable | Closed | Fatal { .. } => Status::service_unavailable(error.to_string()).retry_after(1),
        Timeout { .. } | LeaderChanged { .. } => Status::timeout(error.to_string(), 1),
        other => Status::internal(other),
    }
}
