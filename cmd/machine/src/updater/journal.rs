//! The updater's state in the data directory. The releases on both sides of an upgrade read and write it, so a later
//! release may only add optional fields.

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use api::cluster_api::upgrade::OrderKey;
use reporting::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;
use utils::lock_file::{self, LockedFile};

use super::process::ProcessId;

/// In the data directory.
pub const DIR: &str = "updater";
const FILE: &str = "journal.json";
pub const LOCK_FILE: &str = "lock";
/// The lock is held for a few writes to the disk. A holder that takes longer hangs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Journal {
    /// The installed binary, beside which the others lie. `None` until one is staged.
    pub installed: Option<PathBuf>,
    pub trial: Option<Trial>,
    /// The result of the last order to install or roll back.
    pub outcome: Option<Outcome>,
    /// What a rollback would undo.
    pub replacement: Option<Replacement>,
}

/// A run of a binary that is not installed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    pub order: OrderKey,
    pub process: ProcessId,
    pub digest: String,
    pub previous_digest: String,
    pub timeout_seconds: u64,
    /// Why the last health check has failed.
    pub unhealthy: Option<String>,
    /// `None` while it runs, and after a crash or a power failure.
    pub end: Option<TrialEnd>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialEnd {
    /// By a signal, so the guard must not start it again.
    Stopped,
    TimedOut,
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub order: OrderKey,
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replacement {
    pub upgrade: String,
    pub digest: String,
    pub previous_digest: String,
}

impl Journal {
    pub fn read(data_dir: &Path) -> Result<Journal> {
        /// An unusable data directory is reported by the server or the agent.
        const ABSENT: [ErrorKind; 3] = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];
        let path = data_dir.join(DIR).join(FILE);
        let content = match fs::read(&path) {
            Err(error) if ABSENT.contains(&error.kind()) => return Ok(Journal::default()),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        serde_json::from_slice(&content).ok().with_context(|| format!("{} is damaged", path.display()))
    }

    pub fn write(&self, data_dir: &Path, _lock: &LockedFile) -> Result<()> {
        let path = data_dir.join(DIR).join(FILE);
        AtomicFile::new(&path).write(serde_json::to_vec(self)?).with_context(|| format!("write {}", path.display()))
    }
}

/// Takes the lock that decides between a trial's commit and its guard.
pub fn lock(data_dir: &Path) -> Result<LockedFile> {
    let dir = data_dir.join(DIR);
    if !dir.is_dir() {
        let created = fs::DirBuilder::new().mode(0o700).create(&dir);
        let synced = created.and_then(|()| fs::File::open(data_dir)?.sync_all());
        synced.with_context(|| format!("create {}", dir.display()))?;
    }
    let path = dir.join(LOCK_FILE);
    let started = Instant::now();
    loop {
        if let Some(lock) = lock_file::try_lock(&path).with_context(|| format!("lock {}", path.display()))? {
            return Ok(lock);
        }
        ensure!(started.elapsed() < LOCK_TIMEOUT, "another process holds {}", path.display());
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
}
