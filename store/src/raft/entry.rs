//! Decodes the payload of a Raft log entry. Pure.

use bytes::Bytes;
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2, Entry, EntryType};

use crate::{
    Error,
    command::{self, Proposal},
};

pub enum EntryPayload {
    /// A new leader's first entry.
    Empty,
    Proposal(Proposal),
    ConfChange(ConfChangeV2),
}

pub fn decode(entry: &Entry) -> Result<EntryPayload, Error> {
    let payload = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => Ok(EntryPayload::Empty),
        EntryType::EntryNormal => {
            command::decode(entry.data.clone()).map(EntryPayload::Proposal).map_err(|error| error.to_string())
        }
        EntryType::EntryConfChange => parse(&entry.data).map(conf_change_v2).map(EntryPayload::ConfChange),
        EntryType::EntryConfChangeV2 => parse(&entry.data).map(EntryPayload::ConfChange),
    };
    payload.map_err(|reason| Error::Fatal { reason: format!("cannot decode log entry {}: {reason}", entry.index) })
}

pub fn parse<M: protobuf::Message>(data: &Bytes) -> Result<M, String> {
    let mut message = M::new();
    message.merge_from_bytes(data).map(|()| message).map_err(|error| error.to_string())
}

fn conf_change_v2(change: ConfChange) -> ConfChangeV2 {
    let single =
        ConfChangeSingle { change_type: change.change_type, node_id: change.node_id, ..ConfChangeSingle::default() };
    ConfChangeV2 { changes: vec![single].into(), context: change.context, ..ConfChangeV2::default() }
}
