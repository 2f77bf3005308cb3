//! Changes the passphrase of a repository, and of the schedule that uses it. Everything blocks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use admin_client::AdminClient;
use api::cluster_api::cluster_settings::ChangeRequest;
use cluster_settings::{directory::Directory, files, offline, table::BACKUP_PASSPHRASE};
use reporting::{Context, Reporter, Result, ensure};
use tokio::runtime::Handle;
use utils::AtomicFile;

use super::repository::RepositoryConfig;
use crate::{settings, snapshot::passphrase::Passphrase};

/// Bounds the search for the copies that earlier changes have left.
const MAX_OLD_FILES: usize = 1000;

/// Where this machine's server has the passphrase of the schedule from.
pub enum ScheduleSource {
    /// The file that its flag names. An edit of it changes the cluster's setting.
    File(PathBuf),
    /// The cluster's settings.
    Cluster { data_dir: PathBuf },
}

/// Adds the passphrase in `new_file`, gives it to the schedule, and removes the old passphrase.
///
/// The passphrase in `schedule` opens the repository at every moment. The former one is kept, because snapshots or
/// other repositories may need it. The same call completes an interrupted change.
pub fn change(
    config: &RepositoryConfig,
    new_file: &Path,
    schedule: Option<&ScheduleSource>,
    reporter: &Reporter,
) -> Result<()> {
    let new = Passphrase::read(new_file)?;
    ensure!(new_file.is_file(), "{} is no regular file: save the new passphrase, or it is lost", new_file.display());
    let is_new = |file: &Path| Passphrase::read_to_decrypt(file).is_ok_and(|it| it.text().ok() == new.text().ok());
    let mut old_file = config.passphrase_file.clone();
    if is_new(&old_file) {
        let saved = schedule.and_then(|schedule| schedule.old_files().take_while(|it| it.exists()).last());
        old_file = saved.context("the new passphrase equals the old one: name the old one with --passphrase-file")?;
    }
    let old = Passphrase::read_to_decrypt(&old_file)?;
    let repository = match config.open() {
        Err(error) if matches!(error.library_cause(), Some(backup::Error::WrongPassphrase(_))) => {
            RepositoryConfig { passphrase_file: new_file.to_owned(), ..config.clone() }.open()?
        }
        opened => opened?,
    };
    repository.change_passphrase(old.text()?, new.text()?, || match schedule.filter(|it| !is_new(&it.file())) {
        Some(schedule) => schedule
            .replace(new_file, reporter)
            .context("cannot change the schedule's passphrase, so both work: correct that, and run this again"),
        None => Ok(()),
    })
}

impl ScheduleSource {
    fn file(&self) -> PathBuf {
        match self {
            ScheduleSource::File(file) => file.canonicalize().unwrap_or_else(|_| file.clone()),
            ScheduleSource::Cluster { data_dir } => Directory::of(data_dir).files().join(BACKUP_PASSPHRASE),
        }
    }

    fn old_files(&self) -> impl Iterator<Item = PathBuf> {
        let base = match self {
            ScheduleSource::File(_) => self.file(),
            ScheduleSource::Cluster { data_dir } => Directory::of(data_dir).path().join(BACKUP_PASSPHRASE),
        };
        (1..=MAX_OLD_FILES).map(move |number| base.with_added_extension(format!("old-{number}")))
    }

    fn replace(&self, new_file: &Path, reporter: &Reporter) -> Result<()> {
        let file = self.file();
        let saved = self.old_files().find(|it| !it.exists()).context("delete some copies of the old passphrases")?;
        let copy = |from: &Path, to: &Path| {
            let copied = fs::read(from).and_then(|content| AtomicFile::new(to).write(content));
            copied.with_context(|| format!("copy {} to {}", from.display(), to.display()))
        };
        copy(&file, &saved)?;
        match self {
            ScheduleSource::File(_) => {
                copy(new_file, &file)?;
                reporter.info(format!("wrote the new passphrase to {}, for the schedule", file.display()));
            }
            ScheduleSource::Cluster { data_dir } => change_setting(data_dir, new_file, reporter)?,
        }
        reporter.info(format!("kept the old one in {}: delete it unless snapshots or copies need it", saved.display()));
        Ok(())
    }
}

fn change_setting(data_dir: &Path, new_file: &Path, reporter: &Reporter) -> Result<()> {
    let value = files::capture(BACKUP_PASSPHRASE, &[new_file.to_string_lossy().into_owned()])?;
    let request =
        ChangeRequest { settings: [(BACKUP_PASSPHRASE.to_owned(), Some(value))].into(), ..ChangeRequest::default() };
    match offline::change(data_dir, &request.settings) {
        Ok(_) => reporter.warning("the other servers get the new passphrase only when this one starts"),
        Err(cluster_settings::Error::Running { .. }) => {
            let admin = AdminClient::of_server(data_dir)?;
            Handle::current().block_on(settings::change::apply(&admin, &request, reporter))?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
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
            change(&config(&current), &new, Some(&ScheduleSource::File(current.clone())), &Reporter::to_log())?;
            assert!(config(&current).open().is_ok() && !old_key.exists());
            assert_eq!([fs::read(&current)?, fs::read(&saved)?], [b"the new passphrase", b"the old passphrase"]);
        }
        Ok(())
    }
}
