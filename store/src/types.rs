//! The request and result types of the store's API. Pure.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::map::Map;

/// The number of a committed change to the keys. An empty store is at 1, and every such change adds one. With an
/// external etcd the numbers have gaps.
pub type Revision = u64;

/// A lease's ID: chosen by the client, or derived from the log index of its grant so that all members agree. Never 0.
/// The etcd API's signed IDs are cast bit for bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// A key and its value at some revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    /// The revision at which the key was last created.
    pub create_revision: Revision,
    pub mod_revision: Revision,
    /// 1 after creation, incremented by each put.
    pub version: u64,
    pub lease: Option<LeaseId>,
}

/// A condition on a key or a range of keys. An absent key has revision 0, version 0 and no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Compare {
    ModRevision {
        key: Bytes,
        equals: Revision,
    },
    CreateRevision {
        key: Bytes,
        equals: Revision,
    },
    Version {
        key: Bytes,
        equals: u64,
    },
    Value {
        key: Bytes,
        equals: Bytes,
    },
    /// The general form: `relation` must hold between every key in the range and `operand`. An empty range is compared
    /// as one missing key, for which value comparisons fail.
    Keys {
        start: Bytes,
        end: Option<Bytes>,
        relation: Relation,
        operand: Operand,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// The field to compare and its operand. The numbers are signed, as in etcd's API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operand {
    ModRevision(i64),
    CreateRevision(i64),
    Version(i64),
    Value(Bytes),
    /// 0 means no lease.
    Lease(i64),
}

/// One step of a transaction. A range is `start..end`; without `end` it is the single key `start`, and an
/// empty `end` means no upper bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    Put {
        key: Bytes,
        value: Bytes,
        lease: Option<LeaseId>,
    },
    Delete {
        start: Bytes,
        end: Option<Bytes>,
    },
    Range {
        start: Bytes,
        end: Option<Bytes>,
    },
    /// A put that can keep the current value or lease. The key must exist.
    Update {
        key: Bytes,
        value: Change<Bytes>,
        lease: Change<Option<LeaseId>>,
    },
    /// Its comparisons see the state before the outermost transaction.
    Txn(Txn),
}

/// Whether an [`Op::Update`] keeps a field's current value or sets a new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change<T> {
    Keep,
    Set(T),
}

/// Applies `then` if every comparison holds, and `otherwise` if not, atomically at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub then: Vec<Op>,
    pub otherwise: Vec<Op>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    Put {
        kv: Arc<KeyValue>,
        previous: Option<Arc<KeyValue>>,
    },
    /// The deleted records, in key order.
    Delete {
        deleted: Vec<Arc<KeyValue>>,
    },
    Range {
        items: Vec<Arc<KeyValue>>,
    },
    Txn {
        succeeded: bool,
        results: Vec<OpResult>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether every comparison held.
    pub succeeded: bool,
    /// The store's revision after the transaction, which is that of its changes, if any.
    pub revision: Revision,
    /// One per operation of the branch taken.
    pub results: Vec<OpResult>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// A delete's `kv` has the last value and the delete's own `mod_revision`.
    pub kv: Arc<KeyValue>,
    /// What the key held before, if it existed.
    pub previous: Option<Arc<KeyValue>>,
}

/// All the events of one revision that one watcher sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub revision: Revision,
    pub events: Vec<Event>,
}

/// The state of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseInfo {
    pub id: LeaseId,
    pub ttl: Duration,
    /// The time until it expires without a keep-alive.
    pub remaining: Duration,
    /// The attached keys, sorted.
    pub keys: Vec<Bytes>,
}

/// A membership change. Each is a log entry that takes effect when applied, and only one can be pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member that replicates the log but does not count towards the quorum.
    AddLearner(u64),
    /// Makes a learner that has caught up a voter.
    Promote(u64),
    Remove(u64),
}

/// An immutable view of all keys at one revision. Taking or cloning one copies a pointer and blocks nothing.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub(crate) map: Map,
    pub(crate) revision: Revision,
}

impl Snapshot {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn get(&self, key: &[u8]) -> Option<&Arc<KeyValue>> {
        self.map.get(key)
    }

    /// The keys in `start..end`, in order; an empty `end` means no upper bound.
    pub fn range(&self, range: Range<&[u8]>) -> impl Iterator<Item = &Arc<KeyValue>> + use<'_> {
        self.map.range(range.start, range.end)
    }

    pub fn count(&self, start: &[u8], end: &[u8]) -> usize {
        self.map.range(start, end).count()
    }

    /// Returns the total number of keys.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }
}

/// Whether `key` lies in `start..end`, an empty `end` being no bound.
pub(crate) fn in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    key >= start && (end.is_empty() || key < end)
}

/// Returns the end of the range of all keys with `prefix`, or empty (unbounded) if there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|&byte| byte != 0xff) else { return Bytes::new() };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends() {
        for (prefix, end) in [(&b"a/"[..], &b"a0"[..]), (b"a\xff", b"b"), (b"\xff\xff", b""), (b"", b"")] {
            assert_eq!(&prefix_end(prefix)[..], end, "prefix {prefix:?}");
        }
    }

    #[test]
    fn ranges() {
        for (key, start, end, inside) in [
            (&b"b"[..], &b"a"[..], &b"c"[..], true),
            (b"c", b"a", b"c", false),
            (b"a", b"a", b"c", true),
            (b"z", b"a", b"", true),
            (b"Z", b"a", b"", false),
        ] {
            assert_eq!(in_range(key, start, end), inside, "{key:?} in {start:?}..{end:?}");
        }
    }
}
