//! Keeps a cluster's latest keys and revocations in its repository, and finds them for a restore. Everything blocks.

use std::{collections::BTreeSet, path::Path};

use apiserver::Snapshot;
use backup::{Backup, KeyVersion, Reader, Repository};
use reporting::{Error, Reporter, Result, one_line};

use super::manifest::SNAPSHOT_FILE;
use crate::snapshot::restore::RestoreMode;

/// Saves a cluster's [credentials](Snapshot::credentials), unless the repository has them or none was ever revoked.
pub fn save(repository: &Repository, cluster: &str, credentials: &Snapshot) -> Result<()> {
    let trust = credentials.trust_version().map_err(Error::library)?;
    if trust == 0 {
        return Ok(());
    }
    let summary = credentials.summary();
    let mut archive = Vec::new();
    credentials.write_to(&mut archive)?;
    let owner = owner(cluster, summary.is_copy.then_some(summary.generation));
    Ok(repository.save_keys(&owner, KeyVersion { generation: summary.generation, trust }, &archive)?)
}

/// Returns the credentials that may be newer than those of a backup: the saved ones, and those of the last later backup
/// of each generation. A damaged backup is the usual reason to restore an earlier one, and is only reported: each
/// backup also saves its revocations in the key snapshot.
pub fn read_later(
    repository: &Repository,
    id: &str,
    reader: &Reader,
    mode: RestoreMode,
    reporter: &Reporter,
) -> Result<Vec<Snapshot>> {
    let listing = repository.list()?;
    let restored = listing.find(Some(id), None)?;
    let copy_generation = |backup: &Backup| backup.generation().filter(|_| backup.is_of_copy());
    let saved = read_saved(repository, &owner(&restored.cluster, copy_generation(restored)));
    if let Err(error) = &saved {
        mode.skip_revocations("the repository's key snapshot", error, reporter)?;
    }
    let mut found = saved.unwrap_or_default();
    let mut generations = BTreeSet::new();
    for backup in listing.backups.iter().rev().take_while(|backup| backup.id != restored.id) {
        let is_same_cluster =
            backup.cluster == restored.cluster && copy_generation(backup) == copy_generation(restored);
        if !is_same_cluster || generations.contains(&backup.generation()) {
            continue;
        }
        match read_backup(&reader.of(backup)) {
            Ok(credentials) => {
                generations.insert(backup.generation());
                found.push(credentials);
            }
            Err(error) => {
                reporter.warning(format!("cannot read the later backup {}: {}", backup.short_id(), one_line(&error)))
            }
        }
    }
    Ok(found)
}

fn read_saved(repository: &Repository, owner: &str) -> Result<Vec<Snapshot>> {
    let mut found = Vec::new();
    for archive in repository.read_keys(owner)? {
        found.push(Snapshot::read_credentials(archive.as_slice())?);
    }
    Ok(found)
}

fn read_backup(reader: &Reader) -> Result<Snapshot> {
    Ok(Snapshot::read_credentials(reader.open(Path::new(SNAPSHOT_FILE))?)?)
}

/// A restored copy must not replace its original's keys.
fn owner(cluster: &str, copy_generation: Option<u64>) -> String {
    match copy_generation {
        Some(generation) => format!("{cluster}-copy-{generation}"),
        None => cluster.to_owned(),
    }
}
