//! Tells the boots apart between which a file's version may have stopped identifying its content.
//!
//! A power loss can leave a file with new content and its old change time. So every version that leaves the node
//! includes the epoch, which ends with any shutdown that is not known to be clean. Everything blocks.

use std::{fmt, fs, io, path::PathBuf, sync::mpsc, time::Duration};

use host::paths::StorageDirs;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utils::AtomicFile;

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
/// Beside the storage directory.
const RECORD_FILE: &str = "epoch.json";
const NANOSECONDS_PER_SECOND: u32 = 1_000_000_000;
/// A disk or a share that hangs must not hold up a shutdown, which then counts as unclean.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// A number of nanoseconds, less than a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch(u32);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    epoch: Epoch,
    boot_id: String,
    /// The pods have stopped, and their writes are on disk.
    is_clean: bool,
}

impl Epoch {
    pub fn current(storage: &StorageDirs) -> Epoch {
        Epoch::of_boot(storage, &boot_id())
    }

    /// Adds the epoch to a change time. That is the part of a version which the repository compares.
    pub fn shift(self, (seconds, nanoseconds): (i64, i64)) -> (i64, i64) {
        let (sum, second) = (nanoseconds + i64::from(self.0), i64::from(NANOSECONDS_PER_SECOND));
        (seconds.saturating_add(sum / second), sum % second)
    }

    fn of_boot(storage: &StorageDirs, boot_id: &str) -> Epoch {
        let record = fs::read(path(storage)).ok().and_then(|json| serde_json::from_slice::<Record>(&json).ok());
        if let Some(record) = record.filter(|record| record.is_clean || record.boot_id == boot_id) {
            return record.epoch;
        }
        // Not random, so that a node which cannot write its record keeps the epoch until it reboots.
        let hash = Sha256::digest(boot_id);
        Epoch(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % NANOSECONDS_PER_SECOND)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Must precede the start of any pod.
pub fn record_start(storage: &StorageDirs) {
    if let Err(error) = record(storage, &boot_id(), false) {
        tracing::warn!(%error, "failed to record the start of the node; backups may read all files again");
        // It may say that the last shutdown was clean.
        let _ = fs::remove_file(path(storage));
    }
}

/// Must follow the end of all pods.
pub fn record_clean_stop(storage: &StorageDirs) {
    if !path(storage).exists() {
        return;
    }
    let (done, synced) = mpsc::channel();
    std::thread::spawn(move || {
        rustix::fs::sync();
        let _ = done.send(());
    });
    let synced = synced.recv_timeout(SYNC_TIMEOUT).map_err(|_| io::Error::other("a disk is too slow to sync"));
    if let Err(error) = synced.and_then(|()| record(storage, &boot_id(), true)) {
        tracing::warn!(%error, "failed to record a clean shutdown; the next backup will read all files");
    }
}

fn record(storage: &StorageDirs, boot_id: &str, is_clean: bool) -> io::Result<()> {
    let record = Record { epoch: Epoch::of_boot(storage, boot_id), boot_id: boot_id.to_owned(), is_clean };
    let json = serde_json::to_vec(&record)?;
    let path = path(storage);
    if fs::read(&path).is_ok_and(|current| current == json) { Ok(()) } else { AtomicFile::new(&path).write(json) }
}

fn path(storage: &StorageDirs) -> PathBuf {
    storage.default_dir.with_file_name(RECORD_FILE)
}

/// Without the kernel's ID, no two calls count as the same boot.
fn boot_id() -> String {
    fs::read_to_string(BOOT_ID_FILE).map_or_else(|_| jiff::Timestamp::now().to_string(), |id| id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unclean_boot_begins_an_epoch() {
        let dir = tempfile::tempdir().expect("a directory");
        let storage = StorageDirs { default_dir: dir.path().join("storage"), configured_dir: None };
        let start = |boot_id| {
            record(&storage, boot_id, false).expect("recorded");
            Epoch::of_boot(&storage, boot_id)
        };
        let first = start("a");
        assert_eq!(start("a"), first, "a restart of the agent");
        record(&storage, "a", true).expect("recorded");
        assert_eq!(start("b"), first, "a clean shutdown");
        let second = start("c");
        assert_ne!(second.shift((5, 999_999_999)), first.shift((5, 999_999_999)), "a power loss");
        assert_eq!(start("c"), second);
    }

    #[test]
    fn shifted_time_is_normalized() {
        assert_eq!(Epoch(2).shift((5, 999_999_999)), (6, 1));
    }
}
