//! The recorded requests, responses and watch events, as plain values that tests can also construct. Pure.

use std::collections::BTreeMap;

/// Microseconds since the run began.
pub type Micros = u64;
/// A `resourceVersion`.
pub type Revision = u64;
/// Identifies a ConfigMap.
pub type Name = u16;
/// The value that a write stores. It is unique within a run, so a read identifies the write.
pub type Value = u64;
pub type Uid = u128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    pub revision: Revision,
    pub uid: Uid,
    pub value: Value,
}

pub type Items = BTreeMap<Name, Item>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Create {
        name: Name,
        value: Value,
    },
    /// `precondition` is an optional resourceVersion.
    Update {
        name: Name,
        value: Value,
        precondition: Option<Revision>,
    },
    Patch {
        name: Name,
        value: Value,
    },
    Delete {
        name: Name,
        precondition: Option<Revision>,
    },
    Get {
        name: Name,
    },
    List,
    /// A paginated list. All pages must have the same revision.
    PagedList,
}

impl Request {
    pub fn verb(&self) -> &'static str {
        match self {
            Request::Create { .. } => "create",
            Request::Update { precondition: Some(_), .. } => "compare-and-swap",
            Request::Update { precondition: None, .. } => "update",
            Request::Patch { .. } => "patch",
            Request::Delete { .. } => "delete",
            Request::Get { .. } => "get",
            Request::List => "list",
            Request::PagedList => "list in pages",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of a create, update or patch.
    Wrote(Item),
    Deleted(Uid),
    Got(Option<Item>),
    Listed(Revision, Items),
    NotFound,
    AlreadyExists,
    /// The precondition failed or, without one, a concurrent write won.
    Conflict,
    /// No response, or an indeterminate one: the request may take effect now, later or never.
    Unknown,
    /// A response that is invalid for this request.
    Unexpected(String),
}

impl Outcome {
    pub fn name(&self) -> &'static str {
        match self {
            Outcome::Wrote(_) | Outcome::Deleted(_) | Outcome::Got(_) | Outcome::Listed(..) => "ok",
            Outcome::NotFound | Outcome::AlreadyExists | Outcome::Conflict => "refused",
            Outcome::Unknown => "unknown",
            Outcome::Unexpected(_) => "unexpected",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub started: Micros,
    pub ended: Micros,
    /// The index of the server that received the request.
    pub server: usize,
    pub request: Request,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Added,
    Modified,
    Deleted,
}

/// One watch event. A deletion carries the object's last state, with the deletion's revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub kind: ChangeKind,
    pub name: Name,
    pub item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    Change(Change),
    /// A bookmark: all events up to this revision have been delivered.
    Progress(Revision),
}

impl WatchEvent {
    pub fn revision(&self) -> Revision {
        match self {
            WatchEvent::Change(change) => change.item.revision,
            WatchEvent::Progress(revision) => *revision,
        }
    }
}

/// The events that a watcher received since it listed at `from`, across all resumed watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchLog {
    pub watcher: String,
    pub from: Revision,
    pub events: Vec<(Micros, WatchEvent)>,
}

#[derive(Clone, Debug, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub watches: Vec<WatchLog>,
}
