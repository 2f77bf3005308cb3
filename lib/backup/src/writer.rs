//! Writes a backup from a stream of entries. The library's archiver pulls them on a thread of its own.

use std::{
    collections::HashMap,
    io::{self, Cursor, Read},
    sync::{
        Arc,
        mpsc::{self, Receiver, SyncSender},
    },
    thread::{self, JoinHandle},
};

use jiff::tz::TimeZone;
use parking_lot::Mutex;
use rustic_core::{
    BackupOptions, FileType, IndexedIdsStatus, ParentOptions, ReadSource, ReadSourceEntry, RusticResult,
    repofile::{IndexFile, SnapshotFile},
};

use crate::{
    Backup, Entry, Error, Kind, NewBackup, Repository, Result,
    backup::{SCHEDULED_TAG, TAG},
    lock::{self, Lock, Mode},
    repository::Library,
    session::{Session, key},
};

/// A file's content reaches the archiver in blocks of this size, one at a time.
const BLOCK_BYTES: u64 = 1 << 20;

type Item = RusticResult<ReadSourceEntry<Content>>;

/// A backup in progress. It exists only after [`Writer::commit`], which fails if anything else has.
pub struct Writer {
    session: Arc<Session>,
    archiver: Option<Archiver>,
    lock: Option<Lock>,
    previous: Option<Entry>,
    files: u64,
    bytes: u64,
}

struct Archiver {
    items: SyncSender<Item>,
    thread: JoinHandle<RusticResult<SnapshotFile>>,
}

impl Repository {
    /// Starts a backup. Waits while the repository is being pruned.
    pub fn writer(&self, backup: NewBackup) -> Result<Writer> {
        let lock = lock::retry(&self.storage, || Lock::try_acquire(&self.storage, Mode::Shared))?;
        let (session, library) = self.load_index(Some(&lock), load_checked_index)?;
        let mut snapshot = SnapshotFile {
            time: backup.time.to_zoned(TimeZone::UTC),
            hostname: backup.cluster,
            ..SnapshotFile::default()
        };
        snapshot.tags.add(TAG.to_owned());
        if backup.scheduled {
            snapshot.tags.add(SCHEDULED_TAG.to_owned());
        }
        let (items, receiver) = mpsc::sync_channel(0);
        let thread = thread::spawn(move || {
            // Without `force`, a file with its former size and time would count as unchanged.
            let options = BackupOptions::default().parent_opts(ParentOptions::default().force(true));
            library.archive(&options, &Source(Mutex::new(Some(receiver))), snapshot, &["/".into()])
        });
        let archiver = Some(Archiver { items, thread });
        Ok(Writer { session, archiver, lock: Some(lock), previous: None, files: 0, bytes: 0 })
    }
}

impl Writer {
    /// Adds an entry, and reads exactly a file's size from `content`. Paths must ascend; missing parents are implied.
    pub fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        self.send(entry, content).map_err(|error| self.session.fail(error))?;
        self.files += u64::from(entry.kind != Kind::Directory);
        self.bytes += entry.size();
        self.previous = Some(entry.clone());
        Ok(())
    }

    pub fn commit(mut self) -> Result<Backup> {
        // The archiver skips a file that it fails to store.
        let backup = self.finish().filter(|backup| (backup.files, backup.bytes) == (self.files, self.bytes));
        let backup = backup.ok_or_else(|| self.session.fail(Error::Incomplete))?;
        self.session.publish().map_err(|error| self.session.fail(error))?;
        Ok(backup)
    }

    fn send(&self, entry: &Entry, content: &mut dyn Read) -> Result<()> {
        let failed = |reason: String| Error::Entry { operation: "back up", path: entry.path.clone(), reason };
        entry.validate(self.previous.as_ref()).map_err(|reason| failed(reason.to_owned()))?;
        let node = entry.to_node().map_err(|error| failed(error.to_string()))?;
        let archiver = self.archiver.as_ref().ok_or(Error::Incomplete)?;
        let send_item = |open| {
            let item = ReadSourceEntry { path: entry.path.clone(), node: node.clone(), open };
            archiver.items.send(Ok(item)).map_err(|_| Error::Incomplete)
        };
        let mut read_block = |offset: u64| -> Result<Vec<u8>> {
            self.session.check()?;
            let mut block = vec![0; BLOCK_BYTES.min(entry.size() - offset) as usize];
            content.read_exact(&mut block).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => failed("its data ended early".to_owned()),
                _ => failed(error.to_string()),
            })?;
            Ok(block)
        };
        let (blocks, rest) = mpsc::sync_channel(1);
        send_item(Some(Content { block: Cursor::new(read_block(0)?), rest }))?;
        if entry.size() > BLOCK_BYTES {
            // The archiver looks one item ahead before it reads a file, but the next entry comes only after this
            // content. A file without content satisfies it, and is then skipped.
            send_item(None)?;
        }
        for offset in (BLOCK_BYTES..entry.size()).step_by(BLOCK_BYTES as usize) {
            blocks.send(read_block(offset)?).map_err(|_| Error::Incomplete)?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Option<Backup> {
        let Archiver { items, thread } = self.archiver.take()?;
        drop(items);
        thread.join().ok()?.inspect_err(|error| tracing::debug!("{}", error.display_log())).ok().map(Backup::of)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let is_unreachable = matches!(self.session.fail(Error::Incomplete), Error::Unreachable { .. });
        self.finish();
        match self.lock.take() {
            Some(lock) if is_unreachable => lock.release_in_background(),
            // A prune removes what this leaves.
            _ => drop(self.session.delete_unindexed_packs()),
        }
    }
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

struct Source(Mutex<Option<Receiver<Item>>>);

impl ReadSource for Source {
    type Open = Content;
    type Iter = Box<dyn Iterator<Item = Item> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        Box::new(self.0.lock().take().into_iter().flatten())
    }
}

struct Content {
    block: Cursor<Vec<u8>>,
    rest: Receiver<Vec<u8>>,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64 {
            self.block = Cursor::new(self.rest.recv().unwrap_or_default());
        }
        self.block.read(buffer)
    }
}
