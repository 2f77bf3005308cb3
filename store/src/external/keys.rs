//! The backend's bookkeeping keys. They are mirrored like any other, and left out of snapshots. Pure.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{KeyValue, LeaseId, Revision, map::Map, prefix_end};

const ROOT: &[u8] = b"/minik8s/external/";
/// Holds the [`ClusterRecord`].
pub const CLUSTER: &[u8] = b"/minik8s/external/cluster";
/// Written only for its event, which takes the mirror past the revisions of etcd's other users.
pub const MARKER: &[u8] = b"/minik8s/external/marker";
/// The revision before which all servers discard their history.
pub const COMPACTION: &[u8] = b"/minik8s/external/compaction";
/// One key per running server, attached to that server's lease.
const SESSIONS: &[u8] = b"/minik8s/external/sessions/";
/// One key per lease, attached to it, with its TTL in milliseconds. etcd has no watch on leases.
const LEASES: &[u8] = b"/minik8s/external/leases/";

/// Identifies the cluster under a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRecord {
    pub id: String,
    /// Added to etcd's revisions, so that those of a restored cluster continue above the snapshot's.
    pub revision_offset: Revision,
    /// Only a part of a snapshot has been copied so far.
    pub is_importing: bool,
}

impl ClusterRecord {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialize")
    }
}

pub fn session(member_id: u64) -> Bytes {
    [SESSIONS, format!("{member_id:016x}").as_bytes()].concat().into()
}

pub fn lease(id: LeaseId) -> Bytes {
    [LEASES, format!("{:016x}", id.0).as_bytes()].concat().into()
}

/// Returns the lease and its TTL, if this is the record of a lease.
pub fn parse_lease(kv: &KeyValue) -> Option<(LeaseId, u64)> {
    Some((kv.lease.filter(|_| kv.key.starts_with(LEASES))?, parse_number(kv)?))
}

pub fn parse_number(kv: &KeyValue) -> Option<u64> {
    std::str::from_utf8(&kv.value).ok()?.parse().ok()
}

pub fn is_session(key: &[u8]) -> bool {
    key.starts_with(SESSIONS)
}

pub fn remove_bookkeeping(map: &mut Map) {
    let original = map.clone();
    for kv in original.range(ROOT, &prefix_end(ROOT)) {
        map.remove(&kv.key);
    }
}
