//! Describes backups, and selects among them. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use rustic_core::{TreeId, repofile::SnapshotFile};

use crate::{Error, MissingVolume, Result, Volumes};

/// Marks our snapshots. Those of other programs in the same repository are left alone.
pub(crate) const TAG: &str = "minik8s";
/// Takes the place of [`TAG`], so that an earlier release neither restores nor counts a backup that lacks volumes.
pub(crate) const INCOMPLETE_TAG: &str = "minik8s-incomplete";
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
    pub incomplete: bool,
    /// `None` for a backup of an earlier release.
    pub(crate) volumes: Option<Volumes>,
    pub(crate) tree: TreeId,
}

impl Backup {
    pub fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LENGTH).unwrap_or(&self.id)
    }

    pub fn missing_volumes(&self) -> &[MissingVolume] {
        self.volumes.as_ref().map_or(&[], |volumes| &volumes.missing)
    }

    /// Whether the backup has the data of a PersistentVolume, or does not say.
    pub fn may_have(&self, volume: &str) -> bool {
        self.volumes.as_ref().is_none_or(|volumes| volumes.saved.iter().any(|saved| saved == volume))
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
            incomplete: snapshot.tags.contains(INCOMPLETE_TAG),
            volumes: snapshot.description.as_deref().and_then(Volumes::from_description),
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
    /// Finds a backup by the start of its ID, or else the latest one of `cluster`, or of the only cluster.
    pub fn find(&self, id: Option<&str>, cluster: Option<&str>) -> Result<&Backup> {
        id.map_or_else(|| self.latest(cluster), |id| self.by_id(id))
    }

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

    /// Returns the backups of a backup's cluster that precede it, the newest first.
    pub fn before<'a>(&'a self, backup: &'a Backup) -> impl Iterator<Item = &'a Backup> {
        let from_backup = self.backups.iter().rev().skip_while(move |it| it.id != backup.id);
        from_backup.skip(1).filter(move |it| it.cluster == backup.cluster)
    }

    /// Returns the scheduled backups of `latest`'s cluster, except for these:
    ///
    /// - the newest `keep`, and for each volume that one of them lacks, the newest earlier backup that has it
    /// - the newest `keep` complete ones
    ///
    /// A restored volume keeps a backup for each of its names: the former one may still belong to another claim.
    ///
    /// `latest` counts as the newest even if the clock was set back.
    pub(crate) fn expired(&self, latest: &Backup, keep: usize) -> Vec<&Backup> {
        let counts = |backup: &&Backup| backup.scheduled && backup.cluster == latest.cluster && backup.id != latest.id;
        let others = self.backups.iter().rev().filter(counts);
        let newest_first: Vec<&Backup> = [latest].into_iter().chain(others.clone()).collect();
        let complete = newest_first.iter().filter(|backup| !backup.incomplete);
        let mut kept: BTreeSet<&str> = complete.take(keep).map(|backup| backup.id.as_str()).collect();
        for (position, backup) in newest_first.iter().enumerate().take(keep) {
            kept.insert(&backup.id);
            for name in backup.missing_volumes().iter().flat_map(MissingVolume::names) {
                let last_copy = newest_first[position + 1..].iter().find(|earlier| earlier.may_have(name));
                kept.extend(last_copy.map(|earlier| earlier.id.as_str()));
            }
        }
        others.filter(|backup| !kept.contains(backup.id.as_str())).collect()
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

    /// Each letter of a run is a volume: in lower case if it was saved, and in upper case if it is missing. The
    /// volume `r` was restored from `o`.
    fn retained_after(runs: &str, keep: usize) -> String {
        let mut listing = Listing::default();
        for (index, run) in runs.split(' ').enumerate() {
            let saved = run.matches(char::is_lowercase).map(str::to_owned).collect();
            let missing = |name: &str| MissingVolume {
                volume: name.to_lowercase(),
                restored_from: (name == "R").then(|| "o".to_owned()),
                ..MissingVolume::default()
            };
            let missing = Vec::from_iter(run.matches(char::is_uppercase).map(missing));
            let latest = Backup {
                id: index.to_string(),
                scheduled: true,
                incomplete: !missing.is_empty(),
                volumes: Some(Volumes { saved, missing }),
                ..Backup::default()
            };
            listing.backups.push(latest.clone());
            let expired = Vec::from_iter(listing.expired(&latest, keep).into_iter().cloned());
            listing.backups.retain(|backup| !expired.contains(backup));
        }
        Vec::from_iter(listing.backups.iter().map(Backup::short_id)).join(" ")
    }

    #[test]
    fn incomplete_backups_expire_but_displace_no_complete_one_and_no_last_copy() {
        for (runs, expected) in [
            ("ab ab aB aB aB aB aB", "0 1 5 6"),
            ("aB aB aB aB aB", "3 4"),
            ("ab aB aB ab ab", "3 4"),
            // The last copy of `c` is in an incomplete backup, which stays until `c` is saved again or deleted.
            ("ab aBc aBc aBC aBC aBC aBC", "0 2 5 6"),
            ("ab aBc aBC aBC aBC aBc", "0 1 4 5"),
            ("ab aBc aBC aBC aBC aB aB", "0 5 6"),
        ] {
            assert_eq!(retained_after(runs, 2), expected, "{runs}");
        }
    }

    #[test]
    fn restored_volume_keeps_the_last_copy_under_its_former_name() {
        for (runs, expected) in [
            ("oB oB RB RB RB RB", "1 4 5"),
            ("oB RB RB rB rB", "3 4"),
            // `o` still exists, and its backups do not replace the last copy of `r`.
            ("orB oRB oRB oRB oRB oRB", "0 3 4 5"),
        ] {
            assert_eq!(retained_after(runs, 2), expected, "{runs}");
        }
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
