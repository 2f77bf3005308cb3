//! A snapshot file that has no name yet, so that a crash leaves neither a partial snapshot nor its secrets behind.

use std::{
    fs::File,
    io::{self, Seek, Write},
    path::Path,
};

use apiserver::Snapshot;
use reporting::{Context, Result, one_line};
use store::SnapshotSummary;
use utils::AtomicFile;

use super::{Seal, encode, read_back};
use crate::unnamed_file;

/// It has been read back and verified.
pub struct Draft {
    file: File,
    seal: Seal,
    pub summary: SnapshotSummary,
}

impl Draft {
    /// Stores the archive that `write` produces on the file system of `dir`.
    pub fn write(dir: &Path, seal: &Seal, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<Draft> {
        let mut file = unnamed_file::create(dir)?;
        encode(&file, seal, |out| Ok(write(out)?))?;
        file.sync_all()?;
        file.rewind()?;
        let summary = verify(&file, seal)?;
        Ok(Draft { file, seal: seal.clone(), summary })
    }

    /// Gives it a name in its directory, durably. Also returns its size in bytes.
    pub fn publish(mut self, path: &Path) -> Result<(SnapshotSummary, u64)> {
        if unnamed_file::link(&self.file, path).is_ok() {
            self.file.sync_all()?;
            File::open(unnamed_file::dir_of(path))?.sync_all()?;
        } else {
            let temp_path = path.with_added_extension("next");
            AtomicFile::new(path).temp_path(temp_path.clone()).write_with(|copy| {
                self.copy_to(copy)?;
                copy.sync_all()?;
                let verified = verify(&File::open(&temp_path)?, &self.seal);
                verified.map(drop).map_err(|error| io::Error::other(one_line(&error)))
            })?;
        }
        Ok((self.summary, self.file.metadata()?.len()))
    }

    /// Returns the number of bytes written.
    pub fn copy_to(&mut self, out: &mut impl Write) -> io::Result<u64> {
        self.file.rewind()?;
        let bytes = io::copy(&mut self.file, out)?;
        out.flush()?;
        Ok(bytes)
    }
}

fn verify(file: &File, seal: &Seal) -> Result<SnapshotSummary> {
    read_back(file, seal, |archive| Snapshot::inspect(archive)).context("the snapshot could not be read back")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::snapshot::tests::{seal, snapshot};

    #[tokio::test]
    async fn copy_replaces_a_file_only_if_it_is_intact() {
        let mut archive = Vec::new();
        snapshot(1).await.write_to(&mut archive).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("taken");
        fs::write(&path, "old").unwrap();
        let seal = seal();
        let draft = || Draft::write(dir.path(), &seal, |out| out.write_all(&archive)).unwrap();

        let damaged = draft();
        damaged.file.set_len(archive.len() as u64 / 2).unwrap();
        assert!(damaged.publish(&path).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");

        draft().publish(&path).unwrap();
        assert!(verify(&File::open(&path).unwrap(), &seal).is_ok());
    }
}
