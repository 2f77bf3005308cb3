//! Finds the latest backup that has each volume, whichever node had it then. Everything blocks.

use std::sync::Arc;

use backup::{Reader, Repository};
use jiff::Timestamp;
use reporting::{Error, Reporter, Result, one_line};

use crate::backup::{
    manifest::SavedVolume,
    restore::source::{read_manifest, warn_of_earlier_generation},
};

pub struct OpenBackup {
    pub id: String,
    pub time: Timestamp,
    pub reader: Arc<Reader>,
}

pub struct Backups {
    /// The newest first. Never empty.
    opened: Vec<OpenBackup>,
    /// The cluster's current volumes. Those that a backup has have a `path` and an `earlier_backup`.
    pub volumes: Vec<SavedVolume>,
}

impl Backups {
    /// Searches backwards from the backup `id`, or else from the latest one of `cluster`.
    pub fn find(
        repository: &Repository,
        id: Option<&str>,
        cluster: &str,
        mut volumes: Vec<SavedVolume>,
        reporter: &Reporter,
    ) -> Result<Backups> {
        let listing = repository.list()?;
        let latest = listing.find(id, Some(cluster))?;
        if id.is_none() {
            listing.check_date(latest, Timestamp::now())?;
            warn_of_earlier_generation(&listing, latest, reporter);
        }
        let latest_reader = repository.reader(latest)?;
        let mut opened = Vec::new();
        for backup in std::iter::once(latest).chain(listing.before(latest)) {
            let reader = Arc::new(latest_reader.of(backup));
            let may_have = |it: &SavedVolume| {
                backup.may_have(it.name()) || it.restored_from().is_some_and(|name| backup.may_have(name))
            };
            let wanted = Vec::from_iter(volumes.iter_mut().filter(|it| it.path.is_none() && may_have(it)));
            if !wanted.is_empty() {
                // The failure may be temporary, and must not silently select older data.
                let manifest = read_manifest(&reader, backup).map_err(|error| {
                    Error::message(format!("{}; try again, or choose another with --backup", one_line(&error)))
                })?;
                for volume in wanted {
                    volume.take_data_from(&manifest, backup.short_id());
                }
            }
            opened.push(OpenBackup { id: backup.short_id().to_owned(), time: backup.time, reader });
        }
        Ok(Backups { opened, volumes })
    }

    pub fn of(&self, volume: &SavedVolume) -> Option<&OpenBackup> {
        self.opened.iter().find(|backup| volume.earlier_backup.as_ref() == Some(&backup.id))
    }

    /// Any reader serves a volume without data.
    pub fn reader_of(&self, volume: &SavedVolume) -> &Arc<Reader> {
        &self.of(volume).unwrap_or(&self.opened[0]).reader
    }
}

#[cfg(test)]
mod tests {
    use backup::Storage;

    use super::*;
    use crate::{
        backup::{manifest::VOLUME, restore::source::tests::back_up},
        cluster::reference,
    };

    #[test]
    fn each_volume_comes_from_the_latest_backup_of_this_cluster_that_has_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let storage = Storage::directory(dir.path().into());
        let repository = Repository::open_or_init(&storage, "passphrase").expect("created");
        back_up(&repository, "own", 1, "c");
        back_up(&repository, "own", 2, "bc");
        back_up(&repository, "other", 3, "");
        let volumes = ["a", "b", "c"]
            .map(|name| SavedVolume { persistent_volume: reference(VOLUME, "", name), ..SavedVolume::default() });
        let backups = Backups::find(&repository, None, "own", volumes.into(), &Reporter::to_log()).expect("found");
        let times = backups.volumes.iter().map(|volume| backups.of(volume).map(|backup| backup.time.as_second()));
        assert_eq!(Vec::from_iter(times), [Some(2), Some(1), None]);
    }
}
