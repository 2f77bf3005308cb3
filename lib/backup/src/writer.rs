//! Writes a backup from a stream of entries. The library's archiver pulls them on a thread of its own.

use std::{
    collections::HashMap,
    io::{self, Read},
    path::Path,
    sync::{
        Arc,
        mpsc::{self, SyncSender},
    },
    thread::{self, JoinHandle},
};

use jiff::{Timestamp, tz::TimeZone};
use rustic_core::{
    FileType, Id, IndexedIdsStatus, ReadSourceEntry, RusticResult,
    repofile::{BlobType, IndexFile, Node, SnapshotFile},
};

use crate::{
    Backup, Entry, Error, Kind, NewBackup, Repository, Result, Volumes,
    archiver::{Content, Item, archive},
    collision::{self, EMPTY_TREE},
    lock::{self, Lock, Mode},
    order::Position,
    parents::{self, FileVersion, Parents, Placeholder, SavedFile},
    repository::Library,
    session::{Session, key},
    snapshot::{self, SCHEDULED_TAG},
    sparse,
};

/// A file's content reaches the archiver in blocks of this size, one at a time.
const BLOCK_BYTES: u64 = 256 << 10;
/// Lets the archiver work while the next entries arrive. Each holds up to one block.
const MAX_QUEUED_ITEMS: usize = 16;

/// A backup in progress. It exists only after [`Writer::commit`], which fails if the repository has.
pub struct Writer {
    session: Arc<Session>,
    archiver: Option<Archiver>,
    lock: Option<Lock>,
    /// What each snapshot begins as.
    template: SnapshotFile,
    position: Position,
    parents: Parents,
    placeholder: Placeholder,
    salt: u64,
    /// Whether the last chunk of a file may be [`EMPTY_TREE`].
    may_collide: bool,
    previous: Option<Entry>,
    files: u64,
    bytes: u64,
    /// What was stored before [`Writer::restart`].
    added_bytes: u64,
}

struct Archiver {
    library: Arc<Library<IndexedIdsStatus>>,
    items: SyncSender<Item>,
    thread: JoinHandle<RusticResult<SnapshotFile>>,
}

impl Repository {
    /// Starts a backup. Waits while the repository is being pruned, also by restic.
    pub fn writer(&self, backup: NewBackup) -> Result<Writer> {
        let lock = lock::retry(&self.storage, || self.try_lock(Mode::Shared))?;
        // Before the index, which then has the parent's chunks.
        let existing = self.list()?.backups;
        let (session, (library, indexed_chunks)) = self.load_index(Some(&lock), load_checked_index)?;
        session.check_blobs_with(library.key());
        let latest = existing.iter().rfind(|it| it.cluster == backup.cluster);
        // The files of 0.2.0 have no change time, which the library takes as equal to any.
        let parent = latest.filter(|it| it.placeholder.is_some() && !backup.reads_all);
        let parent = parent.and_then(|it| Some((it.id.parse().ok()?, it.tree)));
        let mut parents = Parents::default();
        parents.snapshots.extend(parent.filter(|(id, _)| session.keep_as_parent(*id).is_ok()));
        parents.placeholders.extend(latest.and_then(|it| it.placeholder));
        parents.indexed_chunks = indexed_chunks;
        let mut template = SnapshotFile {
            time: backup.time.to_zoned(TimeZone::UTC),
            hostname: backup.cluster.clone(),
            ..SnapshotFile::default()
        };
        if backup.scheduled {
            template.tags.add(SCHEDULED_TAG.to_owned());
        }
        Ok(Writer {
            session,
            salt: collision::salt(&library),
            archiver: Some(Archiver::start(library, template.clone(), &parents)),
            lock: Some(lock),
            template,
            position: Position::after(&existing, &backup),
            placeholder: Placeholder::other_than(&parents.placeholders),
            parents,
            may_collide: false,
            previous: None,
            files: 0,
            bytes: 0,
            added_bytes: 0,
        })
    }
}

impl Archiver {
    fn start(library: Library<IndexedIdsStatus>, snapshot: SnapshotFile, parents: &Parents) -> Archiver {
        let library = Arc::new(library);
        let shared = Arc::clone(&library);
        let parents = parents.snapshots.iter().map(|(id, _)| id.to_hex().as_str().to_owned()).collect();
        let (items, receiver) = mpsc::sync_channel(MAX_QUEUED_ITEMS);
        let thread = thread::spawn(move || archive(&shared, receiver.into_iter(), snapshot, parents));
        Archiver { library, items, thread }
    }
}

impl Writer {
    /// Adds an entry, and reads exactly its length from `content`. Paths must ascend; missing parents are implied.
    /// Any error fails the backup.
    pub fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        self.try_add(entry, content).map_err(|error| self.session.fail(error))
    }

    /// Like [`Writer::add`], but after [`Error::Entry`] the backup continues without the entry.
    pub fn try_add(&mut self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        self.try_add_version(entry, None, content)
    }

    /// Like [`Writer::try_add`]. A file with a version can be added unchanged later, if it is in the directory of the
    /// latest [`Writer::saved_files`].
    pub fn try_add_version(
        &mut self,
        entry: &Entry,
        version: Option<FileVersion>,
        content: &mut dyn Read,
    ) -> Result<()> {
        self.advance_to(entry)?;
        let Kind::SparseFile { size, extents } = &entry.kind else { return self.send(entry, version, content) };
        let sparse::Archive { header, trailer, mark } = sparse::Archive::of(*size, extents);
        let size = (header.len() + trailer.len()) as u64 + entry.size();
        let mut content = header.as_slice().chain(content.take(entry.size())).chain(trailer.as_slice());
        self.send(&as_archive(entry, size, mark), version, &mut content)
    }

    /// Visits the files in `dir` that [`Writer::try_add_unchanged`] accepts until the next call.
    pub fn saved_files(&mut self, dir: &Path, visit: &mut dyn FnMut(SavedFile<'_>)) -> Result<()> {
        let archiver = self.archiver.as_ref().ok_or(Error::Aborted)?;
        self.parents.load(&archiver.library, dir, visit);
        self.session.check()
    }

    /// Adds a file with the content that [`Writer::saved_files`] has for it. Fails like [`Writer::try_add`].
    pub fn try_add_unchanged(&mut self, entry: &Entry, version: FileVersion) -> Result<()> {
        self.advance_to(entry)?;
        let mut node = self.node_of(entry, Some(version))?;
        let unknown = || entry_error(entry, "it is sent as unchanged, but no earlier backup has it");
        let (stored, mark) = self.parents.find(&entry.path, &node.meta).ok_or_else(unknown)?;
        let size = mark.map_or(Some(stored.size), |mark| sparse::file_size(mark));
        if stored.inode != version.inode || size.is_none_or(|size| entry.kind != Kind::File { size }) {
            return Err(unknown());
        }
        if let Some(mark) = mark {
            node = self.node_of(&as_archive(entry, stored.size, mark.clone()), Some(version))?;
        }
        self.send_item(ReadSourceEntry { path: entry.path.clone(), node, open: None })?;
        self.files += 1;
        self.bytes += stored.size;
        Ok(())
    }

    /// Empties the backup, so that paths begin again. The files that it had with a version count as saved.
    pub fn restart(&mut self) -> Result<()> {
        if self.previous.take().is_none() {
            return Ok(());
        }
        let finished = self.finish();
        let (snapshot, library) = finished.ok_or_else(|| self.session.fail(Error::Aborted))?;
        self.session.keep_as_parent(*snapshot.id).map_err(|error| self.session.fail(error))?;
        self.parents.unload();
        self.parents.snapshots.insert(0, (*snapshot.id, snapshot.tree));
        self.parents.placeholders.push(self.placeholder);
        self.placeholder = Placeholder::other_than(&self.parents.placeholders);
        self.added_bytes += snapshot.summary.map_or(0, |summary| summary.data_added_packed);
        self.files = 0;
        self.bytes = 0;
        let loaded = load_checked_index(&self.session, library.drop_index());
        let (library, indexed_chunks) = loaded.map_err(|error| self.session.fail(error))?;
        self.parents.indexed_chunks = indexed_chunks;
        self.archiver = Some(Archiver::start(library, self.template.clone(), &self.parents));
        Ok(())
    }

    /// Saves the backup, which is incomplete if `volumes` has missing ones.
    pub fn commit(mut self, volumes: &Volumes) -> Result<Backup> {
        let finished = self.finish();
        let aborted = || self.session.fail(Error::Aborted);
        let (mut snapshot, library) = finished.ok_or_else(aborted)?;
        if self.may_collide {
            collision::store_empty_tree_as_both_types(&library).map_err(|_| aborted())?;
        }
        // One of them was never published.
        snapshot.parent = None;
        snapshot.parents.clear();
        if let Some(summary) = &mut snapshot.summary {
            summary.data_added_packed += self.added_bytes;
        }
        let file = snapshot::encode(snapshot, volumes, &self.position, self.placeholder).map_err(|_| aborted())?;
        let backup = snapshot::parse(&Id::default(), &file).ok().flatten().ok_or_else(aborted)?.backup;
        // The archiver skips a file that it fails to store.
        if (backup.files, backup.bytes) != (self.files, self.bytes) {
            tracing::warn!("the repository has stored {} of {} files", backup.files, self.files);
            return Err(aborted());
        }
        let id = self.session.publish(&library.key(), &file).map_err(|error| self.session.fail(error))?;
        Ok(Backup { id: id.to_hex().as_str().to_owned(), ..backup })
    }

    fn advance_to(&mut self, entry: &Entry) -> Result<()> {
        entry.validate(self.previous.as_ref()).map_err(|reason| entry_error(entry, reason))?;
        // Even an entry that fails has implied its parents.
        self.previous = Some(entry.clone());
        Ok(())
    }

    fn node_of(&self, entry: &Entry, version: Option<FileVersion>) -> Result<Node> {
        let mut node = entry.to_node().map_err(|error| entry_error(entry, error))?;
        node.meta.device_id = self.salt;
        if node.is_file() {
            let version = version.filter(|it| it.ctime >= Timestamp::UNIX_EPOCH && self.parents.covers(&entry.path));
            node.meta.ctime = Some(version.map_or(self.placeholder.ctime(), |it| it.ctime));
            node.meta.inode = version.map_or(0, |it| it.inode);
        } else if node.is_dir() {
            // The library does not store the tree of a directory that equals its parent's, even if the index lacks it.
            node.meta.ctime = Some(self.placeholder.ctime());
        }
        Ok(node)
    }

    fn send_item(&self, item: ReadSourceEntry<Content>) -> Result<()> {
        self.session.check()?;
        let sent = self.archiver.as_ref().and_then(|archiver| archiver.items.send(Ok(item)).ok());
        sent.ok_or_else(|| self.session.fail(Error::Aborted))
    }

    fn send(&mut self, entry: &Entry, version: Option<FileVersion>, content: &mut dyn Read) -> Result<()> {
        let mut node = self.node_of(entry, version)?;
        // Another file with the same times may have taken this path.
        if self.parents.find(&entry.path, &node.meta).is_some() {
            node = self.node_of(entry, None)?;
        }
        let item = |open| ReadSourceEntry { path: entry.path.clone(), node: node.clone(), open };
        let mut may_collide = false;
        let mut read_block = |offset: u64| -> Result<Vec<u8>> {
            self.session.check()?;
            let mut block = vec![0; BLOCK_BYTES.min(entry.size() - offset) as usize];
            content.read_exact(&mut block).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => entry_error(entry, "its data ended early"),
                _ => entry_error(entry, error),
            })?;
            may_collide |= block.ends_with(EMPTY_TREE);
            Ok(block)
        };
        let (blocks, rest) = mpsc::sync_channel(1);
        self.send_item(item(Some(Content::new(read_block(0)?, rest, entry.size()))))?;
        if entry.size() > BLOCK_BYTES {
            // The archiver looks one item ahead before it reads a file, but the next entry comes only after this
            // content. A file without content satisfies it, and is then skipped.
            self.send_item(item(None))?;
        }
        for offset in (BLOCK_BYTES..entry.size()).step_by(BLOCK_BYTES as usize) {
            blocks.send(read_block(offset)?).map_err(|_| self.session.fail(Error::Aborted))?;
        }
        self.may_collide |= may_collide;
        self.files += u64::from(entry.kind != Kind::Directory);
        self.bytes += entry.size();
        Ok(())
    }

    fn finish(&mut self) -> Option<(SnapshotFile, Library<IndexedIdsStatus>)> {
        let Archiver { library, items, thread } = self.archiver.take()?;
        drop(items);
        let snapshot = thread.join().ok()?.inspect_err(|error| tracing::debug!("{}", error.display_log())).ok()?;
        Some((snapshot, Arc::into_inner(library)?))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let is_unreachable = matches!(self.session.fail(Error::Aborted), Error::Unreachable { .. });
        self.finish();
        match self.lock.take() {
            Some(lock) if is_unreachable => lock.release_in_background(),
            // A prune removes what this leaves.
            _ => drop(self.session.clean_up()),
        }
    }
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

/// Fails if the index lists a pack that is missing or truncated, because the new backup would rely on it. Also returns
/// [`Parents::indexed_chunks`].
fn load_checked_index(session: &Session, library: Library) -> Result<(Library<IndexedIdsStatus>, Vec<u64>)> {
    // In this order, because another writer stores a pack before its index file.
    let index_files = session.files(FileType::Index)?;
    let sizes: HashMap<_, _> = session.files(FileType::Pack)?.into_iter().collect();
    let mut chunks = Vec::new();
    for (id, _) in index_files {
        let index = library.get_file::<IndexFile>(&id.into());
        for pack in index.map_err(|error| session.explain(&error, &key(FileType::Index, &id)))?.packs {
            if sizes.get(&*pack.id) != Some(&pack.pack_size()) {
                let problem = "is missing or truncated: repair the repository, or back up to a new one";
                return Err(Error::Damaged { object: key(FileType::Pack, &pack.id), problem });
            }
            chunks.extend(pack.blobs.iter().filter(|it| it.tpe == BlobType::Data).map(|it| parents::prefix(&it.id)));
        }
    }
    chunks.sort_unstable();
    Ok((library.to_indexed_ids().map_err(|error| session.explain(&error, "the index"))?, chunks))
}
