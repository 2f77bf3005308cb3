//! The part of `minik8s upgrade` that runs in each server and agent: replaces this process's binary when ordered to.
//!
//! - [`sync`]: reports to a server and carries out its orders; [`api_client`]: the requests
//! - [`trial`]: runs a new binary until it is committed or has failed; [`guard`]: the process that watches it
//! - [`config_check`]: whether both binaries would start with the configuration as it is now
//! - [`journal`]: the state on disk; [`binaries`]: the staged and previous binaries
//! - [`plan`]: the pure decisions; [`process`]: `execve`, and what survives it
//!
//! Invariant: the installed path holds the old binary until the new one has been healthy. Whatever ends a trial, the
//! next start runs the old binary.

mod api_client;
mod binaries;
pub mod config_check;
pub mod guard;
mod journal;
mod plan;
pub mod process;
mod sync;
mod trial;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Once, OnceLock},
};

use node::registration::node_status::RegistrationState;
use parking_lot::Mutex;
use reporting::{Context, Error, Reporter, Result, one_line};
use tokio::{sync::watch, task::block_in_place};

use self::{binaries::Binaries, journal::Journal};
pub use self::{
    journal::{DIR, LOCK_FILE},
    sync::Role,
};
use crate::{
    release::{self, Keys},
    signals,
};

/// Lives as long as the process, in which servers and nodes stop and start.
pub struct Updater {
    data_dir: PathBuf,
    /// The path that the next start of the service runs.
    installed: PathBuf,
    keys: Keys,
    is_disabled: bool,
    reporter: Reporter,
    /// The digest of the binary that began the trial which this start has found in the journal.
    digest_before_trial: Option<String>,
    /// Ahead of the file if the disk is full.
    journal: Mutex<Journal>,
    running_digest: OnceLock<String>,
    node: Mutex<Option<watch::Receiver<RegistrationState>>>,
    /// That of the node, until it has run a container in this trial.
    untested_runtime: Mutex<Option<runtime::Runtime>>,
    stop: watch::Sender<Option<Stop>>,
    signal_listener: Once,
}

/// Why the server or agent stops.
#[derive(Clone)]
enum Stop {
    /// Overrides the others. Holds the error if signals cannot be received.
    Signal(Result<(), String>),
    StartTrial,
    FailTrial(String),
}

impl Updater {
    /// Reads the release keys, and continues or concludes a trial. Without one, it writes nothing.
    pub fn start(
        data_dir: &Path,
        release_keys: &[PathBuf],
        is_disabled: bool,
        reporter: &Reporter,
    ) -> Result<Arc<Updater>> {
        let journal = Journal::read(data_dir).unwrap_or_else(|error| {
            tracing::warn!("ignoring the journal of the last upgrade: {}", one_line(&error));
            Journal::default()
        });
        let binary = process::binary_path()?;
        let is_on_trial = trial::is_this_process(&journal, data_dir, &binary);
        let updater = Arc::new(Updater {
            data_dir: data_dir.to_owned(),
            installed: journal.installed.clone().filter(|_| is_on_trial).unwrap_or(binary),
            keys: Keys::load(release_keys)?,
            is_disabled,
            reporter: reporter.clone(),
            digest_before_trial: journal.trial.as_ref().map(|trial| trial.previous_digest.clone()),
            journal: Mutex::new(journal),
            running_digest: OnceLock::new(),
            node: Mutex::default(),
            untested_runtime: Mutex::default(),
            stop: watch::Sender::new(None),
            signal_listener: Once::new(),
        });
        if is_on_trial {
            updater.resume_trial();
        } else {
            updater.recover()?;
        }
        Ok(updater)
    }

    /// Whether this start is the old binary's return from a failed trial.
    pub fn has_reverted(&self) -> bool {
        self.digest_before_trial.as_ref().is_some_and(|digest| self.running_digest.get() == Some(digest))
    }

    /// Makes a trial wait for this node to be Ready. Replaces the previous node.
    pub fn set_node(&self, agent: &node::Agent) {
        *self.untested_runtime.lock() = self.journal().trial.map(|_| agent.runtime());
        *self.node.lock() = Some(agent.registration());
    }

    /// Waits for a signal, or until the process must stop to change its binary. Call [`Updater::finish`] afterwards.
    pub async fn shutdown_requested(self: &Arc<Self>) -> Result<()> {
        self.listen_for_signals();
        let mut stop = self.stop.subscribe();
        let stop = stop.wait_for(Option::is_some).await.map_err(Error::library)?.clone();
        match stop {
            Some(Stop::Signal(result)) => result.map_err(Error::message),
            _ => Ok(()),
        }
    }

    /// The listener outlives a stop for a trial, which a signal must still cancel.
    fn listen_for_signals(self: &Arc<Self>) {
        let updater = Arc::clone(self);
        self.signal_listener.call_once(|| {
            tokio::spawn(async move {
                let result = signals::shutdown_requested().await.map_err(|error| one_line(&error));
                updater.stop.send_replace(Some(Stop::Signal(result)));
                // At once, because a second signal exits without notice.
                updater.record_deliberate_stop();
            });
        });
    }

    fn request_stop(&self, reason: Stop) {
        self.stop.send_modify(|stop| {
            stop.get_or_insert(reason);
        });
    }

    fn journal(&self) -> Journal {
        self.journal.lock().clone()
    }

    fn binaries(&self) -> Binaries {
        Binaries::new(&self.installed, &self.data_dir)
    }

    fn running_digest(&self) -> Result<&str> {
        if let Some(digest) = self.running_digest.get() {
            return Ok(digest);
        }
        let digest = block_in_place(|| release::sha256_file(Path::new(process::RUNNING_BINARY)));
        let digest = digest.context("read the running binary")?;
        Ok(self.running_digest.get_or_init(|| digest))
    }

    /// Changes the journal in memory, even if it then cannot be written.
    fn update_journal(&self, change: impl FnOnce(&mut Journal)) -> Result<()> {
        block_in_place(|| {
            let lock = journal::lock(&self.data_dir);
            let mut journal = self.journal.lock();
            change(&mut journal);
            journal.write(&self.data_dir, &lock?)
        })
    }

    /// Like [`Updater::update_journal`], for a step that must go on even on a full disk.
    fn record(&self, change: impl FnOnce(&mut Journal)) {
        if let Err(error) = self.update_journal(change) {
            tracing::warn!("failed to record the progress of the upgrade: {}", one_line(&error));
        }
    }

    /// Creates the directory of the binaries, after recording it for `uninstall`.
    fn create_binaries(&self) -> Result<Binaries> {
        if self.journal().installed.as_ref() != Some(&self.installed) {
            remove_binaries(&self.data_dir)?;
        }
        self.update_journal(|journal| journal.installed = Some(self.installed.clone()))?;
        let binaries = self.binaries();
        binaries.create()?;
        Ok(binaries)
    }

    /// Deletes all binaries but the previous one and `staged`.
    fn prune_binaries(&self, staged: Option<&str>) {
        let journal = self.journal();
        let previous = journal.replacement.as_ref().map(|replacement| replacement.previous_digest.as_str());
        let kept: Vec<&str> = previous.into_iter().chain(staged).collect();
        if journal.installed.is_some()
            && let Err(error) = block_in_place(|| self.binaries().prune(&kept))
        {
            tracing::warn!("failed to delete unused binaries: {}", one_line(&error));
        }
    }
}

/// Deletes the staged and previous binaries of a data directory, which lie outside it.
pub fn remove_binaries(data_dir: &Path) -> Result<()> {
    let installed = Journal::read(data_dir).ok().and_then(|journal| journal.installed);
    installed.map_or(Ok(()), |installed| Binaries::new(&installed, data_dir).prune(&[]))
}
