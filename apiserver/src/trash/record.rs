//! The trash's records in the replicated log. Pure.
//!
//! A record's body is its [`Entry`] as JSON, a tab, and for a deletion the encrypted object in base64.

use std::{collections::HashMap, io, iter};

use api::cluster_api::{paths, trash::DeletedObject};
use serde::{Deserialize, Serialize};
use store::Revision;

use crate::replicated_log::{
    Policy,
    log::Snapshot,
    record::{Class, Header, Position, Record},
};

/// Longer than any real chain of owners. References can form a cycle.
const MAX_CASCADE_DEPTH: usize = 8;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Entry {
    Deletion(Box<Deletion>),
    /// This attempt at a deletion was not committed.
    Retraction {
        attempt: u64,
        deleted_with: String,
    },
    /// Covers the deletions of these UIDs at earlier revisions. A restore can bring a UID back, to be deleted again.
    Purge(Vec<String>),
    /// Covers all records of earlier revisions.
    PurgeAll,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Deletion {
    /// Random.
    pub attempt: u64,
    pub key: String,
    pub resource_version: Revision,
    /// Its time and revision are in the header.
    pub summary: DeletedObject,
}

/// A record that lacks its position and time.
pub struct Draft {
    pub entry: Entry,
    pub sealed: String,
    pub revision: Revision,
    pub class: Class,
    /// The namespace whose share of the log the record takes.
    pub namespace: String,
}

impl Draft {
    pub fn purge(entry: Entry, revision: Revision) -> Draft {
        Draft { entry, sealed: String::new(), revision, class: Class::Purge, namespace: String::new() }
    }

    pub fn encode(&self, position: Position, time: i64, out: &mut Vec<u8>) {
        let header = Header {
            position,
            revision: self.revision,
            time,
            class: self.class,
            repeat_of: 0,
            is_redacted: false,
            resource: "",
            namespace: &self.namespace,
            namespace_uid: "",
        };
        header.encode(out);
        serde_json::to_writer(&mut *out, &self.entry).expect("an entry is plain data");
        out.push(b'\t');
        out.extend_from_slice(self.sealed.as_bytes());
        out.push(b'\n');
    }
}

/// Returns a record's entry and its encrypted object, unless it is damaged.
pub fn decode<'a>(record: &Record<'a>) -> Option<(Entry, &'a str)> {
    let (json, sealed) = record.body.split_once('\t')?;
    Some((serde_json::from_str(json).ok()?, sealed))
}

/// The name that an object's ciphertext is bound to.
pub fn secret_name(uid: &str) -> String {
    format!("deleted object {uid}")
}

/// What the records so far have purged.
#[derive(Clone, Default)]
pub struct TrashPolicy {
    /// By UID: the revision of its latest purge.
    purged: HashMap<String, Revision>,
    all_purged_before: Revision,
    pub highest_revision: Revision,
}

impl TrashPolicy {
    pub fn is_purged(&self, uid: &str, revision: Revision) -> bool {
        revision < self.all_purged_before || self.purged.get(uid).is_some_and(|purged| revision < *purged)
    }
}

impl Policy for TrashPolicy {
    const NAME: &'static str = "trash";
    const REPLICATION_PATH: &'static str = paths::TRASH_REPLICATION;
    /// Each page costs a connection, an `fsync` and the reading of a segment.
    const PAGE_BYTES: usize = 2 << 20;
    const IS_DURABLE: bool = true;

    fn may_store(&self, record: &Record<'_>) -> bool {
        let Header { class, revision, .. } = record.header;
        if class == Class::Purge {
            return true;
        }
        if self.purged.is_empty() {
            return revision >= self.all_purged_before;
        }
        match decode(record) {
            Some((Entry::Deletion(deletion), _)) => !self.is_purged(&deletion.summary.uid, revision),
            _ => revision >= self.all_purged_before,
        }
    }

    fn observe(&mut self, record: &Record<'_>) -> bool {
        let Header { class, revision, .. } = record.header;
        self.highest_revision = self.highest_revision.max(revision);
        if class != Class::Purge {
            return false;
        }
        let mut covers_more = false;
        let mut raise = |before: &mut Revision| {
            covers_more |= revision > *before;
            *before = revision.max(*before);
        };
        match decode(record) {
            Some((Entry::Purge(uids), _)) => {
                uids.into_iter().for_each(|uid| raise(self.purged.entry(uid).or_default()))
            }
            Some((Entry::PurgeAll, _)) => raise(&mut self.all_purged_before),
            _ => {}
        }
        covers_more
    }

    /// What a controller removed after another deletion counts as part of that deletion.
    fn reclassify(log: &Snapshot) -> io::Result<HashMap<Position, Class>> {
        let mut causes: HashMap<String, (Class, String)> = HashMap::new();
        let mut dependents = Vec::new();
        log.for_each(|record| {
            let Header { position, class, .. } = record.header;
            let deleted_with = match decode(record) {
                Some((Entry::Deletion(deletion), _)) => {
                    let DeletedObject { uid, deleted_with, .. } = deletion.summary;
                    causes.entry(uid).or_insert((class, deleted_with.clone()));
                    deleted_with
                }
                Some((Entry::Retraction { deleted_with, .. }, _)) => deleted_with,
                _ => return,
            };
            dependents.push((position, class, deleted_with));
        })?;
        let inherited = |(position, class, deleted_with): (Position, Class, String)| {
            let chain = iter::successors(causes.get(&deleted_with), |(_, deleted_with)| causes.get(deleted_with));
            let best = chain.take(MAX_CASCADE_DEPTH).map(|(class, _)| *class).min()?;
            (best < class).then_some((position, best))
        };
        Ok(dependents.into_iter().filter_map(inherited).collect())
    }
}

#[cfg(test)]
mod tests;
