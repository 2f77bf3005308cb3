//! The backend for an external etcd. Like the Raft driver, it consumes [`Input`](crate::input::Input)s and maintains
//! the [`Shared`](crate::shared::Shared) state. Writes go to etcd, and a watch mirrors a key prefix into memory.
//!
//! Modules, in reading order: `config`, `attach` and `import` (the first start), `backend` (threads), `mirror` (the
//! watch and failover), `pager` (the first list), `requests`, `session` and `election` (the leader among servers),
//! `keyspace` (translation), `keys` (bookkeeping), `maintenance` (compaction and alarms), `connection`, `channel`.
//!
//! Invariants:
//! - Only the watch changes the mirror, so every server has the same state at the same revision.
//! - A write is sent once. It is acknowledged when etcd has committed it and the mirror includes it.
//! - The mirror's revision is always that of an event under the prefix, so every other server reaches it too.

mod attach;
mod backend;
mod channel;
mod config;
mod connection;
mod election;
mod import;
pub(crate) mod keys;
mod keyspace;
mod maintenance;
mod mirror;
mod pager;
mod requests;
mod session;

pub(crate) use attach::{attach, require_embedded, revision_bound};
pub use attach::{cluster_id, is_external};
pub(crate) use backend::Backend;
pub use backend::DatastoreStatus;
pub use config::{ClientCertificate, DEFAULT_PREFIX, Datastore};

use crate::Error;

fn error(reason: impl Into<String>) -> Error {
    Error::External { reason: reason.into() }
}
