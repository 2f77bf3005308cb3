//! A replicated MVCC key-value store with one global revision (etcd's role).
//!
//! A write goes through the Raft log. It is acknowledged once a quorum has it on disk and it is applied to the
//! in-memory state, which serves all reads and watches. That state includes the history: the recent revisions, which
//! can still be read and watched. Snapshot files and the checkpoint (a copy in sled that speeds up startup) hold the
//! state just before the history, and allow the log to be compacted.
//!
//! - Public API: `store`, `store_thread`, `config`, `types`, `error`, `watch`
//! - State machine: `mvcc`, `map`, `lease`, `command` (log entry encoding), `txn_validation`
//! - Replication: `raft/` (driver, writer, recovery), `members`, `peer_message`, `input`, `queue`, `shared`
//! - Persistence: `log/` (write-ahead log), `snapshot/`, `checkpoint/`, `disk/`, `backup`
//! - Space limits: `quota`, `disk_full`
//! - `etcd/`: the etcd v3 gRPC API
//! - `external/`: the other backend, which replaces Raft and the disk with an external etcd
//! - `sim/` (tests only): deterministic simulation of a cluster
//!
//! Invariants:
//! - Every entry that changes keys increments the revision by one. The same log gives the same state on every member.
//! - Nothing is acknowledged before its log entry is synced, or after a disk failure.
//! - A full disk is not a failure: the log continues in reserved segments, and snapshots wait.
//! - The snapshot and the log hold everything acknowledged. The checkpoint is a cache and may be lost at any time.
//! - A [`Snapshot`] (the read view) is immutable. A watcher receives each event in its range once, in order.
//! - The keys and values are in memory once, also during a start, a snapshot, a restore or a member's catch-up.
//! - Everything is bounded: proposals by permits, the history by limits, watchers by the history, the log by snapshots,
//!   and the checkpoint's dirty set by keys and bytes.

mod backup;
mod checkpoint;
mod clock;
mod command;
mod config;
mod disk;
mod disk_full;
mod error;
pub mod etcd;
pub mod external;
mod input;
mod lease;
mod log;
mod map;
mod members;
mod mvcc;
mod peer_message;
mod queue;
mod quota;
mod raft;
mod shared;
mod snapshot;
mod store;
mod store_thread;
mod txn_validation;
mod types;
mod watch;

pub use backup::{
    ClosedStore, Export, Lineage, Recovered, SnapshotSummary, StagedStore, UnloadedStore, export_offline,
    finish_replacement, has_files, known_peers, restore, set_aside,
};
pub use config::Config;
pub use disk_full::Priority;
pub use error::{Error, WatchError};
pub use members::{GENERATION, MEMBERS, MemberInfo, Membership, member_key, prepare_join, store_exists};
pub use peer_message::{OutgoingSnapshot, PeerMessageError, PeerTransport};
pub use quota::{MAX_DEFAULT_QUOTA_BYTES, MIN_QUOTA_BYTES, Quota, QuotaUsage, Size, alarm::ALARMS, memory_share};
pub use store::{Status, Store};
pub use store_thread::StoreThread;
pub use types::{
    Batch, Change, Compare, Event, EventKind, KeyValue, LeaseId, LeaseInfo, MemberChange, Op, OpResult, Operand,
    Relation, Revision, Snapshot, Txn, TxnResult, prefix_end,
};
pub use watch::Watcher;

#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;
