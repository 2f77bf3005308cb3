//! The files of a repository during one operation.
//!
//! A session records the first failure of any of its threads, and refuses all writes after it. It is also the storage
//! of `rustic_core`, which loses the causes of failures.

use std::{
    collections::{HashMap, HashSet},
    mem,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use ring::digest::{Digest, SHA256, digest};
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RepositoryBackends, RepositoryOptions, RusticError, RusticResult,
    WriteBackend, repofile::MasterKey,
};

use crate::{
    Error, Result, Storage,
    key::{check_cost, open_file, seal},
    limits,
    lock::{Lease, Lock},
    read_ahead::{MAX_WINDOW_BYTES, ReadAhead},
};

pub const CONFIG: &str = "config";

pub struct Session {
    storage: Storage,
    lock: Option<Arc<Lease>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    failure: Option<Error>,
    /// The packs written since the last index file. Nothing refers to them.
    unindexed: Vec<Id>,
    written_packs: Vec<Id>,
    /// With the packs that each lists.
    written_index_files: HashMap<Id, Vec<Id>>,
    read_index_files: HashSet<Id>,
    read_ahead: ReadAhead,
}

impl Session {
    pub fn new(storage: &Storage, lock: Option<&Lock>) -> Arc<Session> {
        Arc::new(Session { storage: storage.clone(), lock: lock.map(Lock::lease), state: Mutex::default() })
    }

    pub fn library(self: &Arc<Self>) -> RusticResult<rustic_core::Repository<()>> {
        let backends = RepositoryBackends::new(self.clone(), None);
        rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends)
    }

    /// Records a failure, and returns the first one.
    pub fn fail(&self, error: Error) -> Error {
        self.state().failure.get_or_insert(error).clone()
    }

    pub fn check(&self) -> Result<()> {
        self.state().failure.clone().map_or(Ok(()), Err)
    }

    /// Replaces an error of the library with its cause. If the storage did not fail, `object` is at fault.
    pub fn explain(&self, error: &RusticError, object: &str) -> Error {
        tracing::debug!(object, "{}", error.display_log());
        self.state().failure.take().unwrap_or_else(|| Error::invalid(object))
    }

    /// Writes a snapshot file, and returns its ID.
    pub fn publish(&self, master_key: &MasterKey, snapshot: Vec<u8>) -> Result<Id> {
        let content = seal(master_key, snapshot)?;
        // The lock is checked last, and its loss is the cause if both fail.
        let has_all_data = self.check_not_pruned();
        self.check_writable(FileType::Snapshot).and(has_all_data)?;
        // From here on, a snapshot may rely on them.
        self.state().written_index_files.clear();
        let id = hash(&content);
        self.storage.put(&key(FileType::Snapshot, &id), content.into()).map(|()| id)
    }

    /// Fails if a program that ignores locks has pruned the repository. A prune deletes no indexed pack without
    /// replacing its index file.
    fn check_not_pruned(&self) -> Result<()> {
        let index_files = self.ids(FileType::Index)?;
        let has_packs = self.has_written_packs()?;
        let state = self.state();
        let has_index =
            state.written_index_files.keys().chain(&state.read_index_files).all(|id| index_files.contains(id));
        if has_packs && has_index { Ok(()) } else { Err(Error::Pruned(self.storage.to_string())) }
    }

    fn has_written_packs(&self) -> Result<bool> {
        let packs = self.ids(FileType::Pack)?;
        Ok(self.state().written_packs.iter().all(|id| packs.contains(id)))
    }

    fn ids(&self, file_type: FileType) -> Result<HashSet<Id>> {
        Ok(self.files(file_type)?.into_iter().map(|(id, _)| id).collect())
    }

    /// After a failure, deletes the packs that no index lists, and the index files whose packs a prune has removed.
    /// Each later backup would be refused for those. Another backup may already rely on the other index files.
    pub fn clean_up(&self) -> Result<()> {
        let index_files = mem::take(&mut self.state().written_index_files);
        if !index_files.is_empty() {
            let existing = self.ids(FileType::Pack)?;
            for (id, packs) in index_files {
                if !packs.iter().all(|pack| existing.contains(pack)) {
                    self.storage.delete(&key(FileType::Index, &id))?;
                }
            }
        }
        let packs = mem::take(&mut self.state().unindexed);
        packs.iter().try_for_each(|pack| self.storage.delete(&key(FileType::Pack, pack)))
    }

    /// Lists the IDs and sizes of the files of a type.
    pub fn files(&self, file_type: FileType) -> Result<Vec<(Id, u32)>> {
        if file_type == FileType::Config {
            let config = self.storage.get_at_most(CONFIG, limits::file_bytes(file_type))?;
            return Ok(Vec::from_iter(config.map(|config| (Id::default(), config.len() as u32))));
        }
        let files = self.storage.list(file_type.dirname())?.into_iter().filter_map(|object| {
            let id = object.key.rsplit('/').next()?.parse().ok()?;
            (object.key == key(file_type, &id)).then_some((id, object.size as u32))
        });
        Ok(files.collect())
    }

    /// Reads a whole file, and checks it against its name.
    pub fn read(&self, file_type: FileType, id: &Id) -> Result<Bytes> {
        let key = key(file_type, id);
        let content = self.storage.get_at_most(&key, limits::file_bytes(file_type))?;
        let content = content.ok_or_else(|| Error::missing(&key))?;
        match file_type {
            FileType::Pack => self.state().read_ahead.insert(*id, 0, content.clone()),
            FileType::Index => _ = self.state().read_index_files.insert(*id),
            FileType::Key => check_cost(&key, &content, utils::memory::total_bytes())?,
            FileType::Config | FileType::Snapshot => {}
        }
        if file_type == FileType::Config || hash(&content) == *id { Ok(content) } else { Err(Error::corrupt(key)) }
    }

    /// Like [`Session::read`], and returns the file's JSON.
    pub fn read_plain(&self, master_key: &MasterKey, file_type: FileType, id: &Id) -> Result<Vec<u8>> {
        let json = open_file(master_key, self.read(file_type, id)?.into(), limits::file_bytes(file_type));
        json.ok_or_else(|| Error::invalid(key(file_type, id)))
    }

    pub fn discard_read_ahead(&self) {
        self.state().read_ahead = ReadAhead::default();
    }

    pub fn read_range(&self, pack: &Id, offset: u64, length: usize) -> Result<Bytes> {
        let range = offset..offset + length as u64;
        if let Some(content) = self.state().read_ahead.get(pack, &range) {
            return Ok(content);
        }
        let (key, window) = (key(FileType::Pack, pack), self.state().read_ahead.widen(pack, &range));
        let mut content = self.storage.get_range(&key, window)?.ok_or_else(|| Error::missing(&key))?;
        if content.len() < length {
            return Err(Error::corrupt(key));
        }
        if length as u64 <= MAX_WINDOW_BYTES {
            self.state().read_ahead.insert(*pack, offset, content.clone());
        }
        content.truncate(length);
        Ok(content)
    }

    pub fn delete(&self, file_type: FileType, id: &Id) -> Result<()> {
        self.check_writable(file_type)?;
        self.storage.delete(&key(file_type, id))
    }

    pub fn write(&self, file_type: FileType, id: &Id, content: Bytes) -> Result<()> {
        let mut indexed = Vec::new();
        if file_type == FileType::Index {
            let mut state = self.state();
            // Even a write that seems to fail may take effect.
            if state.failure.is_none() {
                indexed = mem::take(&mut state.unindexed);
            }
        }
        self.check_writable(file_type)?;
        self.storage.put(&key(file_type, id), content)?;
        let mut state = self.state();
        if file_type == FileType::Pack {
            state.unindexed.push(*id);
            state.written_packs.push(*id);
        } else if file_type == FileType::Index {
            state.written_index_files.insert(*id, indexed);
        }
        Ok(())
    }

    fn check_writable(&self, file_type: FileType) -> Result<()> {
        self.check()?;
        let is_held = match &self.lock {
            // Saves a request: no index refers to a pack while it is written or deleted.
            Some(lease) if file_type == FileType::Pack => !lease.has_expired(),
            Some(lease) => lease.confirm()?,
            None => false,
        };
        if is_held { Ok(()) } else { Err(Error::LockExpired(self.storage.to_string())) }
    }

    fn record<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| RusticError::with_source(ErrorKind::Backend, "The storage failed.", self.fail(error)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl ReadBackend for Session {
    fn location(&self) -> String {
        self.storage.to_string()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.record(self.files(file_type))
    }

    fn read_full(&self, file_type: FileType, id: &Id) -> RusticResult<Bytes> {
        self.record(self.read(file_type, id))
    }

    fn read_partial(&self, _: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        self.record(self.read_range(id, offset.into(), length as usize))
    }

    fn warmup_path(&self, file_type: FileType, id: &Id) -> String {
        key(file_type, id)
    }
}

impl WriteBackend for Session {
    fn write_bytes(&self, file_type: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let content: Vec<u8> = content.into_vec().concat();
        self.record(self.write(file_type, id, content.into()))
    }

    fn remove(&self, file_type: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.record(self.delete(file_type, id))
    }
}

/// The key of a file in restic's layout.
pub fn key(file_type: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    let (folder, name) = (file_type.dirname(), hex.as_str());
    match file_type {
        FileType::Config => CONFIG.to_owned(),
        FileType::Pack => format!("{folder}/{}/{name}", &name[..2]),
        _ => format!("{folder}/{name}"),
    }
}

pub fn hash(content: &[u8]) -> Id {
    to_id(digest(&SHA256, content))
}

pub fn to_id(sha256: Digest) -> Id {
    let mut id = [0; 32];
    id.copy_from_slice(sha256.as_ref());
    Id::new(id)
}
