//! Writes a backup from a stream of entries.
//!
//! The order of writes is packs, index files, and last the snapshot file, which makes the backup exist.

use std::{
    collections::HashMap,
    io::{self, Read},
    path::Path,
    sync::Arc,
};

use jiff::{Timestamp, tz::TimeZone};
use rustic_core::{
    DataId, FileType, Id,
    repofile::{MasterKey, Node, SnapshotFile},
};

use crate::{
    Backup, Entry, Error, Kind, NewBackup, Repository, Result, StoreVersion, Volumes,
    blobs::Blobs,
    chunker::Chunker,
    index::Index,
    limits,
    lock::{self, Lock, Mode},
    order::Position,
    packer::Packer,
    parents::{self, FileVersion, PLACEHOLDER_CTIME, Parents, SavedFile},
    session::{CONFIG, Session, key},
    snapshot::{self, SCHEDULED_TAG},
    sparse,
    tree::TreeBuilder,
};

const IMPLIED_DIRECTORY_MODE: u32 = 0o755;
const DIRECTORY_TOO_LARGE: &str = "its directory has too many entries or too large files for the memory of the machine \
    that makes the backup: split the directory, or run `minik8s backup create` on a machine with more memory";
const INDEX_TOO_LARGE: &str = "the repository's index would not fit the memory of the machine that makes the backup: \
    delete backups, or use a new repository from `restic init`, whose index is 64 times smaller";

/// A backup in progress. It exists only after [`Writer::commit`], which fails if the repository has.
pub struct Writer {
    session: Arc<Session>,
    master_key: MasterKey,
    lock: Option<Lock>,
    compression: Option<i32>,
    /// `None` once the backup has ended.
    packer: Option<Packer>,
    trees: TreeBuilder,
    volume_chunker: Chunker,
    store_chunker: Chunker,
    parents: Parents,
    backup: NewBackup,
    position: Position,
    /// The device number of all nodes. Pods cannot know it, so no file equals a tree with nodes: after a rollback,
    /// a prune would keep only one of the two blobs. See `api::release_0_3_0`.
    salt: u64,
    previous: Option<Entry>,
    pub(crate) limits: Limits,
    files: u64,
    bytes: u64,
    added_bytes: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub directory_bytes: usize,
    pub blobs: usize,
}

/// A file of the store, whose content is stored before its turn. A clone is a state to go back to.
#[derive(Clone)]
pub struct NewFile {
    chunker: Chunker,
    content: Content,
}

#[derive(Clone, Default)]
struct Content {
    chunks: Vec<DataId>,
    /// What follows `chunks`.
    rest: Vec<u8>,
    size: u64,
}

impl Repository {
    /// Starts a backup. Waits while the repository is being pruned, also by restic.
    pub fn writer(&self, backup: NewBackup) -> Result<Writer> {
        let lock = lock::retry(&self.storage, || self.try_lock(Mode::Shared))?;
        // Before the index, which then has the parent's chunks.
        let existing = self.list()?.backups;
        let (session, config) = self.session(Some(&lock))?;
        let invalid = || Error::invalid(CONFIG);
        let compression = config.zstd().map_err(|_| invalid())?;
        let volume_chunker = Chunker::for_volumes(&config).ok_or_else(invalid)?;
        let store_chunker = Chunker::for_store(&config).ok_or_else(invalid)?;
        let mut parents = Parents::default();
        // A repair by restic shortens files, and leaves their versions.
        let latest = existing.iter().rfind(|it| it.cluster == backup.cluster && !it.may_be_rewritten);
        if let Some(parent) = latest.filter(|_| !backup.reads_all) {
            parents.add(*parent.tree);
        }
        Ok(Writer {
            packer: Some(Packer::start(load_checked_index(&session, &self.master_key)?, compression)),
            session,
            master_key: self.master_key.clone(),
            lock: Some(lock),
            compression,
            trees: TreeBuilder::new(compression.is_some()),
            volume_chunker,
            store_chunker,
            parents,
            backup,
            position: Position::after(&existing),
            salt: config.id.as_u32().into(),
            previous: None,
            limits: Limits { directory_bytes: limits::open_directory_bytes(), blobs: limits::stored_blobs() },
            files: 0,
            bytes: 0,
            added_bytes: 0,
        })
    }
}

impl Writer {
    /// Fails if the repository has.
    pub fn check(&self) -> Result<()> {
        self.session.check()
    }

    pub fn set_store_version(&mut self, version: StoreVersion) {
        self.position.store = version;
    }

    /// Adds an entry, and reads exactly its length from `content`. Paths must ascend; missing parents are implied.
    /// Any error fails the backup.
    pub fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        let limits = Limits { blobs: usize::MAX, ..self.limits };
        self.add_within(limits, entry, None, content).map_err(|error| self.session.fail(error))
    }

    /// Like [`Writer::add`], but after [`Error::Entry`] the backup continues without the entry. A later backup can add
    /// a file with a version as unchanged.
    pub fn try_add(&mut self, entry: &Entry, version: Option<FileVersion>, content: &mut dyn Read) -> Result<()> {
        self.add_within(self.limits, entry, version, content)
    }

    /// Visits the files in `dir` that [`Writer::try_add_unchanged`] accepts. One may be visited twice.
    pub fn saved_files(&mut self, dir: &Path, visit: &mut dyn FnMut(SavedFile<'_>)) -> Result<()> {
        let blobs = &self.packer.as_ref().ok_or(Error::Aborted)?.existing;
        self.parents.rewind();
        self.parents.visit(blobs, dir, visit).map_err(|error| self.session.fail(error))?;
        self.check()
    }

    /// Adds a file with the content that [`Writer::saved_files`] has for it. Fails like [`Writer::try_add`].
    pub fn try_add_unchanged(&mut self, entry: &Entry, version: FileVersion) -> Result<()> {
        self.advance_to(entry)?;
        let blobs = &self.packer.as_ref().ok_or(Error::Aborted)?.existing;
        let saved = self.parents.find(blobs, entry, version).map_err(|error| self.session.fail(error))?;
        let saved = saved.ok_or_else(|| entry_error(entry, "it is sent as unchanged, but no earlier backup has it"))?;
        let archive = parents::sparse_mark(&saved).map(|mark| as_archive(entry, saved.meta.size, mark.to_vec()));
        let entry = archive.as_ref().unwrap_or(entry);
        self.add_node(entry, Some(version), saved.content.unwrap_or_default())
    }

    pub fn new_file(&self) -> NewFile {
        NewFile { chunker: self.store_chunker.clone(), content: Content::default() }
    }

    /// Any error fails the backup.
    pub fn append(&mut self, NewFile { chunker, content }: &mut NewFile, data: &[u8]) -> Result<()> {
        self.check()?;
        let packer = self.packer.as_mut().ok_or(Error::Aborted)?;
        content.size += data.len() as u64;
        for block in data.chunks(chunker.block_bytes()) {
            content.rest.extend_from_slice(block);
            if content.rest.len() >= chunker.block_bytes() {
                content.store_chunks(chunker, packer)?;
            }
        }
        Ok(())
    }

    /// Like [`Writer::add`]. Returns the file's size.
    pub fn add_new_file(&mut self, path: &Path, NewFile { mut chunker, content }: NewFile) -> Result<u64> {
        let entry = Entry::file(path, content.size);
        self.advance_to(&entry).map_err(|error| self.session.fail(error))?;
        let chunks = content.finish(&mut chunker, self.packer.as_mut().ok_or(Error::Aborted)?)?;
        self.add_node(&entry, None, chunks).map(|()| entry.size())
    }

    /// Ends the directory `dir`, and returns the ID of its tree, as [`Reader::tree_id`](crate::Reader::tree_id) will.
    /// Returns `None` if the last entry is not in it.
    pub fn close_directory(&mut self, dir: &Path) -> Result<Option<String>> {
        let packer = self.packer.as_mut().ok_or(Error::Aborted)?;
        let tree = self.trees.close(dir, packer).map_err(|error| self.session.fail(error))?;
        if tree.is_some() {
            // Nothing can be added below a file.
            self.previous = Some(Entry::file(dir, 0));
        }
        Ok(tree.map(|id| id.to_hex().as_str().to_owned()))
    }

    /// Empties the backup, so that paths begin again. The files that it had with a version count as saved.
    pub fn restart(&mut self) -> Result<()> {
        if self.previous.take().is_none() {
            return Ok(());
        }
        let root = self.finish()?;
        self.parents.add(root);
        self.files = 0;
        self.bytes = 0;
        let blobs = load_checked_index(&self.session, &self.master_key).map_err(|error| self.session.fail(error))?;
        self.packer = Some(Packer::start(blobs, self.compression));
        Ok(())
    }

    /// Saves the backup, which is incomplete if `volumes` has missing ones.
    pub fn commit(mut self, volumes: &Volumes) -> Result<Backup> {
        let tree = self.finish()?.into();
        let time = self.backup.time.to_zoned(TimeZone::UTC);
        let mut snapshot = SnapshotFile { time, tree, hostname: self.backup.cluster.clone(), ..Default::default() };
        snapshot.paths.add("/".to_owned());
        if self.backup.scheduled {
            snapshot.tags.add(SCHEDULED_TAG.to_owned());
        }
        let summary = snapshot.summary.insert(Default::default());
        summary.backup_start = snapshot.time.clone();
        summary.total_files_processed = self.files;
        summary.total_bytes_processed = self.bytes;
        summary.data_added_packed = self.added_bytes;
        let aborted = || self.session.fail(Error::Aborted);
        let file = snapshot::encode(snapshot, volumes, &self.position).map_err(|_| aborted())?;
        let backup = snapshot::parse(&Id::default(), &file).ok().flatten().ok_or_else(aborted)?.backup;
        let id = self.session.publish(&self.master_key, file).map_err(|error| self.session.fail(error))?;
        Ok(Backup { id: id.to_hex().as_str().to_owned(), ..backup })
    }

    /// Saves the entries under a snapshot file that is not that of a backup.
    pub(crate) fn commit_as(mut self, mut snapshot: SnapshotFile) -> Result<()> {
        snapshot.tree = self.finish()?.into();
        let file = serde_json::to_vec(&snapshot).map_err(|_| self.session.fail(Error::Aborted))?;
        self.session.publish(&self.master_key, file).map(drop).map_err(|error| self.session.fail(error))
    }

    fn add_within(
        &mut self,
        limits: Limits,
        entry: &Entry,
        version: Option<FileVersion>,
        content: &mut dyn Read,
    ) -> Result<()> {
        self.advance_to(entry)?;
        let Kind::SparseFile { size, extents } = &entry.kind else {
            let chunks = self.store_content(limits, entry, content)?;
            return self.add_node(entry, version, chunks);
        };
        let sparse::Archive { header, trailer, mark } = sparse::Archive::of(*size, extents);
        let archive = as_archive(entry, (header.len() + trailer.len()) as u64 + entry.size(), mark);
        let mut content = header.as_slice().chain(content.take(entry.size())).chain(trailer.as_slice());
        let chunks = self.store_content(limits, &archive, &mut content)?;
        self.add_node(&archive, version, chunks)
    }

    /// Enters the entry's directory.
    fn advance_to(&mut self, entry: &Entry) -> Result<()> {
        self.check()?;
        entry.validate(self.previous.as_ref()).map_err(|reason| entry_error(entry, reason))?;
        // Even an entry that fails has implied its parents.
        self.previous = Some(entry.clone());
        let packer = self.packer.as_mut().ok_or(Error::Aborted)?;
        let implied = |name: &Path| {
            let directory = Entry { kind: Kind::Directory, mode: IMPLIED_DIRECTORY_MODE, ..Entry::file(name, 0) };
            node_of(&directory, None, self.salt)
        };
        let dir = entry.path.parent().unwrap_or(Path::new(""));
        self.trees.enter(dir, packer, implied).map_err(|error| self.session.fail(error))?;
        if self.trees.room(self.limits.directory_bytes) == 0 {
            return Err(entry_error(entry, DIRECTORY_TOO_LARGE));
        }
        Ok(())
    }

    fn store_content(&mut self, limits: Limits, entry: &Entry, input: &mut dyn Read) -> Result<Vec<DataId>> {
        let max_chunks = self.trees.room(limits.directory_bytes) / size_of::<DataId>();
        let chunker = &mut self.volume_chunker;
        let packer = self.packer.as_mut().ok_or(Error::Aborted)?;
        let mut content = Content::default();
        while content.size < entry.size() {
            self.session.check()?;
            content.store_chunks(chunker, packer)?;
            if content.chunks.len() > max_chunks {
                return Err(entry_error(entry, DIRECTORY_TOO_LARGE));
            }
            if packer.blob_count() > limits.blobs {
                return Err(entry_error(entry, INDEX_TOO_LARGE));
            }
            let start = content.rest.len();
            let length = (entry.size() - content.size).min((chunker.block_bytes() - start) as u64);
            content.rest.resize(start + length as usize, 0);
            input.read_exact(&mut content.rest[start..]).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => entry_error(entry, "its data ended early"),
                _ => entry_error(entry, error),
            })?;
            content.size += length;
        }
        content.finish(chunker, packer)
    }

    fn add_node(&mut self, entry: &Entry, version: Option<FileVersion>, chunks: Vec<DataId>) -> Result<()> {
        let mut node = node_of(entry, version, self.salt)?;
        node.content = node.is_file().then_some(chunks);
        self.trees.add(node).map_err(|error| self.session.fail(error))?;
        self.files += u64::from(entry.kind != Kind::Directory);
        self.bytes += entry.size();
        Ok(())
    }

    /// Stores and indexes all that was added, and returns the root's tree.
    fn finish(&mut self) -> Result<Id> {
        self.parents.rewind();
        let mut packer = self.packer.take().ok_or_else(|| self.session.fail(Error::Aborted))?;
        let root = self.trees.finish(&mut packer).map_err(|error| self.session.fail(error));
        self.added_bytes += packer.finish()?;
        root
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let is_unreachable = matches!(self.session.fail(Error::Aborted), Error::Unreachable { .. });
        drop(self.packer.take().map(Packer::finish));
        match self.lock.take() {
            Some(lock) if is_unreachable => lock.release_in_background(),
            // A prune removes what this leaves.
            _ => drop(self.session.clean_up()),
        }
    }
}

impl Content {
    /// Stores the chunks that end within `rest`, which is then shorter than a block.
    fn store_chunks(&mut self, chunker: &mut Chunker, packer: &mut Packer) -> Result<()> {
        let mut start = 0;
        while let Some(length) = chunker.cut(&self.rest[start..]) {
            self.chunks.push(packer.add_chunk(&self.rest[start..start + length])?.into());
            start += length;
        }
        self.rest.drain(..start);
        Ok(())
    }

    fn finish(mut self, chunker: &mut Chunker, packer: &mut Packer) -> Result<Vec<DataId>> {
        self.store_chunks(chunker, packer)?;
        if !self.rest.is_empty() {
            self.chunks.push(packer.add_chunk(&self.rest)?.into());
        }
        Ok(self.chunks)
    }
}

fn node_of(entry: &Entry, version: Option<FileVersion>, salt: u64) -> Result<Node> {
    let mut node = entry.to_node().map_err(|error| entry_error(entry, error))?;
    let version = version.filter(|it| node.is_file() && it.ctime >= Timestamp::UNIX_EPOCH);
    node.meta.device_id = salt;
    node.meta.ctime = Some(version.map_or(Timestamp::constant(PLACEHOLDER_CTIME, 0), |it| it.ctime));
    node.meta.inode = version.map_or(0, |it| it.inode);
    Ok(node)
}

/// Returns the entry under which a sparse file's archive is stored.
fn as_archive(entry: &Entry, size: u64, mark: Vec<u8>) -> Entry {
    let mut archive = Entry { kind: Kind::File { size }, ..entry.clone() };
    archive.xattrs.push((sparse::MARK.to_owned(), mark));
    archive
}

fn entry_error(entry: &Entry, reason: impl ToString) -> Error {
    Error::Entry { operation: "back up", path: entry.path.clone(), reason: reason.to_string() }
}

/// Fails if the index lists a pack that is missing or truncated, because the new backup would rely on it.
fn load_checked_index(session: &Arc<Session>, master_key: &MasterKey) -> Result<Blobs> {
    // In this order, because another writer stores a pack before its index file.
    let index = Index::load(session, master_key)?;
    let sizes = HashMap::<_, _>::from_iter(session.files(FileType::Pack)?);
    if let Some(pack) = index.packs.iter().find(|pack| sizes.get(&pack.id) != Some(&pack.size)) {
        let problem = "is missing or truncated: repair the repository, or back up to a new one";
        return Err(Error::Damaged { object: key(FileType::Pack, &pack.id), problem });
    }
    Ok(Blobs { session: Arc::clone(session), master_key: master_key.clone(), index })
}
