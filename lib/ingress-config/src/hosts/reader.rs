//! Follows the record of host owners and its journal, and parses neither again while it is unchanged. Pure.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::api::{core::v1::Namespace, networking::v1::IngressClass};

use super::{HostOwners, Journal, OwnerChanges, Sharing, record_or_copy};

#[derive(Default)]
pub struct RecordReader {
    record: Option<String>,
    /// The digest of `record`.
    digest: String,
    journal: Option<String>,
    /// The journal's changes that `owners` has on top of `record`.
    applied: OwnerChanges,
    owners: Arc<HostOwners>,
}

#[derive(Debug, Default)]
pub struct RecordUpdate {
    /// Whether the record had to be parsed.
    pub is_parsed: bool,
    /// The hosts that have another owner than before. Shared ones may be left out.
    pub changed_hosts: BTreeSet<String>,
}

impl RecordReader {
    /// Of the namespaces, only those that [`super::holds_record`] names are needed.
    pub fn update(&mut self, classes: &[Arc<IngressClass>], namespaces: &[Arc<Namespace>]) -> RecordUpdate {
        let record = record_or_copy(classes, namespaces);
        let journal = Journal::text(namespaces);
        if record != self.record.as_deref() || record.is_some() && Sharing::of(classes) != self.owners.sharing {
            return self.parse(classes, namespaces);
        }
        if record.is_none() || journal == self.journal.as_deref() {
            return RecordUpdate::default();
        }
        let changes = Journal::of(namespaces).changes_since(&self.digest);
        // Only the record has the owner that a withdrawn change replaced.
        if self.applied.keys().any(|host| !changes.contains_key(host)) {
            return self.parse(classes, namespaces);
        }
        let changed = changes.iter().filter(|(host, owner)| self.owners.recorded_owner(host) != owner.as_deref());
        let changed_hosts = changed.map(|(host, _)| host.clone()).collect();
        self.owners_mut().apply(&changes);
        self.applied = changes;
        self.journal = journal.map(str::to_owned);
        RecordUpdate { is_parsed: false, changed_hosts }
    }

    /// Returns what [`HostOwners::stored`] does for the objects of the last update.
    pub fn owners(&self) -> &Arc<HostOwners> {
        &self.owners
    }

    /// Returns the [`Journal::digest`] of the record.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// Returns the changes that only the journal has.
    pub fn journaled(&self) -> &OwnerChanges {
        &self.applied
    }

    pub(super) fn owners_mut(&mut self) -> &mut HostOwners {
        Arc::make_mut(&mut self.owners)
    }

    fn parse(&mut self, classes: &[Arc<IngressClass>], namespaces: &[Arc<Namespace>]) -> RecordUpdate {
        let record = record_or_copy(classes, namespaces);
        let digest = record.map(Journal::digest).unwrap_or_default();
        let applied = Journal::of(namespaces).changes_since(&digest);
        let mut owners = HostOwners::parse(record, classes);
        owners.apply(&applied);
        let changed_hosts = owners.changed_hosts(&self.owners);
        *self = RecordReader {
            record: record.map(str::to_owned),
            digest,
            journal: Journal::text(namespaces).map(str::to_owned),
            applied,
            owners: Arc::new(owners),
        };
        RecordUpdate { is_parsed: true, changed_hosts }
    }
}
