//! The steps of a trial. The old binary begins it and executes the new one, which resumes and commits it. If that
//! fails, the old binary recovers.

use std::{fmt::Display, path::Path, sync::Arc, time::Duration};

use api::cluster_api::upgrade::Order;
use reporting::{Context, Error, Result, ensure, one_line};

use super::{
    Stop, Updater,
    binaries::Binaries,
    guard::Guard,
    journal::{self, Journal, Trial, TrialEnd},
    process::{self, ProcessId},
};
use crate::version::VERSION;

/// A trial ends itself this long after its guard should have, in case that was killed.
const GUARD_GRACE: Duration = Duration::from_secs(5);

pub fn is_this_process(journal: &Journal, data_dir: &Path, binary: &Path) -> bool {
    let (Some(trial), Some(installed)) = (&journal.trial, &journal.installed) else { return false };
    trial.process.is_current() && Binaries::new(installed, data_dir).path(&trial.digest) == binary
}

impl Updater {
    /// Prepares the way back, and asks the server or agent to stop. Blocks.
    pub(super) fn begin_trial(&self, order: &Order, digest: &str) -> Result<()> {
        let running_digest = self.running_digest()?;
        let binaries = self.binaries();
        binaries.check_installed([running_digest, digest])?;
        binaries.keep_running(running_digest)?;
        let trial = Trial {
            order: order.key.clone(),
            process: ProcessId::current()?,
            digest: digest.to_owned(),
            previous_digest: running_digest.to_owned(),
            timeout_seconds: order.timeout_seconds,
            unhealthy: None,
            end: None,
        };
        self.update_journal(|journal| journal.trial = Some(trial.clone()))?;
        let guard = Guard {
            data_dir: self.data_dir.clone(),
            installed: self.installed.clone(),
            arguments: process::arguments().to_vec(),
            is_supervised: process::is_supervised(),
            trial,
        };
        guard.spawn().context("start the guard process")?;
        self.request_stop(Stop::StartTrial);
        Ok(())
    }

    /// Takes the result of the stopped server or agent. Does not return if the process goes on with another binary.
    pub fn finish<E: From<Error> + Display>(&self, result: Result<(), E>) -> Result<(), E> {
        let Some(trial) = self.journal().trial else { return result };
        let stop = self.stop.borrow().clone();
        let failure = match (stop, result) {
            (Some(Stop::Signal(_)), result) | (None, result @ Ok(())) => {
                self.record_deliberate_stop();
                return result;
            }
            (Some(Stop::StartTrial), Ok(())) => {
                let binary = self.binaries().path(&trial.digest);
                self.reporter.info(format!("upgrade: restarting with {}", binary.display()));
                one_line(&process::exec(&binary, process::arguments()))
            }
            (Some(Stop::FailTrial(failure)), _) => failure,
            (_, Err(error)) => format!("minik8s {VERSION} has failed: {}", one_line(&error)),
        };
        self.record(|journal| journal.end_trial(TrialEnd::Failed(failure)));
        Err(process::exec(&self.installed, process::arguments()).into())
    }

    pub(super) fn resume_trial(self: &Arc<Self>) {
        let Some(trial) = self.journal().trial else { return };
        self.running_digest.get_or_init(|| trial.digest.clone());
        process::reap_inherited_children();
        // The guard would take an unhandled signal for a crash.
        self.listen_for_signals();
        let updater = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(trial.timeout_seconds).saturating_add(GUARD_GRACE)).await;
            if let Some(trial) = updater.journal().trial.filter(|current| current.order == trial.order) {
                updater.request_stop(Stop::FailTrial(Trial { end: Some(TrialEnd::TimedOut), ..trial }.failure()));
            }
        });
    }

    /// Installs the running binary, unless the process is stopping. Blocks.
    pub(super) fn commit_trial(&self, trial: &Trial) -> Result<()> {
        let binaries = self.binaries();
        binaries.check_installed([&trial.previous_digest, &trial.digest])?;
        let lock = journal::lock(&self.data_dir)?;
        let mut journal = self.journal.lock();
        ensure!(self.stop.borrow().is_none(), "the process is stopping");
        binaries.install(&trial.digest)?;
        let mut concluded = journal.clone();
        concluded.conclude_trial(&trial.digest);
        concluded.write(&self.data_dir, &lock)?;
        *journal = concluded;
        self.reporter.info(format!("upgrade: installed minik8s {VERSION} as {}", self.installed.display()));
        Ok(())
    }

    /// Concludes a trial that has ended without recording its commit.
    pub(super) fn recover(&self) -> Result<()> {
        let Some(Trial { process, .. }) = self.journal().trial else { return Ok(()) };
        if process.is_current() {
            process::reap_inherited_children();
        } else {
            let data_dir = self.data_dir.display();
            ensure!(!process.is_running(), "--data-dir {data_dir} is in use: process {} is upgrading", process.pid);
        }
        let digest = self.running_digest()?;
        self.record(|journal| journal.conclude_trial(digest));
        if let Some(error) = self.journal().outcome.and_then(|outcome| outcome.error) {
            tracing::warn!("the upgrade has failed, and this machine runs minik8s {VERSION}: {error}");
        }
        Ok(())
    }

    pub(super) fn record_deliberate_stop(&self) {
        if self.journal().trial.is_some() {
            self.record(|journal| journal.end_trial(TrialEnd::Stopped));
        }
    }
}
