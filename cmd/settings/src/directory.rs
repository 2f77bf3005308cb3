//! `<data-dir>/tls/settings`: a server's copy of the settings, their files, and its passphrases.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};
use utils::{
    AtomicFile,
    lock_file::{self, LockedFile},
};

use crate::{Error, Result, files, keyring::Keyring, local::Local};

const COPY_FILE: &str = "copy.json";
const KEYRING_FILE: &str = "passphrases.json";

#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Directory {
    pub fn of(data_dir: &Path) -> Directory {
        let path = data_dir.join("tls/settings");
        // Its files name each other by path. Without a working directory, every access fails anyway.
        Directory(std::path::absolute(&path).unwrap_or(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Has the files that the server runs with. Each start writes them again from the copy.
    pub fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    /// Keeps other processes from writing here. Returns `None` if one holds the lock.
    pub fn lock(&self) -> Result<Option<LockedFile>> {
        files::create_dir(&self.0)?;
        let path = self.0.join("lock");
        lock_file::try_lock(&path).map_err(Error::file("lock", path))
    }

    /// The copy is blank if there is none.
    pub fn read(&self) -> Result<Local> {
        self.read_json(COPY_FILE)
    }

    pub fn write(&self, local: &Local) -> Result<()> {
        self.write_json(COPY_FILE, local)
    }

    pub fn read_keyring(&self) -> Result<Keyring> {
        self.read_json(KEYRING_FILE)
    }

    pub fn write_keyring(&self, keyring: &Keyring) -> Result<()> {
        self.write_json(KEYRING_FILE, keyring)
    }

    fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T> {
        let path = self.0.join(name);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|_| Error::Damaged { path }),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(T::default()),
            Err(source) => Err(Error::File { action: "read", path, source }),
        }
    }

    fn write_json(&self, name: &str, content: &impl Serialize) -> Result<()> {
        files::create_dir(&self.0)?;
        let path = self.0.join(name);
        let bytes = serde_json::to_vec(content).expect("the content is plain data");
        AtomicFile::new(&path).write(bytes).map_err(Error::file("write", &path))
    }
}
