//! Changes the passphrase of a repository, and of the schedule that uses it on this machine. Everything blocks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use reporting::{Context, Reporter, Result, ensure};
use utils::AtomicFile;

use super::repository::RepositoryConfig;
use crate::snapshot::passphrase::Passphrase;

/// Bounds the search for the copies that earlier changes have left.
const MAX_OLD_FILES: usize = 1000;

/// Adds the passphrase in `new_file`, copies that file to `schedule_file`, and removes the old passphrase.
///
/// The passphrase in `schedule_file` opens the repository at every moment. Its former content stays beside it, because
/// snapshots or other repositories may need it. The same call completes an interrupted change.
pub fn change(
    config: &RepositoryConfig,
    new_file: &Path,
    schedule_file: Option<&Path>,
    reporter: &Reporter,
) -> Result<()> {
    let new = Passphrase::read(new_file)?;
    ensure!(new_file.is_file(), "{} is no regular file: save the new passphrase, or it is lost", new_file.display());
    let schedule_file = schedule_file.map(|file| file.canonicalize().unwrap_or_else(|_| file.to_owned()));
    let is_new = |file: &Path| Passphrase::read_to_decrypt(file).is_ok_and(|it| it.text().ok() == new.text().ok());
    let mut old_file = config.passphrase_file.clone();
    if is_new(&old_file) {
        let saved = schedule_file.as_deref().and_then(|file| old_files(file).take_while(|it| it.exists()).last());
        old_file = saved.context("the new passphrase equals the old one: name the old one with --passphrase-file")?;
    }
    let old = Passphrase::read_to_decrypt(&old_file)?;
    let repository = match config.open() {
        Err(error) if matches!(error.library_cause(), Some(backup::Error::WrongPassphrase(_))) => {
            RepositoryConfig { passphrase_file: new_file.to_owned(), ..config.clone() }.open()?
        }
        opened => opened?,
    };
    repository.change_passphrase(old.text()?, new.text()?, || match schedule_file.filter(|file| !is_new(file)) {
        Some(file) => replace(&file, new_file, reporter).with_context(|| {
            format!("cannot replace {}, so both passphrases work: correct that, and run this again", file.display())
        }),
        None => Ok(()),
    })
}

fn replace(file: &Path, new_file: &Path, reporter: &Reporter) -> Result<()> {
    let saved = old_files(file).find(|it| !it.exists()).context("delete some of its copies")?;
    AtomicFile::new(&saved).write(fs::read(file)?)?;
    AtomicFile::new(file).write(fs::read(new_file)?)?;
    reporter.info(format!("wrote the new passphrase to {}, for this machine's schedule", file.display()));
    reporter.info(format!("kept the old one in {}: delete it unless snapshots or copies need it", saved.display()));
    Ok(())
}

fn old_files(file: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=MAX_OLD_FILES).map(move |number| file.with_added_extension(format!("old-{number}")))
}

#[cfg(test)]
mod tests {
    use backup::{BucketLookup, Location};

    use super::*;
    use crate::s3::S3Settings;

    #[test]
    fn schedule_gets_the_new_passphrase_and_a_repetition_removes_the_old_one() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let [current, new, saved] = ["current", "new", "current.old-1"].map(|name| dir.path().join(name));
        fs::write(&current, "the old passphrase")?;
        fs::write(&new, "the new passphrase")?;
        let config = |file: &Path| RepositoryConfig {
            location: Location::Directory(dir.path().join("repository")),
            passphrase_file: file.to_owned(),
            s3: S3Settings {
                endpoint: None,
                region: None,
                ca_file: None,
                skip_tls_verify: false,
                credentials: None,
                credentials_file: None,
                lookup: BucketLookup::Auto,
            },
        };
        config(&current).open_or_init()?;
        let old_key = fs::read_dir(dir.path().join("repository/keys"))?.next().context("a key")??.path();
        let content = fs::read(&old_key)?;
        for _ in 0..2 {
            // The second round begins as after a crash before the last step.
            fs::write(&old_key, &content)?;
            change(&config(&current), &new, Some(&current), &Reporter::to_log())?;
            assert!(config(&current).open().is_ok() && !old_key.exists());
            assert_eq!([fs::read(&current)?, fs::read(&saved)?], [b"the new passphrase", b"the old passphrase"]);
        }
        Ok(())
    }
}
