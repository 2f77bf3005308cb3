//! Saves, lists and restores cluster snapshots, and runs a server's snapshot schedule.

pub mod directory;
pub mod passphrase;
pub mod restore;
mod retention;
pub mod s3;
pub mod schedule;
pub mod status;
pub mod store_version;

use std::{
    borrow::Cow,
    fs,
    path::{Path, PathBuf},
};

use machine::paths;
use reporting::{Cause, Context, Error, Result};
use store::SnapshotSummary;
use utils::AtomicFile;

use self::passphrase::Passphrase;
pub use self::schedule::{Schedule, newest_scheduled, run_schedule, scheduled_files};

pub const EXTENSION: &str = "snapshot";
/// The time in the names of scheduled snapshots.
pub const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Follows the advice to start a restored server.
pub const SERVICE_HINT: &str =
    "to run it as a service:  systemctl start minik8s, or on a new machine `minik8s install server` with those flags";
/// The old servers look for a restored one only at the addresses of their members.
pub const NEW_ADDRESS_HINT: &str = "if this server replaces the cluster at a new address, run `minik8s server reset \
    --join URL` on each old server before it starts: otherwise they can form a second, writable cluster";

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
pub fn read(file: &Path, passphrase: Option<&Passphrase>) -> Result<(apiserver::Snapshot, u64)> {
    let context = || format!("read {}", file.display());
    let archive = fs::read(paths::input(file)).with_context(context)?;
    Ok((decode(&archive, passphrase).with_context(context)?, archive.len() as u64))
}

pub fn decode(archive: &[u8], passphrase: Option<&Passphrase>) -> Result<apiserver::Snapshot> {
    let plain = if passphrase::is_sealed(archive) {
        Cow::Owned(passphrase::open(passphrase.ok_or(Cause::NeedsPassphrase)?, archive)?)
    } else {
        Cow::Borrowed(archive)
    };
    apiserver::Snapshot::read(&plain).map_err(Error::message)
}

pub fn contents(snapshot: apiserver::Snapshot) -> Result<SnapshotSummary> {
    SnapshotSummary::of(snapshot.image).map_err(Error::message)
}

/// Verifies a snapshot file. Returns its summary and its size in bytes.
pub fn inspect(file: &Path, passphrase: Option<&Passphrase>) -> Result<(SnapshotSummary, u64)> {
    let (snapshot, bytes) = read(file, passphrase)?;
    Ok((contents(snapshot).with_context(|| format!("the store in {}", file.display()))?, bytes))
}

/// Lists a server's scheduled snapshots, and those that preceded its upgrades.
pub fn automatic_files(data_dir: &Path) -> Result<Vec<PathBuf>> {
    Ok([scheduled_files(data_dir)?, store_version::snapshots(data_dir)?, crate::upgrade::snapshot::list(data_dir)?]
        .concat())
}
