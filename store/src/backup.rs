//! Backup and disaster recovery: exports a snapshot, restores a store from one, and recovers from quorum loss (etcd's
//! `--force-new-cluster`).

mod directory;
mod generation;
mod insert;

use std::{
    fmt, fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use self::{directory::LockedDir, generation::Counters};
pub use self::{
    directory::{finish_replacement, has_files, is_being_replaced, set_aside},
    generation::Lineage,
};
use crate::{
    Config, Error, KeyValue, MemberInfo, Revision, Snapshot, Store,
    clock::unix_millis,
    disk::{Disk, RealDisk},
    external,
    log::{Log, LogDir, Origin, ReplayStart, SEGMENT_BYTES, disk_error},
    map::Map,
    members,
    mvcc::StateImage,
    raft, snapshot,
};

/// Of the file with the [`Counters`] of the last restore. It lies beside the store's directory, to outlast its loss.
const COUNTERS_EXTENSION: &str = "generation";

/// A summary of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSummary {
    pub revision: Revision,
    pub keys: usize,
    pub generation: u64,
    /// See [`Snapshot::is_copy`].
    pub is_copy: bool,
}

impl SnapshotSummary {
    /// Reads a snapshot to its end and verifies it, in a fixed amount of memory.
    pub fn read(input: impl Read) -> Result<SnapshotSummary, String> {
        let mut keys = 0;
        let export = Export::read_filtered(input, |kv| {
            keys += 1;
            Export::is_lineage_key(&kv.key)
        })?;
        Ok(SnapshotSummary { keys, ..export.summary() })
    }
}

/// The state of a store, from which [`restore`] creates another. It shares its records with the store that it was taken
/// from, and so keeps those in memory that the store has since replaced.
#[derive(Clone)]
pub struct Export(StateImage);

impl Export {
    /// Reads the output of [`Export::write_to`] to its end, and verifies it.
    pub fn read(input: impl Read) -> Result<Export, String> {
        snapshot::read(input, &Map::default()).map(Export).map_err(decode_error)
    }

    /// Like [`Export::read`], but keeps only the records that `keep` accepts. It sees all of them in the order of their
    /// keys, before the checksum has been verified.
    pub fn read_filtered(input: impl Read, mut keep: impl FnMut(&KeyValue) -> bool) -> Result<Export, String> {
        let mut map = Map::default();
        let base = snapshot::scan(input, |kv| {
            if keep(&kv) {
                map.insert(Arc::new(kv));
            }
        });
        Ok(Export(StateImage { base: base.map_err(decode_error)?, map }))
    }

    pub fn write_to(&self, mut output: impl Write) -> io::Result<()> {
        snapshot::write_chunks(self.0.clone(), |chunk| output.write_all(chunk))
    }

    /// Returns the number of bytes that [`Export::write_to`] writes.
    pub fn encoded_len(&self) -> u64 {
        snapshot::encoded_len(&self.0)
    }

    pub fn summary(&self) -> SnapshotSummary {
        let Counters { revision, generation } = Counters::of(&self.0);
        SnapshotSummary { revision, keys: self.0.map.len(), generation, is_copy: self.state().is_copy() }
    }

    pub fn state(&self) -> Snapshot {
        view(&self.0)
    }
}

/// Shows no values, which include Secrets.
impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Export").field(&self.summary()).finish()
    }
}

impl Store {
    /// Returns the current state. Copies no key or value.
    pub fn export(&self) -> Export {
        Export(self.image())
    }
}

/// Like [`Store::export`], for a closed store with its whole log applied. Returns `None` if it has no keys.
pub fn export_offline(config: &Config) -> Result<Option<Export>, Error> {
    finish_replacement(&config.dir)?;
    if !config.dir.join("log").exists() {
        return Ok(None);
    }
    let image = Replica::read(config)?.image;
    Ok((!image.map.is_empty()).then_some(Export(image)))
}

/// Returns the other members that a closed store knows of, or `None` if this member was removed.
pub fn known_peers(config: &Config) -> Result<Option<Vec<MemberInfo>>, Error> {
    let replica = Replica::read(config)?;
    let is_removed = view(&replica.image).members().get(&replica.member_id).is_some_and(|member| member.removed);
    Ok((!is_removed && !members::is_removed(&config.dir)).then(|| replica.peers()))
}

/// Creates a store in a directory that has none. See [`UnloadedStore::stage`].
pub fn restore(config: &Config, export: Export) -> Result<SnapshotSummary, Error> {
    let summary = export.summary();
    let store = ClosedStore::lock(config)?;
    if has_files(&config.dir) {
        return Err(Error::Exists { path: config.dir.clone() });
    }
    store.unload().stage(export, Lineage::Successor)?.commit()?;
    Ok(summary)
}

/// A store that no other process can open. It may be damaged, absent, or in an external etcd.
pub struct ClosedStore {
    config: Config,
    dir: LockedDir,
    replica: Result<Replica, Error>,
}

/// A [`ClosedStore`] without its keys, which leaves the memory to the state that replaces it.
pub struct UnloadedStore {
    config: Config,
    dir: LockedDir,
    counters: Counters,
    is_copy: bool,
}

/// A new store that is on disk, but not yet in place. Dropping it leaves the old one.
pub struct StagedStore {
    dir: LockedDir,
    counters: Counters,
    counters_file: PathBuf,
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

impl ClosedStore {
    pub fn lock(config: &Config) -> Result<ClosedStore, Error> {
        RealDisk.create_dir_all(&config.dir).map_err(disk_error("create", &config.dir))?;
        let replica = match Replica::read(config) {
            Err(error @ Error::InUse { .. }) => return Err(error),
            replica => replica,
        };
        Ok(ClosedStore { config: config.clone(), dir: LockedDir::lock(&config.dir)?, replica })
    }

    /// Returns the keys with the whole log applied, or why they cannot be read.
    pub fn state(&self) -> Result<Snapshot, Error> {
        self.replica.as_ref().map(|replica| view(&replica.image)).map_err(Error::clone)
    }

    /// Like [`ClosedStore::state`]. Copies no key or value.
    pub fn export(&self) -> Result<Export, Error> {
        self.replica.as_ref().map(|replica| Export(replica.image.clone())).map_err(Error::clone)
    }

    /// Returns the other members, as far as they can be read.
    pub fn peers(&self) -> Vec<MemberInfo> {
        self.replica.as_ref().map(Replica::peers).unwrap_or_default()
    }

    pub fn unload(self) -> UnloadedStore {
        let is_copy = self.state().is_ok_and(|state| state.is_copy());
        let counters = self.replica.map(|replica| Counters::of(&replica.image)).unwrap_or_default();
        UnloadedStore { config: self.config, dir: self.dir, counters, is_copy }
    }

    /// Turns a member that has lost quorum into a single-member cluster. Keeps everything in this member's log; writes
    /// that only the others acknowledged are lost.
    pub fn recover(self) -> Result<Recovered, Error> {
        let missing = no_store(&self.config.dir);
        let removed_members = self.peers();
        let Replica { image, member_id, unconfirmed_entries } = self.replica.clone()?;
        let revision = image.base.revision;
        let keys = image.map.len();
        let previous_dir =
            self.unload().stage_member(image, member_id, Lineage::Successor)?.commit()?.ok_or(missing)?;
        Ok(Recovered { revision, keys, unconfirmed_entries, removed_members, previous_dir })
    }
}

impl UnloadedStore {
    /// Writes a single-member store to replace this one. Keys and leases keep their revisions. The next revision is far
    /// higher, so that no earlier watch can resume.
    pub fn stage(self, export: Export, lineage: Lineage) -> Result<StagedStore, Error> {
        let member_id = self.config.member_id;
        self.stage_member(export.0, member_id, lineage)
    }

    fn stage_member(self, mut image: StateImage, member_id: u64, lineage: Lineage) -> Result<StagedStore, Error> {
        let dir = &self.config.dir;
        let replaced = if external::is_external(dir)? {
            Counters { revision: external::revision_bound(dir), generation: 0 }
        } else {
            self.counters
        };
        let counters_file = dir.with_extension(COUNTERS_EXTENSION);
        // A damaged file must not prevent a restore.
        let recorded = serde_json::from_slice(&fs::read(&counters_file).unwrap_or_default()).unwrap_or_default();
        let counters = Counters::of(&image).next(replaced.highest(recorded), unix_millis());
        let copy_since = match lineage {
            Lineage::Copy => Some(counters.generation),
            // A copy that is recovered, or rolled back to its own snapshot, is still a copy.
            Lineage::Successor => view(&image).copy_since().filter(|_| self.is_copy),
        };
        generation::start(&mut image, member_id, counters, copy_since);

        let draft = self.dir.create_draft()?;
        // Lease IDs are log indexes. The log continues from the snapshot's position so that IDs are not reused.
        let log_dir = LogDir { disk: Arc::new(RealDisk), dir: draft.join("log"), segment_bytes: SEGMENT_BYTES };
        Log::open(log_dir, ReplayStart { position: image.base.position, origin: Origin::Bootstrap }, |_| Ok(()))?;
        snapshot::save(&RealDisk, &draft.join("snapshot"), image)?;
        if member_id != self.config.member_id {
            members::prepare_join(&draft, member_id)?;
        }
        Ok(StagedStore { dir: self.dir, counters, counters_file })
    }
}

impl StagedStore {
    /// Puts the store in place, atomically even across a crash. Returns where the replaced one is kept, if any.
    pub fn commit(self) -> Result<Option<PathBuf>, Error> {
        let json = serde_json::to_vec(&self.counters).expect("numbers always serialize");
        // A failed restore may have left a directory under the name of the temporary file.
        let _ = fs::remove_dir_all(self.counters_file.with_extension("draft"));
        RealDisk.write_atomically(&self.counters_file, &mut |file| file.write_at(0, &json))?;
        self.dir.commit()
    }
}

/// The contents of a closed store, with its whole log applied.
#[derive(Clone)]
struct Replica {
    image: StateImage,
    member_id: u64,
    unconfirmed_entries: u64,
}

impl Replica {
    fn read(config: &Config) -> Result<Replica, Error> {
        finish_replacement(&config.dir)?;
        // Reading would create a store.
        if !members::store_exists(&config.dir) {
            return Err(no_store(&config.dir));
        }
        let member_id = members::joined_member_id(&config.dir)?.unwrap_or(config.member_id);
        let state = raft::read_offline(config, member_id)?;
        Ok(Replica { image: state.image, member_id, unconfirmed_entries: state.unconfirmed_entries })
    }

    fn peers(&self) -> Vec<MemberInfo> {
        let mut members = view(&self.image).members();
        members.retain(|id, member| *id != self.member_id && !member.removed);
        members.into_values().collect()
    }
}

fn view(image: &StateImage) -> Snapshot {
    Snapshot { map: image.map.clone(), revision: image.base.revision }
}

fn decode_error(error: io::Error) -> String {
    format!("cannot decode the snapshot: {error}")
}

fn no_store(dir: &Path) -> Error {
    disk_error("open", dir)(io::Error::new(io::ErrorKind::NotFound, "there is no store"))
}
