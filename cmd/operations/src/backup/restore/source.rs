//! The backup that is restored, with the earlier ones that have the volumes it lacks. Everything blocks.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{Backup, Listing, Reader, Repository};
use reporting::{Cause, Context, Reporter, Result, bail, one_line};
use utils::text::{escape, size};

use super::Scope;
use crate::backup::{
    manifest::{MANIFEST_FILE, Manifest, SavedVolume},
    rewritten,
};

/// More than a schedule keeps by default. The search for former volumes reads the manifest of each.
const MAX_SEARCHED_BACKUPS: usize = 20;

pub struct Source {
    pub id: String,
    pub reader: Arc<Reader>,
    pub manifest: Manifest,
    /// By [`SavedVolume::earlier_backup`].
    earlier: BTreeMap<String, Arc<Reader>>,
}

/// Why a volume's data is not restored. Repeating the restore does not help.
#[derive(Debug, thiserror::Error)]
pub enum MissingVolumeError {
    #[error(
        "neither backup {backup} nor an earlier one has its data: if `minik8s backup ls` has a later one, restore \
         from that. Otherwise copy its directory from the old disk to node {node}, or create it there with \
         `mkdir -m 777` to continue with an empty volume. The path is agent/storage/{handle} in the node's \
         --data-dir, or {handle} in its --default-local-storage-path"
    )]
    NoData { backup: String, node: String, handle: String },
    #[error(
        "backup {backup} lacks it, and its data is not overwritten from an earlier backup: to do that, run \
         `minik8s backup restore {earlier}` with --namespace, --claim and --overwrite"
    )]
    OnlyEarlierData { backup: String, earlier: String },
    #[error(
        "it was created again, and has no volume yet. To give it the data that was backed up, run `minik8s backup \
         restore {backup} -n {namespace} --claim {claim}`"
    )]
    Unbound { backup: String, namespace: String, claim: String },
    #[error(
        "it has another volume than the one that was backed up, and keeps it. To replace its data, stop its pods, and \
         run `minik8s backup restore {backup} -n {namespace} --claim {claim} --overwrite`. For a copy beside it, \
         use --to-claim NAME instead of --overwrite"
    )]
    OtherVolume { backup: String, namespace: String, claim: String },
    #[error(
        "the cluster has no server of that name: join one, and run this again. If it is gone for good, get the files \
         with `restic restore {backup} --include /{} --target DIR`, and run `minik8s backup create`: later \
         backups do not need that server",
        path.display()
    )]
    NoServer { backup: String, path: PathBuf },
    #[error(
        "no backup has them: copy them from the server's old disk, or continue without. Then run `minik8s backup \
         create`, so that the latest backup is complete"
    )]
    NoManifests,
}

impl From<MissingVolumeError> for Cause {
    fn from(error: MissingVolumeError) -> Cause {
        Cause::MissingVolume(error.to_string())
    }
}

impl Source {
    /// Without an ID, opens the latest backup of `cluster`, or else of the repository's only cluster.
    pub fn open(
        repository: &Repository,
        id: Option<&str>,
        cluster: Option<&str>,
        reporter: &Reporter,
    ) -> Result<Source> {
        Source::open_for(repository, id, cluster, None, reporter)
    }

    /// Like [`Source::open`], but skips the latest backups if they lack `scope`.
    pub fn open_for(
        repository: &Repository,
        id: Option<&str>,
        cluster: Option<&str>,
        scope: Option<&Scope>,
        reporter: &Reporter,
    ) -> Result<Source> {
        let listing = repository.list()?;
        let cluster = cluster.filter(|cluster| id.is_none() && listing.backups.iter().any(|it| it.cluster == *cluster));
        let mut backup = listing.find(id, cluster)?;
        if id.is_none() {
            listing.check_date(backup, jiff::Timestamp::now())?;
            warn_of_earlier_generation(&listing, backup, reporter);
        }
        let mut reader = repository.reader(backup)?;
        if let Some(scope) = scope.filter(|_| id.is_none()) {
            backup = newest_with(scope, &listing, backup, &reader, reporter)?;
            reader = reader.of(backup);
        }
        let reader = Arc::new(reader);
        let manifest = read_manifest(&reader, backup)?;
        reporter.info(format!("restoring from {}", describe(backup)));
        let mut source = Source { id: backup.short_id().to_owned(), reader, manifest, earlier: BTreeMap::new() };
        source.add_earlier_data(&listing, backup, reporter);
        if let Some(scope) = scope {
            let volumes = source.manifest.volumes.iter().filter(|volume| {
                volume.namespace == scope.namespace && scope.claim.as_ref().is_none_or(|claim| volume.claim == *claim)
            });
            warn_of_former_volumes(volumes, &listing, backup, &source.reader, reporter);
        }
        Ok(source)
    }

    /// Returns the reader that has a volume's files. Fails if they are missing, so that no empty volume replaces them.
    pub fn reader_of(&self, volume: &SavedVolume) -> Result<&Arc<Reader>> {
        if volume.missing.is_some() {
            bail!(self.no_data_error(volume));
        }
        Ok(volume.earlier_backup.as_ref().and_then(|id| self.earlier.get(id)).unwrap_or(&self.reader))
    }

    pub fn no_data_error(&self, volume: &SavedVolume) -> MissingVolumeError {
        let handle = volume.id().handle;
        MissingVolumeError::NoData { backup: self.id.clone(), node: volume.node().to_owned(), handle }
    }

    fn add_earlier_data(&mut self, listing: &Listing, backup: &Backup, reporter: &Reporter) {
        if backup.incomplete {
            let complete = listing.before(backup).find(|earlier| !earlier.incomplete);
            let complete = complete.map_or_else(|| "none".to_owned(), describe);
            reporter
                .warning(format!("backup {} is incomplete. The last complete one before it is {complete}", self.id));
        }
        for volume in self.manifest.volumes.iter().filter(|volume| volume.deleted) {
            reporter.warning(format!("backup {} was running when {volume} was deleted", self.id));
        }
        let unread_nodes = Vec::from_iter(self.manifest.missing_node_dirs.keys().cloned());
        for earlier in listing.before(backup) {
            let lacks_volumes = self.manifest.required().any(SavedVolume::needs_earlier_data);
            if !lacks_volumes && self.manifest.missing_node_dirs.is_empty() {
                break;
            }
            let reader = self.reader.of(earlier);
            let read = read_manifest(&reader, earlier);
            let Ok(manifest) = read.inspect_err(|error| reporter.warning(one_line(error))) else {
                continue;
            };
            let required = self.manifest.volumes.iter_mut().chain(&mut self.manifest.server_dirs);
            for volume in required.filter(|volume| volume.needs_earlier_data()) {
                if volume.take_data_from(&manifest, earlier.short_id()) {
                    reporter.warning(format!("it lacks {volume}, whose latest data is in {}", describe(earlier)));
                }
            }
            self.manifest.take_node_dirs_from(&manifest, earlier.short_id());
            self.earlier.insert(earlier.short_id().to_owned(), Arc::new(reader));
        }
        for node in unread_nodes {
            let dirs = self.manifest.node_dirs.iter().filter(|dir| dir.node() == node);
            let found = dirs.filter_map(|dir| Some(format!("{dir} in backup {}", dir.earlier_backup.as_ref()?)));
            let found = Vec::from_iter(found);
            let found = if found.is_empty() { "none".to_owned() } else { found.join(", ") };
            reporter.warning(format!(
                "backup {} may lack images, manifests or static pods of node {node}. Earlier copies: {found}",
                self.id
            ));
        }
        for volume in self.manifest.required() {
            if let Some(reason) = &volume.missing {
                reporter.warning(format!("it lacks {volume}, and so do all earlier backups: {}", escape(reason)));
            }
        }
    }
}

fn newest_with<'a>(
    scope: &Scope,
    listing: &'a Listing,
    latest: &'a Backup,
    reader: &Reader,
    reporter: &Reporter,
) -> Result<&'a Backup> {
    for backup in std::iter::once(latest).chain(listing.before(latest)) {
        let reader = reader.of(backup);
        if scope.is_in(&reader, &read_manifest(&reader, backup)?)? {
            if backup.id != latest.id {
                reporter
                    .info(format!("the latest backup has no {scope}: {} is the newest that has", backup.short_id()));
            }
            return Ok(backup);
        }
    }
    bail!("the repository has no {scope} in any backup of this cluster: see `minik8s undelete` for recent deletions")
}

/// A repository does not show that a cluster is a copy if its restore could not reach the original.
pub fn warn_of_earlier_generation(listing: &Listing, latest: &Backup, reporter: &Reporter) {
    let generation = |backup: &Backup| backup.generation().unwrap_or(0);
    if let Some(original) = listing.before(latest).find(|earlier| generation(earlier) < generation(latest)) {
        reporter.warning(format!(
            "a restored or recovered cluster made the latest backup. If that was only a copy, the \
             original's latest is {}",
            describe(original)
        ));
    }
}

/// A claim that was created again has a new volume, whose backups would hide those of the data that it had before.
pub fn warn_of_former_volumes<'a>(
    volumes: impl IntoIterator<Item = &'a SavedVolume>,
    listing: &Listing,
    backup: &Backup,
    reader: &Reader,
    reporter: &Reporter,
) {
    // A damaged backup has nothing to offer, and `backup verify` reports it.
    let earlier = listing.before(backup).take(MAX_SEARCHED_BACKUPS);
    let earlier = earlier.filter_map(|it| Some((it, read_manifest(&reader.of(it), it).ok()?)));
    for (former, earlier) in former_volumes(volumes, earlier) {
        let (earlier, size) = (describe(earlier), size(former.bytes));
        reporter.warning(format!("{former} had another volume before: {earlier} has that one, with {size}"));
    }
}

/// Returns for each claim the newest copy with data of a volume from which its own does not descend. `earlier` begins
/// with the newest backup. Pure.
fn former_volumes<'a, B: Copy>(
    volumes: impl IntoIterator<Item = &'a SavedVolume>,
    mut earlier: impl Iterator<Item = (B, Manifest)>,
) -> Vec<(SavedVolume, B)> {
    let names = |volume: &SavedVolume| {
        Vec::from_iter(std::iter::once(volume.name()).chain(volume.restored_from()).map(str::to_owned))
    };
    let claims = volumes.into_iter().filter(|it| !it.claim.is_empty() && (it.path.is_some() || it.missing.is_some()));
    let mut lineages = BTreeMap::from_iter(claims.map(|it| ((it.namespace.clone(), it.claim.clone()), names(it))));
    let mut found = Vec::new();
    while !lineages.is_empty()
        && let Some((backup, manifest)) = earlier.next()
    {
        for copy in manifest.volumes {
            let claim = (copy.namespace.clone(), copy.claim.clone());
            let Some(lineage) = lineages.get_mut(&claim) else { continue };
            if lineage.iter().any(|name| name == copy.name()) {
                lineage.extend(copy.restored_from().map(str::to_owned));
            } else if copy.path.is_some() && copy.bytes > 0 {
                lineages.remove(&claim);
                found.push((copy, backup));
            }
        }
    }
    found
}

/// A volume whose files restic has changed since is missing in the result.
pub fn read_manifest(reader: &Reader, backup: &Backup) -> Result<Manifest> {
    let mut manifest = read_manifest_as_saved(reader, backup)?;
    if backup.may_be_rewritten {
        rewritten::mark_changed(&mut manifest, reader)?;
    }
    Ok(manifest)
}

pub fn read_manifest_as_saved(reader: &Reader, backup: &Backup) -> Result<Manifest> {
    let failed = || format!("cannot read {MANIFEST_FILE} of backup {}", backup.short_id());
    serde_json::from_slice(&reader.read(Path::new(MANIFEST_FILE)).with_context(failed)?).with_context(failed)
}

fn describe(backup: &Backup) -> String {
    format!("backup {} of {:.0}", backup.short_id(), backup.time)
}

#[cfg(test)]
pub(super) mod tests {
    use backup::{Entry, NewBackup, Storage};

    use super::*;
    use crate::{
        backup::manifest::{OBJECTS_FILE, RESTORED_FROM_ANNOTATION, VOLUME},
        cluster::reference,
    };

    /// Saves the volumes `a`, `b` and `c`, except the missing ones. Each is a file that holds `time`. A name in upper
    /// case is deleted during the backup.
    pub fn back_up(repository: &Repository, cluster: &str, time: u8, missing: &str) -> Backup {
        let timestamp = jiff::Timestamp::from_second(time.into()).expect("a time");
        let new = NewBackup { cluster: cluster.to_owned(), time: timestamp, ..NewBackup::default() };
        let mut writer = repository.writer(new).expect("started");
        let mut manifest = Manifest::default();
        for name in ["a", "b", "c"] {
            let mut volume = SavedVolume { persistent_volume: reference(VOLUME, "", name), ..SavedVolume::default() };
            if missing.contains(name) {
                volume.missing = Some("a hook failed".to_owned());
            } else if missing.contains(&name.to_uppercase()) {
                volume.deleted = true;
            } else {
                volume.path = Some(name.into());
                writer.add(&Entry::file(name, 1), &mut &[time][..]).expect("added");
            }
            manifest.volumes.push(volume);
        }
        let json = serde_json::to_vec(&manifest).expect("JSON");
        writer.add(&Entry::file(MANIFEST_FILE, json.len() as u64), &mut &json[..]).expect("added");
        writer.commit(&manifest.summary()).expect("committed")
    }

    #[test]
    fn missing_volume_comes_from_the_newest_earlier_backup_or_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let storage = Storage::directory(dir.path().into());
        let repository = Repository::open_or_init(&storage, "passphrase").expect("created");
        back_up(&repository, "own", 1, "c");
        back_up(&repository, "own", 2, "c");
        back_up(&repository, "other", 3, "");
        let chosen = back_up(&repository, "own", 4, "bc");
        back_up(&repository, "own", 5, "a");
        for (id, expected) in [(Some(chosen.short_id()), [Some(4), Some(2), None]), (None, [Some(4), Some(5), Some(5)])]
        {
            let source = Source::open(&repository, id, Some("own"), &Reporter::to_log()).expect("opened");
            let time = |volume: &SavedVolume| {
                let reader = source.reader_of(volume).ok()?;
                Some(reader.read(volume.path.as_ref().expect("a path")).expect("read")[0])
            };
            assert_eq!(Vec::from_iter(source.manifest.volumes.iter().map(time)), expected);
        }
    }

    #[test]
    fn namespace_comes_from_the_newest_backup_before_its_deletion() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository =
            Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
        let shop = reference("Namespace", "", "shop");
        let mut terminating = shop.clone();
        terminating["metadata"]["deletionTimestamp"] = "2000-01-01T00:00:00Z".into();
        let backups = [&shop, &shop, &terminating, &reference("Namespace", "", "blog")].map(|namespace| {
            let mut writer = repository.writer(NewBackup::default()).expect("started");
            for (file, text) in [(OBJECTS_FILE, format!("{namespace}\n")), (MANIFEST_FILE, "{}".to_owned())] {
                writer.add(&Entry::file(file, text.len() as u64), &mut text.as_bytes()).expect("added");
            }
            writer.commit(&Manifest::default().summary()).expect("committed")
        });
        for (namespace, claim, expected) in
            [("shop", None, Some(1)), ("blog", None, Some(3)), ("wiki", None, None), ("shop", Some("data"), None)]
        {
            let claim = claim.map(str::to_owned);
            let scope = Scope { namespace: namespace.into(), claim, to_claim: None, overwrite: false, dry_run: false };
            let source = Source::open_for(&repository, None, None, Some(&scope), &Reporter::to_log());
            let expected = expected.map(|index: usize| backups[index].short_id().to_owned());
            assert_eq!(source.ok().map(|source| source.id), expected, "{scope}");
        }
    }

    #[test]
    fn former_volume_is_one_with_data_from_which_the_claim_was_not_restored() {
        let volume = |name: &str, restored_from: Option<&str>, bytes| SavedVolume {
            claim: "data".to_owned(),
            path: Some(name.into()),
            bytes,
            persistent_volume: serde_json::json!({
                "metadata": {"name": name, "annotations": {RESTORED_FROM_ANNOTATION: restored_from}},
            }),
            ..SavedVolume::default()
        };
        let other_claim = SavedVolume { claim: "other".to_owned(), ..volume("a", None, 1) };
        for (chosen, earlier, expected) in [
            (volume("b", None, 0), vec![volume("b", None, 0), volume("a", None, 1), volume("a", None, 1)], vec![1]),
            (volume("c", Some("b"), 1), vec![volume("b", Some("a"), 1), volume("a", None, 1)], vec![]),
            (volume("c", Some("a"), 1), vec![volume("b", None, 0), volume("a", None, 1)], vec![]),
            (volume("b", None, 0), vec![other_claim], vec![]),
        ] {
            let manifests = earlier.into_iter().map(|copy| Manifest { volumes: vec![copy], ..Manifest::default() });
            let found = former_volumes([&chosen], manifests.enumerate());
            assert_eq!(Vec::from_iter(found.into_iter().map(|(_, index)| index)), expected);
        }
    }

    #[test]
    fn deleted_volume_comes_from_an_earlier_backup_and_fails_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let storage = Storage::directory(dir.path().into());
        let repository = Repository::open_or_init(&storage, "passphrase").expect("created");
        back_up(&repository, "own", 1, "c");
        assert!(!back_up(&repository, "own", 2, "BC").incomplete);
        let source = Source::open(&repository, None, None, &Reporter::to_log()).expect("opened");
        let time = |volume: &SavedVolume| {
            let reader = source.reader_of(volume).expect("a reader");
            Some(reader.read(volume.path.as_ref()?).expect("read")[0])
        };
        assert_eq!(Vec::from_iter(source.manifest.volumes.iter().map(time)), [Some(2), Some(1), None]);
    }
}
