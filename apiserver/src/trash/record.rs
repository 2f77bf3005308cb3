//! The trash's records in the replicated log. Pure.
//!
//! A record's body is its [`Entry`] as JSON, a tab, and for a deletion the encrypted object in base64.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hasher},
    io, iter,
    sync::Arc,
};

use api::cluster_api::{
    paths,
    trash::{self, DeletedObject},
};
use serde::{Deserialize, Serialize};
use store::Revision;

use crate::replicated_log::{
    Classifier, Policy,
    record::{Class, Header, Position, Record},
    snapshot::Snapshot,
};

/// Longer than any real chain of owners. References can form a cycle.
const MAX_CASCADE_DEPTH: usize = 8;
/// Base64 adds a third, and a compaction leaves three quarters of the log, of which users' deletions get at least half.
const LOG_BYTES_PER_STORE_BYTE: usize = 4;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Entry {
    Deletion(Box<Deletion>),
    /// This attempt at a deletion was not committed.
    Retraction {
        attempt: u64,
        deleted_with: String,
    },
    /// Covers the deletions of these UIDs at earlier revisions, and what the Namespaces among them took with them. A
    /// restore can bring a UID back, to be deleted again.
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
    /// The size of the store, with its overhead. The writer sets it.
    #[serde(default)]
    pub store_bytes: usize,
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

/// Stands for a UID in an index, in a tenth of the memory. Servers draw UIDs at random, so none collide.
pub fn digest(uid: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(uid.as_bytes());
    hasher.finish()
}

/// What the records so far have purged.
#[derive(Clone, Default)]
pub struct TrashPolicy {
    /// By the [`digest`] of a UID: the revision of its latest purge.
    purged: Arc<HashMap<u64, Revision>>,
    all_purged_before: Revision,
    pub highest_revision: Revision,
    /// The largest store that an object was deleted from.
    store_bytes: usize,
}

impl TrashPolicy {
    pub fn is_purged(&self, object: &DeletedObject, revision: Revision) -> bool {
        let covers = |uid: &str| self.purged.get(&digest(uid)).is_some_and(|purged| revision < *purged);
        revision < self.all_purged_before || covers(&object.uid) || object.purged_with().is_some_and(covers)
    }
}

impl Policy for TrashPolicy {
    const NAME: &'static str = trash::DIRECTORY;
    const REPLICATION_PATH: &'static str = paths::TRASH_REPLICATION;
    /// Each page costs an `fsync`, and is in memory several times.
    const PAGE_BYTES: usize = 512 << 10;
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
            Some((Entry::Deletion(deletion), _)) => !self.is_purged(&deletion.summary, revision),
            _ => revision >= self.all_purged_before,
        }
    }

    fn observe(&mut self, record: &Record<'_>) -> bool {
        let revision = record.header.revision;
        self.highest_revision = self.highest_revision.max(revision);
        let mut covers_more = false;
        let mut raise = |before: &mut Revision| {
            covers_more |= revision > *before;
            *before = revision.max(*before);
        };
        match decode(record) {
            Some((Entry::Purge(uids), _)) => {
                let purged = Arc::make_mut(&mut self.purged);
                uids.iter().for_each(|uid| raise(purged.entry(digest(uid)).or_default()));
            }
            Some((Entry::PurgeAll, _)) => raise(&mut self.all_purged_before),
            Some((Entry::Deletion(deletion), _)) => self.store_bytes = self.store_bytes.max(deletion.store_bytes),
            _ => {}
        }
        covers_more
    }

    /// One command can delete the whole store.
    fn needed_bytes(&self) -> usize {
        self.store_bytes.saturating_mul(LOG_BYTES_PER_STORE_BYTE)
    }

    /// What a controller removed after another deletion counts as part of that deletion.
    fn classifier(log: &Snapshot) -> io::Result<Classifier> {
        // Only the few deletions that took others with them are kept in memory.
        let mut parents = HashSet::new();
        log.for_each(|record| parents.extend(deleted_with(record)))?;
        let mut causes: HashMap<u64, (Class, u64)> = HashMap::new();
        log.for_each(|record| {
            if let Some((Entry::Deletion(deletion), _)) = decode(record)
                && parents.contains(&digest(&deletion.summary.uid))
            {
                let DeletedObject { uid, deleted_with, .. } = &deletion.summary;
                causes.entry(digest(uid)).or_insert((record.header.class, digest(deleted_with)));
            }
        })?;
        Ok(Box::new(move |record| {
            let cause = deleted_with(record).and_then(|parent| causes.get(&parent));
            let chain = iter::successors(cause, |(_, parent)| causes.get(parent));
            chain.take(MAX_CASCADE_DEPTH).map(|(class, _)| *class).fold(record.header.class, Class::min)
        }))
    }
}

fn deleted_with(record: &Record<'_>) -> Option<u64> {
    match decode(record)? {
        (Entry::Deletion(deletion), _) => Some(digest(&deletion.summary.deleted_with)),
        (Entry::Retraction { deleted_with, .. }, _) => Some(digest(&deleted_with)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
