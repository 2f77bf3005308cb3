//! The recent changes of host owners, which spare each new host a write of the whole record. Pure.
//!
//! A batch of changes names the record that it extends by its digest. So it has no effect on a record that was written
//! since, whether by this controller, by one that keeps no journal, or by an administrator.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Namespace;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::namespace_annotation;

/// On [`JOURNAL_NAMESPACE`]: a [`Journal`], as JSON.
pub const JOURNAL_ANNOTATION: &str = shared::annotations::HOST_OWNER_CHANGES;

/// It cannot be deleted, all nodes watch it, and it has no large annotation that each write would repeat.
pub const JOURNAL_NAMESPACE: &str = "kube-node-lease";

/// The new owner of each host, or `None` for one that is free again.
pub type OwnerChanges = BTreeMap<String, Option<String>>;

/// At most two batches, the older first. That one is for a reader whose watch has not delivered the new record yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Journal(Vec<Batch>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Batch {
    /// The digest of the record that the changes apply to.
    base: String,
    /// The Unix time of the first change.
    started: i64,
    owners: OwnerChanges,
}

impl Journal {
    /// A journal that is missing or invalid is empty.
    pub fn of(namespaces: &[Arc<Namespace>]) -> Journal {
        Journal::text(namespaces).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub fn text(namespaces: &[Arc<Namespace>]) -> Option<&str> {
        namespace_annotation(namespaces, JOURNAL_NAMESPACE, JOURNAL_ANNOTATION)
    }

    /// Returns the `base` under which a journal names a record.
    pub fn digest(record: &str) -> String {
        hex::encode(Sha256::digest(record))
    }

    /// Returns all changes since a record.
    pub fn changes_since(&self, base: &str) -> OwnerChanges {
        let mut changes = OwnerChanges::new();
        for batch in self.0.iter().skip_while(|batch| batch.base != base) {
            changes.extend(batch.owners.clone());
        }
        changes
    }

    /// Returns the Unix time at which the last batch began.
    pub fn started(&self) -> Option<i64> {
        self.0.last().map(|batch| batch.started)
    }

    /// Returns the value of [`JOURNAL_ANNOTATION`] in which `owners` are all changes since a record.
    pub fn with_changes(&self, base: &str, owners: OwnerChanges, now: i64) -> String {
        let started = self.0.last().filter(|batch| batch.base == base).map_or(now, |batch| batch.started);
        let previous = self.0.iter().rfind(|batch| batch.base != base).cloned();
        let current = Batch { base: base.to_owned(), started, owners };
        json!(Journal(previous.into_iter().chain([current]).collect())).to_string()
    }
}
