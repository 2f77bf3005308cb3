//! Changes the passphrase of a repository, and of the schedule that uses it. Everything blocks.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use admin_client::{AdminClient, RETRY_PERIOD};
use api::cluster_api::cluster_settings::ChangeRequest;
use backup::Location;
use cluster_settings::{directory::Directory, files, offline, table::BACKUP_PASSPHRASE};
use reporting::{Context, Reporter, Result, ensure};
use tokio::runtime::Handle;
use utils::AtomicFile;

use super::repository::{RepositoryConfig, is_same_location};
use crate::{
    interrupt::Interrupt,
    settings::{
        self,
        settle::{self, Outcome},
    },
    snapshot::passphrase::Passphrase,
};

/// Bounds the search for the copies that earlier changes have left.
const MAX_OLD_FILES: usize = 1000;
/// A new passphrase restarts only the servers that have lacked the old one.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);

/// Where this machine's server has the passphrase of the schedule from.
pub enum ScheduleSource {
    /// The file that its flag names. An edit of it changes the cluster's setting. `data_dir` is `None` if the server
    /// has no copy of the settings yet.
    File { file: PathBuf, data_dir: Option<PathBuf> },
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
    let switch_over = |schedule: &ScheduleSource| -> Result<()> {
        if !is_new(&schedule.file()) {
            schedule.replace(new_file, reporter)?;
        }
        schedule.data_dir().map_or(Ok(()), |data_dir| change_setting(data_dir, new_file, reporter))
    };
    repository.change_passphrase(old.text()?, new.text()?, || match schedule {
        Some(schedule) => switch_over(schedule)
            .context("cannot change the schedule's passphrase, so both work: correct that, and run this again"),
        None => Ok(()),
    })
}

impl ScheduleSource {
    /// Returns `None` unless a server backs up to `location`. Its copy of the settings also has its command line.
    pub fn of_server(data_dir: &Path, location: &Location) -> Option<ScheduleSource> {
        let local = Directory::of(data_dir).read().ok()?;
        let sources = local.seen.clone()?;
        let values = local.values(&sources);
        let scheduled: Location = values.get("backup-repository")?.texts.first()?.parse().ok()?;
        let passphrase = values.get(BACKUP_PASSPHRASE).filter(|_| is_same_location(&scheduled, location))?;
        let own = sources.get(BACKUP_PASSPHRASE).filter(|own| own.value.as_ref() == Some(passphrase));
        let data_dir = data_dir.to_owned();
        // A relative path or a pipe means another file to this process.
        match own.and_then(|own| own.texts.first()).map(PathBuf::from).filter(|it| it.is_absolute() && it.is_file()) {
            Some(file) => Some(ScheduleSource::File { file, data_dir: Some(data_dir) }),
            None => Some(ScheduleSource::Cluster { data_dir }),
        }
    }

    fn data_dir(&self) -> Option<&Path> {
        match self {
            ScheduleSource::File { data_dir, .. } => data_dir.as_deref(),
            ScheduleSource::Cluster { data_dir } => Some(data_dir),
        }
    }

    fn file(&self) -> PathBuf {
        match self {
            ScheduleSource::File { file, .. } => file.canonicalize().unwrap_or_else(|_| file.clone()),
            ScheduleSource::Cluster { data_dir } => Directory::of(data_dir).files().join(BACKUP_PASSPHRASE),
        }
    }

    fn old_files(&self) -> impl Iterator<Item = PathBuf> {
        let base = match self {
            ScheduleSource::File { .. } => self.file(),
            ScheduleSource::Cluster { data_dir } => Directory::of(data_dir).path().join(BACKUP_PASSPHRASE),
        };
        (1..=MAX_OLD_FILES).map(move |number| base.with_added_extension(format!("old-{number}")))
    }

    /// Keeps the old passphrase, and writes the new one to the server's own file.
    fn replace(&self, new_file: &Path, reporter: &Reporter) -> Result<()> {
        let file = self.file();
        let saved = self.old_files().find(|it| !it.exists()).context("delete some copies of the old passphrases")?;
        let copy = |from: &Path, to: &Path| {
            let copied = fs::read(from).and_then(|content| AtomicFile::new(to).write(content));
            copied.with_context(|| format!("copy {} to {}", from.display(), to.display()))
        };
        copy(&file, &saved)?;
        if matches!(self, ScheduleSource::File { .. }) {
            copy(new_file, &file)?;
            reporter.info(format!("wrote the new passphrase to {}, for the schedule", file.display()));
        }
        reporter.info(format!("kept the old one in {}: delete it unless snapshots or copies need it", saved.display()));
        Ok(())
    }
}

/// Returns once every server that runs has the passphrase.
fn change_setting(data_dir: &Path, new_file: &Path, reporter: &Reporter) -> Result<()> {
    let value = files::capture(BACKUP_PASSPHRASE, &[new_file.to_string_lossy().into_owned()])?;
    let request =
        ChangeRequest { settings: [(BACKUP_PASSPHRASE.to_owned(), Some(value))].into(), ..ChangeRequest::default() };
    match offline::change(data_dir, &request.settings) {
        Ok(_) => reporter.warning("the other servers get the new passphrase only when this one starts"),
        Err(cluster_settings::Error::Running { .. }) => {
            let admin = AdminClient::of_server(data_dir)?;
            let runtime = Handle::current();
            runtime.block_on(settings::change::apply(&admin, &request, &Interrupt::Signal, reporter))?;
            // The server may have noticed the edit of its file first, and begun the change by itself.
            let outcome = runtime.block_on(settle::wait(&admin, ROLLOUT_TIMEOUT, RETRY_PERIOD, reporter))?;
            if let Outcome::Unknown(error) = outcome {
                return Err(error);
            }
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use backup::BucketLookup;
    use cluster_settings::{
        local::Local,
        sources::{Own, Sources},
        values,
    };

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

        // A stopped server, whose schedule is in no config file.
        let repository = values::of_texts([dir.path().join("repository").display().to_string()]);
        let seen = Sources::from([
            ("backup-repository".to_owned(), Own { value: Some(repository), ..Own::default() }),
            (BACKUP_PASSPHRASE.to_owned(), files::capture_own(BACKUP_PASSPHRASE, &current)?),
        ]);
        let own = Local::default().values(&seen);
        Directory::of(dir.path()).write(&Local { own, seen: Some(seen), ..Local::default() })?;
        fs::write(dir.path().join("tls/encryption.key"), "")?;
        assert!(ScheduleSource::of_server(dir.path(), &Location::Directory(dir.path().join("other"))).is_none());
        let schedule = ScheduleSource::of_server(dir.path(), &config(&current).location);
        for _ in 0..2 {
            // The second round begins as after a crash before the last step.
            fs::write(&old_key, &content)?;
            change(&config(&current), &new, schedule.as_ref(), &Reporter::to_log())?;
            assert!(config(&current).open().is_ok() && !old_key.exists());
            assert_eq!([fs::read(&current)?, fs::read(&saved)?], [b"the new passphrase", b"the old passphrase"]);
            let scheduled = files::main_content(BACKUP_PASSPHRASE, &offline::read(dir.path())?[BACKUP_PASSPHRASE]);
            assert_eq!(scheduled.as_deref(), Some(b"the new passphrase\n".as_slice()));
        }
        Ok(())
    }
}
