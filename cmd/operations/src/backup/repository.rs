//! Where a backup repository is, and how to open it.

use std::path::{Path, PathBuf};

use backup::{Contents, Location, Reader, Repository, Storage, StoreVersion};
use reporting::Result;
use store::SnapshotSummary;

use super::{
    manifest::{MANIFEST_FILE, Manifest, SNAPSHOT_FILE},
    rewritten::{self, if_exists},
};
use crate::{s3::S3Settings, snapshot::passphrase::Passphrase};

#[derive(Clone)]
pub struct RepositoryConfig {
    pub location: Location,
    pub passphrase_file: PathBuf,
    pub s3: S3Settings,
}

/// Resolves symbolic links. Blocks.
pub fn is_same_location(first: &Location, second: &Location) -> bool {
    let resolve = |location: &Location| match location {
        Location::Directory(dir) => Location::Directory(dir.canonicalize().unwrap_or_else(|_| dir.clone())),
        bucket => bucket.clone(),
    };
    resolve(first) == resolve(second)
}

impl RepositoryConfig {
    /// Blocks.
    pub fn open(&self) -> Result<Repository> {
        self.open_with_passphrase().map(|(repository, _)| repository)
    }

    /// Also returns the passphrase, whose file may be a pipe. Blocks.
    pub fn open_with_passphrase(&self) -> Result<(Repository, Passphrase)> {
        let storage = self.storage()?;
        let passphrase = Passphrase::read_to_decrypt(&self.passphrase_file)?;
        let repository = Repository::open(&storage, passphrase.text()?)?;
        Ok((repository.with_contents_reader(read_contents), passphrase))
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
    let manifest = if_exists(reader.read(Path::new(MANIFEST_FILE)))?;
    let Some(mut manifest) = manifest.and_then(|json| serde_json::from_slice::<Manifest>(&json).ok()) else {
        return Ok(None);
    };
    let Some(mut archive) = if_exists(reader.open(Path::new(SNAPSHOT_FILE)))? else { return Ok(None) };
    let summary = apiserver::Snapshot::inspect(&mut archive);
    archive.check()?;
    let Ok(SnapshotSummary { generation, is_copy, revision, .. }) = summary else { return Ok(None) };
    rewritten::mark_changed(&mut manifest, reader)?;
    let contents = Contents { volumes: manifest.summary(), store: StoreVersion { generation, is_copy, revision } };
    Ok(rewritten::has_all_objects(&manifest, reader)?.then_some(contents))
}
