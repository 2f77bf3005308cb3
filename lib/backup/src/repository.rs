//! Creates and opens a repository, and lists its backups.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use rustic_core::{
    ConfigOptions, Credentials, FileType, KeyOptions, OpenStatus, TreeId,
    repofile::{Chunker, MasterKey},
};

use crate::{
    Backup, Contents, Error, Listing, Reader, Result, Storage,
    error::catch_damage,
    key::key_file,
    lock::{self, Lock, Mode},
    order,
    session::{CONFIG, Session, hash, key},
    snapshot::{self, Parsed},
};

/// Databases overwrite aligned pages of 4 to 16 KiB all over their files.
const CHUNK_SIZE: &str = "16 KiB";
/// The library sets up zstd's tables again for each chunk. At the default level, they are 48 times its size.
const COMPRESSION_LEVEL: i32 = 1;
/// A backup holds a few packs in memory.
const PACK_SIZE: &str = "8 MiB";
/// Each damaged index file restarts the loading of the index.
const MAX_DAMAGED_INDEX_FILES: usize = 100;

pub(crate) type Library<Status = OpenStatus> = rustic_core::Repository<Status>;

/// Reads a backup's [`Contents`]. Returns `None` if its files are not those of a backup.
type ReadContents = fn(&Reader) -> Result<Option<Contents>>;

pub struct Repository {
    pub(crate) storage: Storage,
    /// Deriving it from the passphrase is slow by design, so that happens once.
    pub(crate) master_key: MasterKey,
    read_contents: ReadContents,
    /// The results of `read_contents`, which downloads a snapshot of the store.
    contents: Mutex<HashMap<TreeId, Option<Contents>>>,
}

impl Repository {
    pub fn open(storage: &Storage, passphrase: &str) -> Result<Repository> {
        let session = Session::new(storage, None, Vec::new());
        if !exists(&session)? {
            return Err(Error::NoRepository(storage.to_string()));
        }
        match session.library().and_then(|library| library.open(&Credentials::Password(passphrase.to_owned()))) {
            Ok(library) => Ok(Repository::new(storage, &library)),
            Err(error) if !error.is_incorrect_password() => Err(session.explain(&error, CONFIG)),
            Err(_) if session.files(FileType::Key)?.is_empty() => Err(Error::missing("the key file")),
            Err(_) => Err(Error::WrongPassphrase(storage.to_string())),
        }
    }

    pub fn open_or_init(storage: &Storage, passphrase: &str) -> Result<Repository> {
        lock::retry(storage, || match Repository::open(storage, passphrase) {
            Err(Error::NoRepository(_)) => Repository::init(storage, Some(passphrase)),
            opened => opened.map(Some),
        })
    }

    /// Lets [`Repository::list`] describe the backups whose description restic has dropped.
    pub fn with_contents_reader(self, read_contents: ReadContents) -> Repository {
        Repository { read_contents, ..self }
    }

    pub fn list(&self) -> Result<Listing> {
        let (session, library) = self.session(None, Vec::new())?;
        let mut listing = Listing::default();
        let mut undescribed = Vec::new();
        for (id, _) in session.files(FileType::Snapshot)? {
            let key = key(FileType::Snapshot, &id);
            let content = library.cat_file(FileType::Snapshot, id.to_hex().as_str());
            let content = catch_damage(content.map_err(|error| session.explain(&error, &key)))?;
            match content.map(|content| snapshot::parse(&id, &content)) {
                Ok(Ok(Some(parsed))) if parsed.backup.has_lost_description() => undescribed.push(parsed),
                Ok(Ok(parsed)) => listing.backups.extend(parsed.map(|parsed| parsed.backup)),
                // It expired after it was listed.
                Err(error) if error == Error::missing(&key) => {}
                _ => listing.damaged.push(id.to_hex().as_str().to_owned()),
            }
        }
        self.add_by_contents(undescribed, &mut listing)?;
        order::sort(&mut listing.backups);
        Ok(listing)
    }

    fn add_by_contents(&self, snapshots: Vec<Parsed>, listing: &mut Listing) -> Result<()> {
        let mut reader: Option<Reader> = None;
        for Parsed { mut backup, is_ours } in snapshots {
            let known = self.contents.lock().get(&backup.tree).cloned();
            let contents = match known {
                Some(contents) => Ok(contents),
                None => {
                    let next = reader.as_ref().map_or_else(|| self.reader(&backup), |it| Ok(it.of(&backup)))?;
                    catch_damage((self.read_contents)(reader.insert(next)))?
                }
            };
            let Ok(contents) = contents else {
                listing.damaged.extend(is_ours.then_some(backup.id));
                continue;
            };
            self.contents.lock().insert(backup.tree, contents.clone());
            match contents {
                Some(contents) => backup.describe_by(contents),
                None if is_ours => {}
                None => continue,
            }
            listing.backups.push(backup);
        }
        Ok(())
    }

    /// See [`Listing::find`].
    pub fn find(&self, id: Option<&str>, cluster: Option<&str>) -> Result<Backup> {
        self.list()?.find(id, cluster).cloned()
    }

    /// Returns `None` if another process is creating the repository, or has just done so. Without a
    /// passphrase, only the result can read the repository.
    pub(crate) fn init(storage: &Storage, passphrase: Option<&str>) -> Result<Option<Repository>> {
        let Some(lock) = Lock::try_acquire(storage, Mode::Exclusive, None)? else { return Ok(None) };
        let session = Session::new(storage, Some(&lock), Vec::new());
        if exists(&session)? {
            return Ok(None);
        }
        // The key of an interrupted creation would match the passphrase, but decrypt nothing.
        for (id, _) in session.files(FileType::Key)? {
            storage.delete(&key(FileType::Key, &id))?;
        }
        let master_key = MasterKey::new();
        if let Some(passphrase) = passphrase {
            let content = key_file(&master_key, passphrase)?;
            session.write(FileType::Key, &hash(&content), content.into())?;
        }
        let credentials = &Credentials::Masterkey(master_key);
        let mut config = ConfigOptions::default().set_chunker(Chunker::FixedSize).set_compression(COMPRESSION_LEVEL);
        config.set_chunk_size = CHUNK_SIZE.parse().ok();
        config.set_datapack_size_limit = PACK_SIZE.parse().ok();
        let library = session.library().and_then(|library| library.init(credentials, &KeyOptions::default(), &config));
        Ok(Some(Repository::new(storage, &library.map_err(|error| session.explain(&error, CONFIG))?)))
    }

    /// Returns `None` if another process, or restic, holds a conflicting lock.
    pub(crate) fn try_lock(&self, mode: Mode) -> Result<Option<Lock>> {
        Lock::try_acquire(&self.storage, mode, Some(&self.master_key))
    }

    pub(crate) fn session(&self, lock: Option<&Lock>, hidden: Vec<String>) -> Result<(Arc<Session>, Library)> {
        let session = Session::new(&self.storage, lock, hidden);
        let library =
            session.library().and_then(|library| library.open(&Credentials::Masterkey(self.master_key.clone())));
        let library = library.map_err(|error| session.explain(&error, CONFIG))?;
        Ok((session, library))
    }

    /// Loads the index without its damaged files, so that they affect only the backups that need them. This also
    /// starts over if a prune replaces a file in the meantime.
    pub(crate) fn load_index<T>(
        &self,
        lock: Option<&Lock>,
        load: fn(&Session, Library) -> Result<T>,
    ) -> Result<(Arc<Session>, T)> {
        let mut hidden = Vec::new();
        loop {
            let (session, library) = self.session(lock, hidden.clone())?;
            let may_retry = hidden.len() < MAX_DAMAGED_INDEX_FILES;
            match load(&session, library) {
                Err(Error::Damaged { object, .. }) if may_retry && object.starts_with("index/") => hidden.push(object),
                loaded => return Ok((session, loaded?)),
            }
        }
    }

    fn new(storage: &Storage, library: &Library) -> Repository {
        Repository {
            storage: storage.clone(),
            master_key: library.key(),
            read_contents: |_| Ok(None),
            contents: Mutex::default(),
        }
    }
}

/// Fails for a repository that has lost its `config`, which must not be created again with a new key.
fn exists(session: &Session) -> Result<bool> {
    let has = |file_type| session.files(file_type).map(|files| !files.is_empty());
    if has(FileType::Config)? {
        return Ok(true);
    }
    if has(FileType::Snapshot)? || has(FileType::Pack)? { Err(Error::missing(CONFIG)) } else { Ok(false) }
}
