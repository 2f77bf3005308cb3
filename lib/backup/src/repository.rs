//! Creates and opens a repository, and lists its backups.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, TreeId,
    repofile::{Chunker, ConfigFile, MasterKey},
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
/// The fastest. For small chunks, the next ones gain little.
const COMPRESSION_LEVEL: i32 = 1;
/// For a writer that holds several packs of this size in memory. See `api::release_0_3_0`.
const PACK_SIZE: &str = "8 MiB";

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
        let session = Session::new(storage, None);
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

    /// Lets [`Repository::list`] describe the backups whose description restic has dropped, or whose files it has
    /// changed.
    pub fn with_contents_reader(self, read_contents: ReadContents) -> Repository {
        Repository { read_contents, ..self }
    }

    pub fn list(&self) -> Result<Listing> {
        let (session, _) = self.session(None)?;
        let mut listing = Listing::default();
        let mut undescribed = Vec::new();
        for (id, _) in session.files(FileType::Snapshot)? {
            let key = key(FileType::Snapshot, &id);
            let content = catch_damage(session.read_plain(&self.master_key, FileType::Snapshot, &id))?;
            match content.map(|content| snapshot::parse(&id, &content)) {
                Ok(Ok(Some(parsed))) if parsed.backup.may_be_rewritten => undescribed.push(parsed),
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
                None if is_ours => backup.describe_as_lacking_the_store(),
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
        let session = Session::new(storage, Some(&lock));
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

    /// Fails if the repository is gone, as on a disk that was unmounted.
    pub(crate) fn session(&self, lock: Option<&Lock>) -> Result<(Arc<Session>, ConfigFile)> {
        let session = Session::new(&self.storage, lock);
        let json = session.read_plain(&self.master_key, FileType::Config, &Id::default())?;
        Ok((session, serde_json::from_slice(&json).map_err(|_| Error::invalid(CONFIG))?))
    }

    fn new(storage: &Storage, library: &rustic_core::Repository<OpenStatus>) -> Repository {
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
