//! Where a backup repository is, and how to open it.

use std::path::PathBuf;

use backup::{Location, Repository, Storage};
use reporting::Result;

use crate::{s3::S3Settings, snapshot::passphrase::Passphrase};

#[derive(Clone)]
pub struct RepositoryConfig {
    pub location: Location,
    pub passphrase_file: PathBuf,
    pub s3: S3Settings,
}

impl RepositoryConfig {
    /// Blocks.
    pub fn open(&self) -> Result<Repository> {
        Ok(Repository::open(&self.storage()?, Passphrase::read_to_decrypt(&self.passphrase_file)?.text()?)?)
    }

    /// Blocks.
    pub fn open_or_init(&self) -> Result<Repository> {
        Ok(Repository::open_or_init(&self.storage()?, Passphrase::read(&self.passphrase_file)?.text()?)?)
    }

    /// Checks the settings and their files, without accessing the repository.
    pub fn validate(&self) -> Result<()> {
        Passphrase::read(&self.passphrase_file)?.text()?;
        self.storage().map(drop)
    }

    fn storage(&self) -> Result<Storage> {
        match self.location.clone() {
            Location::Directory(path) => Ok(Storage::directory(path)),
            Location::S3(path) => self.s3.storage(path),
        }
    }
}
