//! Describes backups, and selects among them. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use rustic_core::{TreeId, repofile::SnapshotFile};

use crate::{Error, Result};

/// Marks our snapshots. Those of other programs in the same repository are left alone.
pub(crate) const TAG: &str = "minik8s";
pub(crate) const SCHEDULED_TAG: &str = "scheduled";
/// As restic prints IDs.
const SHORT_ID_LENGTH: usize = 8;

#[derive(Debug, Clone)]
pub struct NewBackup {
    pub cluster: String,
    pub time: Timestamp,
    /// Only scheduled backups expire.
    pub scheduled: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backup {
    pub id: String,
    pub cluster: String,
    pub time: Timestamp,
    pub scheduled: bool,
    pub files: u64,
    pub bytes: u64,
    /// The compressed size of the data that no earlier backup had.
    pub added_bytes: u64,
    pub(crate) tree: TreeId,
}

impl Backup {
    pub fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LENGTH).unwrap_or(&self.id)
    }

    pub(crate) fn of(snapshot: SnapshotFile) -> Backup {
        let summary = snapshot.summary.as_ref();
        Backup {
            id: snapshot.id.to_hex().as_str().to_owned(),
            time: snapshot.time.timestamp(),
            scheduled: snapshot.tags.contains(SCHEDULED_TAG),
            files: summary.map_or(0, |summary| summary.total_files_processed),
            bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
            added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
            tree: snapshot.tree,
            cluster: snapshot.hostname,
        }
    }
}

#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The IDs of the backups whose description cannot be read.
    pub damaged: Vec<String>,
}

impl Listing {
    pub(crate) fn by_id(&self, prefix: &str) -> Result<&Backup> {
        let matches = |id: &str| !prefix.is_empty() && id.starts_with(prefix);
        if let Some(id) = self.damaged.iter().find(|id| matches(id)) {
            return Err(Error::corrupt(format!("snapshots/{id}")));
        }
        match Vec::from_iter(self.backups.iter().filter(|backup| matches(&backup.id)))[..] {
            [backup] => Ok(backup),
            [] => Err(needs_id(&format!("there is no backup {prefix:?}"))),
            _ => Err(needs_id(&format!("several backups start with {prefix:?}"))),
        }
    }

    pub(crate) fn latest(&self, cluster: Option<&str>) -> Result<&Backup> {
        if let Some(id) = self.damaged.first() {
            return Err(needs_id(&format!("backup {id} is damaged, and may be the latest")));
        }
        if self.backups.is_empty() {
            return Err(Error::Invalid("the repository has no backups".to_owned()));
        }
        if cluster.is_none() && BTreeSet::from_iter(self.backups.iter().map(|backup| &backup.cluster)).len() > 1 {
            return Err(needs_id("the repository has backups of several clusters"));
        }
        let latest = self.backups.iter().rfind(|backup| cluster.is_none_or(|cluster| backup.cluster == cluster));
        latest.ok_or_else(|| needs_id("the repository has only backups of other clusters"))
    }

    /// The scheduled backups of `latest`'s cluster beyond `keep`. `latest` stays even if the clock was set back.
    pub(crate) fn expired(&self, latest: &Backup, keep: usize) -> Vec<&Backup> {
        let counts = |backup: &&Backup| backup.scheduled && backup.cluster == latest.cluster && backup.id != latest.id;
        self.backups.iter().rev().filter(counts).skip(keep.saturating_sub(1)).collect()
    }
}

fn needs_id(problem: &str) -> Error {
    Error::Invalid(format!("{problem}: choose an ID from `minik8s backup ls`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of an ID is its cluster. `a0` is a manual backup.
    fn listing() -> Listing {
        let backup = |id: &str| Backup {
            id: id.to_owned(),
            cluster: id[..1].to_owned(),
            scheduled: id != "a0",
            ..Backup::default()
        };
        Listing { backups: ["a0", "b1", "a1", "a2", "a3", "b2"].map(backup).into(), damaged: Vec::new() }
    }

    #[test]
    fn ambiguous_selection_is_refused() {
        let mut listing = listing();
        assert_eq!(listing.latest(Some("a")).unwrap().id, "a3");
        assert!(listing.latest(None).is_err() && listing.latest(Some("c")).is_err());
        assert!(["", "a", "c"].iter().all(|id| listing.by_id(id).is_err()));
        listing.damaged.push("a4".to_owned());
        assert!(listing.latest(Some("a")).is_err() && listing.by_id("a3").is_ok());
    }

    #[test]
    fn only_scheduled_backups_of_the_cluster_expire() {
        let listing = listing();
        for (latest, keep, expected) in [("a3", 3, ""), ("a3", 2, "a1"), ("a3", 1, "a2 a1"), ("a1", 2, "a2")] {
            let expired = listing.expired(listing.by_id(latest).unwrap(), keep);
            assert_eq!(Vec::from_iter(expired.iter().map(|backup| backup.short_id())).join(" "), expected);
        }
    }
}
