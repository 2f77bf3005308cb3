//! `minik8s snapshot`: saves, lists and restores cluster snapshots. Also runs the server's snapshot schedule.

pub mod passphrase;
pub mod restore;
pub mod s3;

use std::{
    borrow::Cow,
    fs,
    io::{IsTerminal, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use api::cluster_api::paths;
use apiserver::{SnapshotArchive, Snapshots, create_private_dir};
use store::SnapshotSummary;
use utils::AtomicFile;

use self::{
    passphrase::Passphrase,
    restore::{Restored, Target},
    s3::RemoteFile,
};
use crate::{
    cli::{
        flags::{PassphraseFile, SnapshotAction},
        output,
    },
    util::{admin_client::AdminClient, progress::Progress},
};

const EXTENSION: &str = "snapshot";
/// Delay after a scheduled snapshot fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The settings for scheduled snapshots.
#[derive(Debug, Clone)]
pub struct Schedule {
    pub interval: Duration,
    pub keep: usize,
    /// `None` leaves snapshots unencrypted.
    pub passphrase: Option<Passphrase>,
}

pub async fn run(action: SnapshotAction) -> Result<()> {
    match action {
        SnapshotAction::Save { server, secret, s3, file } => {
            let remote = RemoteFile::parse(&file, &s3)?;
            let is_piped = file == Path::new("-");
            ensure!(is_piped || !file.exists(), "{} already exists: choose another name", file.display());
            ensure!(
                !is_piped || !std::io::stdout().is_terminal(),
                "refusing to write a snapshot to a terminal: give a file name, or pipe it into a command such as `ssh HOST 'cat >FILE'`"
            );
            let passphrase = secret.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
            let server = AdminClient::find(server)?;
            let progress = Progress::start("downloading the snapshot", 0);
            let archive = server.download(paths::SNAPSHOT, "take a snapshot", progress).await?;
            if is_piped {
                return write_verified(&mut std::io::stdout().lock(), archive, passphrase.as_ref());
            }
            let (contents, bytes) = Progress::during("writing and verifying the snapshot", || match remote {
                Some(remote) => remote.save(archive, passphrase.as_ref()),
                None => save(&file, &archive, passphrase.as_ref()),
            })?;
            println!("{}: {}", file.display(), describe(contents, bytes));
        }
        SnapshotAction::Ls { s3, folder: Some(folder), .. } => s3::list(folder, &s3)?,
        SnapshotAction::Ls { cluster, secret, folder: None, .. } => {
            let (passphrase, dir) = (passphrase_to_decrypt(&secret)?, dir(&cluster.data_dir()));
            let found = [list_dir(&dir, EXTENSION)?, super::server::upgrade::snapshots(&cluster.data_dir())?].concat();
            if found.is_empty() {
                println!("there are no snapshots in {}", dir.display());
            }
            for path in found {
                match inspect(&path, passphrase.as_ref()) {
                    Ok((contents, bytes)) => println!("{}\t{}", path.display(), describe(contents, bytes)),
                    // The schedule deleted it after it was listed.
                    Err(_) if !path.exists() => {}
                    Err(error) if error.is::<NeedsPassphrase>() => println!("{}\tencrypted", path.display()),
                    Err(error) => println!("{}\tdamaged: {error:#}", path.display()),
                }
            }
        }
        SnapshotAction::Restore { in_place, cluster, secret, s3, file } => {
            let data_dir = cluster.data_dir();
            let passphrase = passphrase_to_decrypt(&secret)?;
            let remote = RemoteFile::parse(&file, &s3)?;
            let snapshot = Progress::during("reading the snapshot", || match remote {
                Some(remote) => remote.read(passphrase.as_ref()),
                None => read(&file, passphrase.as_ref()).map(|(snapshot, _)| snapshot),
            })?;
            // `image` is the serialized store, not a container image. Summarizing it also verifies it.
            let verified = Progress::during("verifying the snapshot", || SnapshotSummary::of(snapshot.image.clone()));
            verified.map_err(anyhow::Error::msg).with_context(|| format!("the store in {}", file.display()))?;
            let target = if in_place { Target::InPlace } else { Target::EmptyDirectory };
            let Restored { contents, replaced } =
                Progress::during("restoring the store", || restore::restore(&data_dir, snapshot, target))?;
            println!("restored {} keys as of revision {}", contents.keys, contents.revision);
            if let Some(replaced) = replaced {
                println!("the replaced store is kept in {}: delete it when you no longer need it", replaced.display());
            }
            if in_place {
                println!("the node, its images and the data of its volumes are unchanged");
            }
            println!("after this server starts, the cluster's other servers set their stores aside and rejoin it");
            let server = format!("minik8s server --node --data-dir {}", data_dir.display());
            println!("start the server with its previous flags, for example:  {server}");
        }
    }
    Ok(())
}

fn passphrase_to_decrypt(passphrase_flag: &PassphraseFile) -> Result<Option<Passphrase>> {
    passphrase_flag.passphrase_file.as_deref().map(Passphrase::read_to_decrypt).transpose()
}

/// The snapshot is encrypted and no passphrase was given.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot is encrypted: set --passphrase-file")]
struct NeedsPassphrase;

fn describe(SnapshotSummary { revision, keys }: SnapshotSummary, bytes: u64) -> String {
    format!("revision {revision}, {keys} keys, {bytes} bytes")
}

/// Writes an archive to standard output. Verifies it first, because the reader of a pipe cannot see this command fail.
fn write_verified(out: &mut impl Write, archive: Vec<u8>, passphrase: Option<&Passphrase>) -> Result<()> {
    let written = match passphrase {
        Some(passphrase) => passphrase::seal(passphrase, &archive)?,
        None => archive,
    };
    let contents = Progress::during("verifying the snapshot", || contents(decode(&written, passphrase)?))?;
    out.write_all(&written).and_then(|()| out.flush()).context("write to the standard output")?;
    eprintln!("{}", describe(contents, written.len() as u64));
    Ok(())
}

/// Writes an archive and verifies it by reading it back.
pub fn save(file: &Path, archive: &[u8], passphrase: Option<&Passphrase>) -> Result<(SnapshotSummary, u64)> {
    let sealed = passphrase.map(|passphrase| passphrase::seal(passphrase, archive)).transpose()?;
    AtomicFile::new(file)
        .write(sealed.as_deref().unwrap_or(archive))
        .with_context(|| format!("write {}", file.display()))?;
    let inspected = inspect(file, passphrase);
    if inspected.is_err() {
        // Do not leave a corrupt file that looks like a valid backup.
        let _ = fs::remove_file(file);
    }
    inspected.with_context(|| format!("{} could not be read back", file.display()))
}

/// Reads and decodes a snapshot file. Also returns its size in bytes.
fn read(file: &Path, passphrase: Option<&Passphrase>) -> Result<(apiserver::Snapshot, u64)> {
    let context = || format!("read {}", file.display());
    let archive = fs::read(output::input(file)).with_context(context)?;
    Ok((decode(&archive, passphrase).with_context(context)?, archive.len() as u64))
}

fn decode(archive: &[u8], passphrase: Option<&Passphrase>) -> Result<apiserver::Snapshot> {
    let plain = if passphrase::is_sealed(archive) {
        Cow::Owned(passphrase::open(passphrase.ok_or(NeedsPassphrase)?, archive)?)
    } else {
        Cow::Borrowed(archive)
    };
    apiserver::Snapshot::read(&plain).map_err(anyhow::Error::msg)
}

fn contents(snapshot: apiserver::Snapshot) -> Result<SnapshotSummary> {
    SnapshotSummary::of(snapshot.image).map_err(anyhow::Error::msg)
}

/// Verifies a snapshot file. Returns its summary and its size in bytes.
fn inspect(file: &Path, passphrase: Option<&Passphrase>) -> Result<(SnapshotSummary, u64)> {
    let (snapshot, bytes) = read(file, passphrase)?;
    Ok((contents(snapshot).with_context(|| format!("the store in {}", file.display()))?, bytes))
}

/// Lists the files of a server's scheduled snapshots, oldest first.
pub fn scheduled_files(data_dir: &Path) -> Result<Vec<PathBuf>> {
    list_dir(&dir(data_dir), EXTENSION)
}

/// The directory of scheduled snapshots.
fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots")
}

/// Lists snapshots, oldest first. Names start with the revision, because the clock may have been set back.
pub fn list_dir(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("list {}", dir.display())),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.with_context(|| format!("list {}", dir.display()))?.path();
        if path.extension().is_some_and(|found_extension| found_extension == extension) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Takes scheduled snapshots for as long as the server runs. A restart does not reset the interval.
pub async fn run_schedule(snapshots: Snapshots, data_dir: PathBuf, schedule: Schedule) {
    let dir = dir(&data_dir);
    let started = now();
    loop {
        let newest = list_dir(&dir, EXTENSION).ok().and_then(|found| fs::metadata(found.last()?).ok()?.modified().ok());
        tokio::time::sleep(time_until_due(newest, started, now(), schedule.interval)).await;
        let result = match snapshots.take().await {
            Ok(snapshot_archive) => {
                let (dir, schedule) = (dir.clone(), schedule.clone());
                let saved =
                    tokio::task::spawn_blocking(move || save_and_prune(&dir, &snapshot_archive, &schedule)).await;
                saved.map_err(anyhow::Error::from).flatten()
            }
            Err(message) => Err(anyhow::Error::msg(message)),
        };
        if let Err(error) = result {
            tracing::error!("failed to take a snapshot; retrying in {} s: {error:#}", RETRY_INTERVAL.as_secs());
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn now() -> SystemTime {
    SystemTime::now()
}

/// Returns the time until the next snapshot, counted from the newest one or else from the server's start. It never
/// exceeds `interval`, even if the clock was set back.
fn time_until_due(newest: Option<SystemTime>, started: SystemTime, now: SystemTime, interval: Duration) -> Duration {
    let elapsed = now.duration_since(newest.unwrap_or(started)).unwrap_or_default();
    interval.saturating_sub(elapsed)
}

/// Writes a scheduled snapshot, and removes the oldest ones beyond `keep`.
fn save_and_prune(dir: &Path, snapshot_archive: &SnapshotArchive, schedule: &Schedule) -> Result<()> {
    create_private_dir(dir)?;
    // `AtomicFile` names its temporary files `*.next`, and earlier releases `*.draft`.
    for temp_file in [list_dir(dir, "next")?, list_dir(dir, "draft")?].concat() {
        // Left behind by a crash.
        fs::remove_file(&temp_file).with_context(|| format!("remove {}", temp_file.display()))?;
    }
    let seconds = now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
    let time = jiff::Timestamp::from_second(seconds)?.strftime("%Y%m%dT%H%M%SZ");
    let file = dir.join(format!("{:020}-{time}.{EXTENSION}", snapshot_archive.revision));
    save(&file, &snapshot_archive.archive, schedule.passphrase.as_ref())?;
    let found = list_dir(dir, EXTENSION)?;
    for old in &found[..found.len().saturating_sub(schedule.keep)] {
        fs::remove_file(old).with_context(|| format!("remove {}", old.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_archive_is_not_written_to_stdout() {
        let mut out = Vec::new();
        assert!(write_verified(&mut out, b"nothing".to_vec(), None).is_err() && out.is_empty());
    }

    #[test]
    fn computes_time_until_next_snapshot() {
        let timestamp = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let hour = Duration::from_secs(3600);
        for (newest, started, now, wait) in [
            (None, 1000, 1000, 3600),
            (None, 1000, 1600, 3000),
            (Some(400), 1000, 1000, 3000),
            (Some(400), 1000, 9000, 0),
            (Some(9000), 1000, 1000, 3600),
        ] {
            let due = time_until_due(newest.map(timestamp), timestamp(started), timestamp(now), hour);
            assert_eq!(due.as_secs(), wait, "{newest:?} {started} {now}");
        }
    }

    /// Also checks that snapshots are ordered by revision, not by time, and that temporary files are removed.
    #[test]
    fn failed_snapshot_keeps_existing_ones() {
        let data = tempfile::tempdir().expect("a directory");
        let dir = data.path().join("snapshots");
        create_private_dir(&dir).expect("made");
        let path_of = |name: &str| dir.join(name);
        let names = [format!("{:020}-20300101T000000Z.snapshot", 7), format!("{:020}-19700101T000000Z.snapshot", 8)];
        for name in &names {
            fs::write(path_of(name), "").expect("written");
        }
        fs::write(path_of("x.snapshot.draft"), "").expect("written");
        fs::write(path_of("x.snapshot.next"), "").expect("written");
        // An unreadable snapshot is discarded and does not evict a valid one.
        let schedule = Schedule { interval: Duration::from_secs(1), keep: 2, passphrase: None };
        let snapshot_archive = SnapshotArchive { revision: 9, archive: b"nothing".to_vec() };
        let error = save_and_prune(&dir, &snapshot_archive, &schedule).expect_err("unreadable");
        assert!(format!("{error:#}").contains("could not be read back"), "{error:#}");
        let remaining_files = || -> Vec<String> {
            let mut names: Vec<_> =
                fs::read_dir(&dir).expect("listed").map(|e| e.expect("an entry").file_name()).collect();
            names.sort();
            names.into_iter().map(|name| name.to_string_lossy().into_owned()).collect()
        };
        assert_eq!(remaining_files(), names);
        let newest: Vec<_> = list_dir(&dir, EXTENSION).expect("listed").pop().into_iter().collect();
        assert_eq!(newest, [path_of(&names[1])]);
    }
}
