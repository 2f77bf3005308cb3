//! Helpers for files, locks, crashes and TLS.

pub(crate) mod blocking;
pub(crate) mod crashes;
pub(crate) mod fs_tree;
pub(crate) mod keyed_mutex;
pub(crate) mod pod_object;
pub(crate) mod socket_path;
pub mod tls;
