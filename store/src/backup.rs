//! Backup and disaster recovery: exports a snapshot, restores a store from one, and recovers from quorum loss (etcd's
//! `--force-new-cluster`).

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, RenameFlags, renameat2},
};

use crate::{
    ALARMS, Config, Error, KeyValue, MEMBERS, MemberInfo, Revision, Snapshot, Store,
    clock::unix_millis,
    command::DecodeError,
    disk::{Disk, RealDisk},
    external,
    log::{Log, LogDir, Origin, ReplayStart, SEGMENT_BYTES, disk_error},
    members::{self, GENERATION},
    mvcc::{Members, StateImage},
    raft, snapshot,
};

/// The revision bump of a restore or recovery. Clients that saw lost revisions must not confuse them with new ones.
/// This is more than a cluster uses between two snapshots.
const REVISION_GAP: Revision = 1_000_000_000;

/// A summary of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSummary {
    pub revision: Revision,
    pub keys: usize,
}

impl SnapshotSummary {
    /// Decodes a snapshot and verifies its checksum.
    pub fn of(data: Bytes) -> Result<SnapshotSummary, String> {
        let image = snapshot::decode(data).map_err(|error| format!("cannot decode the snapshot: {error}"))?;
        Ok(SnapshotSummary::from_image(&image))
    }

    fn from_image(image: &StateImage) -> SnapshotSummary {
        SnapshotSummary { revision: image.base.revision, keys: image.map.len() }
    }
}

impl Store {
    /// Returns the current revision and the encoded state for [`restore`]. Takes time and memory in proportion to the
    /// state.
    pub fn export(&self) -> (Revision, Vec<u8>) {
        let image = self.image();
        (image.base.revision, snapshot::encode(&image))
    }
}

/// Like [`Store::export`], for a closed store with its whole log applied. Returns `None` if it has no keys.
pub fn export_offline(config: &Config) -> Result<Option<(Revision, Vec<u8>)>, Error> {
    let member_id = members::joined_member_id(&config.dir)?.unwrap_or(config.member_id);
    if !config.dir.join("log").exists() {
        return Ok(None);
    }
    let image = raft::read_offline(config, member_id)?.image;
    let SnapshotSummary { revision, keys } = SnapshotSummary::from_image(&image);
    Ok((keys > 0).then(|| (revision, snapshot::encode(&image))))
}

/// A store's revision and generation (see [`GENERATION`]). A store that replaces it must reuse neither.
#[derive(Debug, Clone, Copy, Default)]
struct Counters {
    revision: Revision,
    generation: u64,
}

impl Counters {
    fn of(image: &StateImage) -> Counters {
        let revision = image.base.revision;
        Counters { revision, generation: Snapshot { map: image.map.clone(), revision }.generation() }
    }
}

/// Starts a new cluster generation with one member, so that earlier members are not mistaken for current ones.
/// `replaced` holds the counters of the store being overwritten, which may be ahead of `image`, or else zeros.
fn start_new_generation(image: &mut StateImage, member_id: u64, replaced: Counters) {
    let generation = Counters::of(image).generation.max(replaced.generation);
    // Use the clock, so that two restores of one snapshot get different generations.
    let generation = unix_millis().max(generation + 1);
    let stale = |key: &[u8]| key.starts_with(MEMBERS) || key.starts_with(ALARMS);
    let keys: Vec<Bytes> = image.map.values().map(|kv| kv.key.clone()).filter(|key| stale(key)).collect();
    keys.iter().for_each(|key| drop(image.map.remove(key)));
    image.base.revision = image.base.revision.max(replaced.revision) + REVISION_GAP;
    let revision = image.base.revision;
    let before = image.map.get(GENERATION).cloned();
    let kv = KeyValue {
        key: Bytes::from_static(GENERATION),
        value: generation.to_string().into(),
        create_revision: before.as_ref().map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: before.map_or(1, |kv| kv.version + 1),
        lease: None,
    };
    image.map.insert(Arc::new(kv));
    image.base.members = Members { voters: vec![member_id], ..Members::default() };
}

/// Creates a single-member store from the output of [`Store::export`]. Keys and leases keep their revisions. The next
/// revision is far higher, so that no earlier watch can resume.
///
/// The directory must be absent or empty. The store is created atomically, even across a crash.
pub fn restore(config: &Config, data: Bytes) -> Result<SnapshotSummary, Error> {
    if fs::read_dir(&config.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Error::Exists { path: config.dir.clone() });
    }
    let (summary, staging_dir) = write_staged_store(config, data, Counters::default())?;
    rename_durably(&staging_dir, &config.dir).inspect_err(|_| discard(&staging_dir))?;
    Ok(summary)
}

/// Like [`restore`], but replaces a closed, possibly damaged store. Also returns the path where the replaced store is
/// kept.
///
/// After an error or a crash the directory holds one of the two stores, intact. On a file system that cannot exchange
/// two directories atomically, a crash may leave it absent; [`restore`] then completes the work.
pub fn replace(config: &Config, data: Bytes) -> Result<(SnapshotSummary, PathBuf), Error> {
    let replaced = if external::is_external(&config.dir)? {
        Counters { revision: external::revision_bound(&config.dir), generation: 0 }
    } else {
        let read = members::store_exists(&config.dir).then(|| raft::read_offline(config, config.member_id));
        read.and_then(Result::ok).map(|offline_state| Counters::of(&offline_state.image)).unwrap_or_default()
    };
    let _lock = raft::lock(&config.dir.join("lock"))?;
    let (summary, staging_dir) = write_staged_store(config, data, replaced)?;
    // Rename the staging directory first. Otherwise the exchange would leave the replaced store under the staging name,
    // where the next restore deletes it.
    let backup_dir = backup_path(&config.dir);
    rename_durably(&staging_dir, &backup_dir).inspect_err(|_| discard(&staging_dir))?;
    match renameat2(AT_FDCWD, &backup_dir, AT_FDCWD, &config.dir, RenameFlags::RENAME_EXCHANGE) {
        Ok(()) => sync_parent(&config.dir)?,
        Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => {
            rename_durably(&backup_dir, &staging_dir)?;
            rename_durably(&config.dir, &backup_dir)?;
            rename_durably(&staging_dir, &config.dir)?;
        }
        Err(errno) => {
            discard(&backup_dir);
            return Err(disk_error("replace", &config.dir)(errno.into()));
        }
    }
    Ok((summary, backup_dir))
}

/// Verifies an export and writes the new store next to `config.dir`.
fn write_staged_store(config: &Config, data: Bytes, replaced: Counters) -> Result<(SnapshotSummary, PathBuf), Error> {
    let corrupt =
        |DecodeError(reason)| Error::Corrupt { path: config.dir.clone(), offset: 0, reason: reason.to_owned() };
    let mut image = snapshot::decode(data).map_err(corrupt)?;
    let summary = SnapshotSummary::from_image(&image);
    start_new_generation(&mut image, config.member_id, replaced);
    let staging_dir = config.dir.with_extension("draft");
    write_store_dir(&staging_dir, &image).inspect_err(|_| discard(&staging_dir))?;
    Ok((summary, staging_dir))
}

/// Removes a staging directory after a failure. Ignores errors, so that the first failure is reported.
fn discard(staging_dir: &Path) {
    let _ = fs::remove_dir_all(staging_dir);
}

/// Writes a store directory with a snapshot and an empty log.
fn write_store_dir(staging_dir: &Path, image: &StateImage) -> Result<(), Error> {
    match fs::remove_dir_all(staging_dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(disk_error("remove", staging_dir)(error));
        }
        _ => {}
    }
    let disk = Arc::new(RealDisk);
    disk.create_dir_all(staging_dir).map_err(disk_error("create", staging_dir))?;
    // Lease IDs are log indexes. The log continues from the snapshot's position so that IDs are not reused.
    let log_dir = LogDir { disk: disk.clone(), dir: staging_dir.join("log"), segment_bytes: SEGMENT_BYTES };
    Log::open(log_dir, ReplayStart { position: image.base.position, origin: Origin::Bootstrap })?;
    snapshot::save(&*disk, &staging_dir.join("snapshot"), image).map(drop)
}

fn rename_durably(from: &Path, to: &Path) -> Result<(), Error> {
    RealDisk.rename(from, to).map_err(disk_error("rename", from))?;
    sync_parent(to)
}

fn sync_parent(dir: &Path) -> Result<(), Error> {
    let parent = dir.parent().unwrap_or(dir);
    RealDisk.sync_dir(parent).map_err(disk_error("sync", parent))
}

/// Renames the directory of a closed store, and returns the new path.
pub fn set_aside(dir: &Path) -> Result<PathBuf, Error> {
    let backup_dir = backup_path(dir);
    rename_durably(dir, &backup_dir)?;
    Ok(backup_dir)
}

fn backup_path(dir: &Path) -> PathBuf {
    dir.with_extension(format!("before-{}", unix_millis()))
}

/// The result of a recovery from quorum loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub revision: Revision,
    pub keys: usize,
    /// Log entries that this member did not know to be committed. They are now applied.
    pub unconfirmed_entries: u64,
    /// The members that were dropped from the cluster.
    pub removed_members: Vec<MemberInfo>,
    /// Where the previous store directory is kept.
    pub previous_dir: PathBuf,
}

/// Returns the other members that a closed store knows of, or `None` if this member was removed.
pub fn known_peers(config: &Config) -> Result<Option<Vec<MemberInfo>>, Error> {
    let member_id = members::joined_member_id(&config.dir)?.unwrap_or(config.member_id);
    let image = raft::read_offline(config, member_id)?.image;
    let mut members_by_id = Snapshot { map: image.map, revision: image.base.revision }.members();
    if members_by_id.remove(&member_id).is_some_and(|local_member| local_member.removed)
        || members::is_removed(&config.dir)
    {
        return Ok(None);
    }
    Ok(Some(members_by_id.into_values().filter(|info| !info.removed).collect()))
}

/// Turns a member that has lost quorum into a single-member cluster. Keeps everything in this member's log; writes that
/// only the others acknowledged are lost. The store must be closed. The previous directory is kept next to it.
pub fn recover(config: &Config) -> Result<Recovered, Error> {
    if !config.dir.join("log").exists() {
        let missing = std::io::Error::new(std::io::ErrorKind::NotFound, "there is no store to recover");
        return Err(disk_error("open", &config.dir)(missing));
    }
    let member_id = members::joined_member_id(&config.dir)?.unwrap_or(config.member_id);
    let offline_state = raft::read_offline(config, member_id)?;
    let mut image = offline_state.image;
    let members_by_id = Snapshot { map: image.map.clone(), revision: image.base.revision }.members();
    let removed_members = members_by_id
        .into_iter()
        .filter(|(id, info)| *id != member_id && !info.removed)
        .map(|(_, info)| info)
        .collect();
    start_new_generation(&mut image, member_id, Counters::default());
    let staging_dir = config.dir.with_extension("draft");
    write_store_dir(&staging_dir, &image)?;
    if member_id != config.member_id {
        members::prepare_join(&staging_dir, member_id)?;
    }
    let previous_dir = set_aside(&config.dir)?;
    rename_durably(&staging_dir, &config.dir)?;
    let (revision, keys) = (image.base.revision, image.map.len());
    Ok(Recovered {
        revision,
        keys,
        unconfirmed_entries: offline_state.unconfirmed_entries,
        removed_members,
        previous_dir,
    })
}
