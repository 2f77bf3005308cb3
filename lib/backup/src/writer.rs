//! Writes a backup from a stream of entries. The library's archiver pulls them on a thread of its own.

use std::{
    collections::HashMap,
    io::{self, Read},
    sync::{
        Arc,
        mpsc::{self, SyncSender},
    },
    thread::{self, JoinHandle},
};

use jiff::tz::TimeZone;
use rustic_core::{
    FileType, IndexedIdsStatus, ReadSourceEntry, RusticResult,
    repofile::{IndexFile, SnapshotFile},
};

use crate::{
    Backup, Entry, Error, Kind, NewBackup, Repository, Result, Volumes,
    archiver::{Content, Item, archive},
    backup::{INCOMPLETE_TAG, SCHEDULED_TAG, TAG},
    collision::{self, EMPTY_TREE},
    lock::{self, Lock, Mode},
    order::Position,
    repository::Library,
    session::{Session, key},
    sparse,
};

/// A file's content reaches the archiver in blocks of this size, one at a time.
const BLOCK_BYTES: u64 = 1 << 20;

/// A backup in progress. It exists only after [`Writer::commit`], which fails if the repository has.
pub struct Writer {
    session: Arc<Session>,
    archiver: Option<Archiver>,
    lock: Option<Lock>,
    position: Position,
    salt: u64,
    /// Whether the last chunk of a file may be [`EMPTY_TREE`].
    may_collide: bool,
    previous: Option<Entry>,
    files: u64,
    bytes: u64,
}

struct Archiver {
    items: SyncSender<Item>,
    thread: JoinHandle<RusticResult<(SnapshotFile, Library<IndexedIdsStatus>)>>,
}

impl Repository {
    /// Starts a backup. Waits while the repository is being pruned.
    pub fn writer(&self, backup: NewBackup) -> Result<Writer> {
        let lock = lock::retry(&self.storage, || Lock::try_acquire(&self.storage, Mode::Shared))?;
        let (session, library) = self.load_index(Some(&lock), load_checked_index)?;
        let position = Position::after(&self.list()?.backups, &backup);
        let salt = collision::salt(&library);
        let mut snapshot = SnapshotFile {
            time: backup.time.to_zoned(TimeZone::UTC),
            hostname: backup.cluster,
            ..SnapshotFile::default()
        };
        if backup.scheduled {
            snapshot.tags.add(SCHEDULED_TAG.to_owned());
        }
        let (items, receiver) = mpsc::sync_channel(0);
        let thread = thread::spawn(move || {
            archive(&library, receiver.into_iter(), snapshot).map(|snapshot| (snapshot, library))
        });
        let archiver = Some(Archiver { items, thread });
        Ok(Writer {
            session,
            archiver,
            lock: Some(lock),
            position,
            salt,
            may_collide: false,
            previous: None,
            files: 0,
            bytes: 0,
        })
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
        entry.validate(self.previous.as_ref()).map_err(|reason| entry_error(entry, reason))?;
        // Even an entry that fails has implied its parents.
        self.previous = Some(entry.clone());
        let Kind::SparseFile { size, extents } = &entry.kind else { return self.send(entry, content) };
        let sparse::Archive { header, trailer, mark } = sparse::Archive::of(*size, extents);
        let size = (header.len() + trailer.len()) as u64 + entry.size();
        let mut archive = Entry { kind: Kind::File { size }, ..entry.clone() };
        archive.xattrs.push((sparse::MARK.to_owned(), mark));
        self.send(&archive, &mut header.as_slice().chain(content.take(entry.size())).chain(trailer.as_slice()))
    }

    /// Saves the backup, which is incomplete if `volumes` has missing ones.
    pub fn commit(mut self, volumes: &Volumes) -> Result<Backup> {
        let finished = self.finish();
        let aborted = || self.session.fail(Error::Aborted);
        let (mut snapshot, library) = finished.ok_or_else(aborted)?;
        if self.may_collide {
            collision::store_empty_tree_as_both_types(&library).map_err(|_| aborted())?;
        }
        snapshot.tags.add(if volumes.missing.is_empty() { TAG } else { INCOMPLETE_TAG }.to_owned());
        let mut description = volumes.to_description();
        self.position.add_to_description(&mut description);
        snapshot.description = Some(description.to_string());
        let backup = Backup::of(snapshot.clone());
        // The archiver skips a file that it fails to store.
        if (backup.files, backup.bytes) != (self.files, self.bytes) {
            return Err(aborted());
        }
        // Replaces the snapshot file that the session holds back.
        library.save_snapshots(vec![snapshot]).map_err(|_| aborted())?;
        let id = self.session.publish().map_err(|error| self.session.fail(error))?;
        Ok(Backup { id: id.to_hex().as_str().to_owned(), ..backup })
    }

    fn send(&mut self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        let aborted = || self.session.fail(Error::Aborted);
        let mut node = entry.to_node().map_err(|error| entry_error(entry, error))?;
        node.meta.device_id = self.salt;
        let archiver = self.archiver.as_ref().ok_or_else(aborted)?;
        let send_item = |open| {
            let item = ReadSourceEntry { path: entry.path.clone(), node: node.clone(), open };
            archiver.items.send(Ok(item)).map_err(|_| aborted())
        };
        let mut read_block = |offset: u64| -> Result<Vec<u8>> {
            self.session.check()?;
            let mut block = vec![0; BLOCK_BYTES.min(entry.size() - offset) as usize];
            content.read_exact(&mut block).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => entry_error(entry, "its data ended early"),
                _ => entry_error(entry, error),
            })?;
            self.may_collide |= block.ends_with(EMPTY_TREE);
            Ok(block)
        };
        let (blocks, rest) = mpsc::sync_channel(1);
        send_item(Some(Content::new(read_block(0)?, rest, entry.size())))?;
        if entry.size() > BLOCK_BYTES {
            // The archiver looks one item ahead before it reads a file, but the next entry comes only after this
            // content. A file without content satisfies it, and is then skipped.
            send_item(None)?;
        }
        for offset in (BLOCK_BYTES..entry.size()).step_by(BLOCK_BYTES as usize) {
            blocks.send(read_block(offset)?).map_err(|_| aborted())?;
        }
        self.files += u64::from(entry.kind != Kind::Directory);
        self.bytes += entry.size();
        Ok(())
    }

    fn finish(&mut self) -> Option<(SnapshotFile, Library<IndexedIdsStatus>)> {
        let Archiver { items, thread } = self.archiver.take()?;
        drop(items);
        thread.join().ok()?.inspect_err(|error| tracing::debug!("{}", error.display_log())).ok()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let is_unreachable = matches!(self.session.fail(Error::Aborted), Error::Unreachable { .. });
        self.finish();
        match self.lock.take() {
            Some(lock) if is_unreachable => lock.release_in_background(),
            // A prune removes what this leaves.
            _ => drop(self.session.delete_unindexed_packs()),
        }
    }
}

fn entry_error(entry: &Entry, reason: impl ToString) -> Error {
    Error::Entry { operation: "back up", path: entry.path.clone(), reason: reason.to_string() }
}

/// Fails if the index lists a pack that is missing or truncated, because the new backup would rely on it.
fn load_checked_index(session: &Session, library: Library) -> Result<Library<IndexedIdsStatus>> {
    // In this order, because another writer stores a pack before its index file.
    let index_files = session.files(FileType::Index)?;
    let sizes: HashMap<_, _> = session.files(FileType::Pack)?.into_iter().collect();
    for (id, _) in index_files {
        let index = library.get_file::<IndexFile>(&id.into());
        for pack in index.map_err(|error| session.explain(&error, &key(FileType::Index, &id)))?.packs {
            if sizes.get(&*pack.id) != Some(&pack.pack_size()) {
                let problem = "is missing or truncated: repair the repository, or back up to a new one";
                return Err(Error::Damaged { object: key(FileType::Pack, &pack.id), problem });
            }
        }
    }
    library.to_indexed_ids().map_err(|error| session.explain(&error, "the index"))
}
