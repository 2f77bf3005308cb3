//! Turns records into the JSON of a [`Trash`], in pieces. All functions block.

use std::{collections::HashSet, io, ops::Range, sync::Arc, vec};

use api::cluster_api::trash::{DeletedObject, RecordId, Trash};
use kinds::status::Status;
use serde_json::Value;

use super::{
    capture::Stored,
    record::{self, Deletion, Entry, TrashPolicy},
};
use crate::{
    replicated_log::{
        record::{Position, Record},
        snapshot::Snapshot,
    },
    storage::{Storage, codec},
};

/// Of a list's response.
const CHUNK_BYTES: usize = 64 << 10;
/// A read returns this much of the log, and up to one block more.
const READ_BYTES: usize = 256 << 10;

/// What hides a record.
pub struct Filter {
    pub storage: Arc<Storage>,
    /// A full disk can delay the removal of purged records.
    pub purges: TrashPolicy,
}

impl Filter {
    /// Returns the deletion and its encrypted object, unless it is purged, or the store has the object.
    fn deletion<'a>(&self, record: &Record<'a>) -> Option<(Deletion, &'a str)> {
        let (Entry::Deletion(mut deletion), sealed) = record::decode(record)? else { return None };
        let Deletion { key, summary, .. } = &mut *deletion;
        let Position { origin, sequence } = record.header.position;
        summary.record = Some(RecordId { origin, sequence });
        summary.revision = record.header.revision;
        summary.time = record.header.time;
        let is_hidden = self.purges.is_purged(summary, summary.revision)
            || Stored::is_alive(&self.storage.store.snapshot(), key.as_bytes(), &summary.uid);
        (!is_hidden).then_some((*deletion, sealed))
    }

    /// Returns some of the wanted deletions with their objects, and names the rest.
    pub fn read(&self, log: &Snapshot, wanted: &[RecordId]) -> io::Result<Trash> {
        let mut trash = Trash::default();
        let wanted = wanted.iter().map(position).collect();
        let remaining = log.find(wanted, READ_BYTES, |record| {
            let Some((deletion, sealed)) = self.deletion(record) else { return };
            match self.open(&deletion, sealed) {
                Ok(object) => trash.objects.push(DeletedObject { object: Some(object), ..deletion.summary }),
                Err(error) => {
                    let DeletedObject { kind, name, .. } = deletion.summary;
                    trash.warnings.push(format!("{kind} {name:?} is damaged: {}", error.message));
                }
            }
        })?;
        trash.remaining.extend(remaining.into_iter().map(|it| RecordId { origin: it.origin, sequence: it.sequence }));
        Ok(trash)
    }

    fn open(&self, deletion: &Deletion, sealed: &str) -> Result<Value, Status> {
        let Deletion { summary, resource_version, .. } = deletion;
        let value = self.storage.store.unwrap_external(&record::secret_name(&summary.uid), sealed)?;
        let mut object = codec::decode(&value, *resource_version).map_err(Status::internal)?;
        object["apiVersion"] = summary.api_version.as_str().into();
        object["kind"] = summary.kind.as_str().into();
        Ok(object)
    }
}

pub fn position(record: &RecordId) -> Position {
    Position { origin: record.origin, sequence: record.sequence }
}

/// Each object's latest attempt at a deletion that is not known to have failed, oldest first.
pub struct Listing {
    log: Arc<Snapshot>,
    found: vec::IntoIter<Found>,
    has_written: bool,
}

/// All that a list keeps in memory of an object.
struct Found {
    uid: u64,
    revision: u64,
    /// With `sequence`, orders the records of one revision. The low bits are enough for that.
    time: u32,
    sequence: u32,
    /// The record's place in the snapshot, without its object.
    range: Range<usize>,
}

impl Found {
    fn order(&self) -> (u64, u32, u32) {
        (self.revision, self.time, self.sequence)
    }
}

impl Listing {
    pub fn of(log: &Arc<Snapshot>) -> io::Result<Listing> {
        let mut retracted = HashSet::new();
        let mut found = Vec::new();
        // A retraction follows its deletion in the log, so it is visited before.
        log.for_each_with_offset(|offset, record| match record::decode(record) {
            Some((Entry::Deletion(deletion), sealed)) if !retracted.contains(&deletion.attempt) => found.push(Found {
                uid: record::digest(&deletion.summary.uid),
                revision: record.header.revision,
                time: record.header.time as u32,
                sequence: record.header.position.sequence as u32,
                range: offset..offset + record.line.len() - sealed.len() - 1,
            }),
            Some((Entry::Retraction { attempt, .. }, _)) => _ = retracted.insert(attempt),
            _ => {}
        })?;
        found.sort_unstable_by(|a, b| (a.uid, b.order()).cmp(&(b.uid, a.order())));
        found.dedup_by_key(|found| found.uid);
        found.sort_unstable_by_key(Found::order);
        Ok(Listing { log: log.clone(), found: found.into_iter(), has_written: false })
    }

    /// Returns the next elements of the array `objects`, or nothing at its end.
    pub fn next_chunk(&mut self, filter: &Filter) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(found) = self.found.next()
        {
            let line = self.log.read(found.range)? + "\n";
            if let Some((deletion, _)) = Record::parse(&line).and_then(|record| filter.deletion(&record)) {
                if self.has_written {
                    chunk.push(b',');
                }
                self.has_written = true;
                serde_json::to_writer(&mut chunk, &deletion.summary)?;
            }
        }
        Ok(chunk)
    }
}
