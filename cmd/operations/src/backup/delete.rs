//! Deletes backups, and frees their space. Everything blocks.

use std::collections::{BTreeMap, BTreeSet};

use backup::{Backup, Repository};
use reporting::{Context, Reporter, Result};

use super::{manifest::SavedVolume, restore::source::read_manifest};

pub struct Plan {
    /// The full IDs.
    pub ids: BTreeSet<String>,
    /// The clusters that lose their newest complete backup.
    pub newest_of_clusters: BTreeSet<String>,
    /// The volumes that no other backup has.
    pub last_copies: Vec<String>,
    /// The clusters that have no other backup.
    pub last_of_clusters: BTreeSet<String>,
    /// Whether some of the backups cannot be read, and so may have further last copies.
    pub has_unreadable: bool,
}

/// `prefixes` are the starts of IDs.
pub fn plan(repository: &Repository, prefixes: &[String]) -> Result<Plan> {
    let listing = repository.list()?;
    let mut ids = BTreeSet::new();
    let mut has_unreadable = false;
    for prefix in prefixes {
        // A damaged backup is named by its full ID, which `backup ls` shows.
        if listing.damaged.contains(prefix) {
            has_unreadable = true;
            ids.insert(prefix.clone());
        } else {
            ids.insert(listing.find(Some(prefix), None)?.id.clone());
        }
    }
    let (deleted, kept): (Vec<&Backup>, Vec<&Backup>) = listing.backups.iter().partition(|it| ids.contains(&it.id));
    let mut last_copies = BTreeMap::new();
    if let Some(first) = deleted.first() {
        let reader = repository.reader(first)?;
        let saved_volumes = |backup: &Backup| -> Option<Vec<SavedVolume>> {
            let volumes = read_manifest(&reader.of(backup), backup).ok()?.volumes;
            Some(volumes.into_iter().filter(|volume| volume.path.is_some()).collect())
        };
        for backup in &deleted {
            let volumes = saved_volumes(backup);
            has_unreadable |= volumes.is_none();
            for volume in volumes.unwrap_or_default() {
                last_copies.insert((backup.cluster.clone(), volume.name().to_owned()), volume.to_string());
            }
        }
        for backup in &kept {
            for volume in saved_volumes(backup).unwrap_or_default() {
                last_copies.remove(&(backup.cluster.clone(), volume.name().to_owned()));
            }
        }
    }
    let last_of_clusters = deleted.iter().filter(|backup| kept.iter().all(|other| other.cluster != backup.cluster));
    let complete = listing.backups.iter().filter(|backup| !backup.incomplete);
    let newest = BTreeMap::from_iter(complete.map(|backup| (&backup.cluster, &backup.id)));
    Ok(Plan {
        newest_of_clusters: newest.into_iter().filter(|(_, id)| ids.contains(*id)).map(|(it, _)| it.clone()).collect(),
        last_of_clusters: last_of_clusters.map(|backup| backup.cluster.clone()).collect(),
        last_copies: last_copies.into_values().collect(),
        ids,
        has_unreadable,
    })
}

impl Plan {
    /// An interruption leaves each backup whole or deleted. Any later prune frees the rest of the space.
    pub fn apply(&self, repository: &Repository, reporter: &Reporter) -> Result<()> {
        for id in &self.ids {
            repository.delete(id)?;
            reporter.info(format!("deleted backup {id:.8}"));
        }
        let pruned = reporter.during("freeing space", || repository.prune_now());
        if !pruned.context("the backups are deleted, but their space is not freed")? {
            reporter.warning("the repository is in use: the next scheduled backup or deletion frees the space");
        }
        Ok(())
    }
}
