//! Where a backup repository is, and how to open it.

use std::path::{Path, PathBuf};

use backup::{Contents, Location, Reader, Repository, Storage};
use reporting::Result;
use store::SnapshotSummary;

use super::manifest::{MANIFEST_FILE, Manifest, SNAPSHOT_FILE};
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
        let repository =
            Repository::open(&self.storage()?, Passphrase::read_to_decrypt(&self.passphrase_file)?.text()?)?;
        Ok(repository.with_contents_reader(read_contents))
    }

    /// Blocks.
    pub fn open_or_init(&self) -> Result<Repository> {
        let repository = Repository::open_or_init(&self.storage()?, Passphrase::read(&self.passphrase_file)?.text()?)?;
        Ok(repository.with_contents_reader(read_contents))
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

fn read_contents(reader: &Reader) -> backup::Result<Option<Contents>> {
    let read = |file: &str| match reader.read(Path::new(file)) {
        Err(backup::Error::PathNotFound(_)) => Ok(None),
        content => content.map(Some),
    };
    let manifest = read(MANIFEST_FILE)?.and_then(|json| serde_json::from_slice::<Manifest>(&json).ok());
    let Some(manifest) = manifest else { return Ok(None) };
    let snapshot = read(SNAPSHOT_FILE)?.and_then(|archive| apiserver::Snapshot::read(&archive).ok());
    let summary = snapshot.and_then(|snapshot| SnapshotSummary::of(snapshot.image).ok());
    Ok(summary.map(|SnapshotSummary { generation, is_copy, revision, .. }| Contents {
        volumes: manifest.summary(),
        generation,
        is_copy,
        revision,
    }))
}
