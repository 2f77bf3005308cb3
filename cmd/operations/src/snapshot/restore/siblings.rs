//! Reads the credentials of the snapshots beside the restored one, which may have later revocations. Everything blocks.

use std::{
    cmp::Reverse,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use apiserver::Snapshot;
use reporting::{Cause, Error, Reporter, Result, bail};
use store::Revision;
use utils::text::escape;

use super::RestoreMode;
use crate::snapshot::{
    self, Opener, directory,
    s3::{self, RemoteFile},
};

enum Sibling {
    Local(PathBuf),
    Remote(RemoteFile),
}

/// The other files in the directory or S3 folder of a snapshot. Any of them may be something else.
pub struct Siblings(Vec<Sibling>);

impl Siblings {
    /// A pipe or a store that was set aside has none.
    pub fn of(file: &Path, remote: Option<&RemoteFile>, mode: RestoreMode, reporter: &Reporter) -> Result<Siblings> {
        let listed = match remote {
            Some(remote) => remote.siblings().map(|files| files.into_iter().map(Sibling::Remote).collect()),
            None if file == Path::new("-") || !file.is_file() => Ok(Vec::new()),
            None => list_local(file).map_err(Error::from),
        };
        if let Err(error) = &listed {
            mode.skip_revocations("the snapshot's folder", error, reporter)?;
        }
        Ok(Siblings(listed.unwrap_or_default()))
    }

    /// Returns the credentials of the newest scheduled snapshot of the same cluster, and of all that a user has named.
    pub fn read(
        &self,
        restored: &Snapshot,
        opener: &Opener,
        mode: RestoreMode,
        reporter: &Reporter,
    ) -> Result<Vec<Snapshot>> {
        let silent = opener.without_prompt();
        let is_required = mode.needs_later_revocations();
        let mut found = Vec::new();
        for file in self.0.iter().filter(|file| file.revision().is_none()) {
            match file.read(&silent) {
                Ok(credentials) if credentials.is_of_same_cluster(restored) => found.push(credentials),
                // It may as well be an earlier one, or another cluster's.
                Err(error) if is_required && needs_secret(&error) => reporter.warning(format!(
                    "no given secret opens {}: if it is a later snapshot of this cluster, its revocations are lost",
                    escape(&file.name())
                )),
                _ => {}
            }
        }

        let mut newer =
            Vec::from_iter(self.0.iter().filter(|file| file.revision() > Some(restored.summary().revision)));
        newer.sort_by_key(|file| Reverse(file.revision()));
        for file in newer {
            let name = escape(&file.name());
            let mut read = file.read(&silent);
            if is_required && read.as_ref().is_err_and(needs_secret) {
                reporter.warning(format!("the newer snapshot {name} needs another token or passphrase"));
                read = file.read(opener);
            }
            match read {
                Ok(credentials) if credentials.is_of_same_cluster(restored) => {
                    found.push(credentials);
                    break;
                }
                Ok(_) => {}
                Err(error) if is_required && needs_secret(&error) => bail!(
                    "refusing to restore: no given secret opens the newer snapshot {name}, so credentials that were \
                     revoked or replaced in between would work again. Give its secret too: --token-file and \
                     --passphrase-file each take a token or a passphrase. To restore without it, add --force"
                ),
                Err(error) => mode.skip_revocations("a newer snapshot", &error, reporter)?,
            }
        }
        Ok(found)
    }
}

impl Sibling {
    fn name(&self) -> String {
        match self {
            Sibling::Local(path) => path.display().to_string(),
            Sibling::Remote(file) => file.url(),
        }
    }

    /// `None` unless a schedule has named the file. It may have been copied from S3 to a directory, or back.
    fn revision(&self) -> Option<Revision> {
        let name = self.name();
        let path = Path::new(&name);
        let in_directory =
            directory::revision(path).filter(|_| path.extension().is_some_and(|it| it == snapshot::EXTENSION));
        in_directory.or_else(|| s3::entry(&name).map(|entry| entry.revision))
    }

    fn read(&self, opener: &Opener) -> Result<Snapshot> {
        let opened = match self {
            Sibling::Local(path) => snapshot::read(path, opener, |archive| Snapshot::read_credentials(archive)),
            Sibling::Remote(file) => file.read(opener, |archive| Snapshot::read_credentials(archive)),
        };
        Ok(opened?.contents)
    }
}

fn needs_secret(error: &Error) -> bool {
    matches!(error.kind(), Cause::NeedsPassphrase(_))
}

/// Leaves out the files of other users, who could plant one in a directory such as `/tmp`.
fn list_local(file: &Path) -> io::Result<Vec<Sibling>> {
    let file = file.canonicalize()?;
    let owners = [0, file.metadata()?.uid()];
    let mut siblings = Vec::new();
    for entry in fs::read_dir(file.parent().unwrap_or(Path::new("/")))? {
        let entry = entry?;
        if entry.path() != file && entry.metadata().is_ok_and(|it| it.is_file() && owners.contains(&it.uid())) {
            siblings.push(Sibling::Local(entry.path()));
        }
    }
    Ok(siblings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::tests::{seal, snapshot as with_values};

    #[tokio::test]
    async fn newer_scheduled_snapshot_must_open_unless_forced() {
        let dir = tempfile::tempdir().unwrap();
        let restored = with_values(0).await;
        let mut foreign = restored.clone();
        foreign.keys.files.iter_mut().for_each(|(_, content)| content.push(1));
        let scheduled = |revision: u64| format!("{revision:020}-time.snapshot");
        for (name, snapshot) in [
            ("restored".to_owned(), &restored),
            ("named".to_owned(), &restored),
            ("foreign".to_owned(), &foreign),
            (scheduled(100), &restored),
            (scheduled(101), &restored),
            (scheduled(102), &foreign),
        ] {
            snapshot.write_to(fs::File::create(dir.path().join(name)).unwrap()).unwrap();
        }
        fs::write(dir.path().join(scheduled(99)), "damaged").unwrap();
        let read = |force| {
            let mode = RestoreMode { force, ..RestoreMode::default() };
            let siblings = Siblings::of(&dir.path().join("restored"), None, mode, &Reporter::to_log()).unwrap();
            let found = siblings.read(&restored, &Opener::default(), mode, &Reporter::to_log());
            found.map(|found| found.len()).map_err(|error| error.to_string())
        };
        assert_eq!(read(false), Ok(2));

        fs::write(dir.path().join(scheduled(103)), "damaged").unwrap();
        assert!(read(false).unwrap_err().contains("--force"));

        snapshot::save(&dir.path().join(scheduled(104)), &seal(), |out| restored.write_to(out)).unwrap();
        assert!(read(false).unwrap_err().contains(&scheduled(104)));
        assert_eq!(read(true), Ok(2));
    }
}
