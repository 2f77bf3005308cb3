//! Keeps a server's settings in step with the cluster's: carries out the steps of [`cluster_settings::plan`].
//!
//! One [`Keeper`] lives as long as the process, and so outlasts the restarts that a change takes. It is polled as
//! [`Keeper::answer_gate`] while the server starts, and as [`Keeper::run`] while it serves. Either may be cancelled:
//! what they have not written is planned again.
//!
//! - `start`: from the flags and the copy to the setup of a run
//! - `change`: an administrator's change, and its check; `watch`: the files that the server's own flags name
//! - `handler`: what the API server calls; `record`: reads and writes the record
//! - `old_members`: the servers whose release keeps no settings

mod change;
mod handler;
mod old_members;
mod record;
mod start;
mod watch;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs,
    future::pending,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};
use apiserver::{RequestCredentials, SettingsStore};
use cluster_settings::{
    Values,
    directory::Directory,
    files,
    keyring::Keyring,
    local::Local,
    plan::{self, Server, Step, Target, Update},
    record::{Settings, Stamp, Turn},
    values,
};
use reporting::one_line;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use utils::lock_file::LockedFile;

use self::{
    handler::{Handler, Request},
    record::Observation,
};
use super::setup::{Machine, Setup};
use crate::{
    cli::parse::overlay::{Given, Paths},
    wiring::stop::StopReason,
};

/// Timeouts of turns and changes of the members are noticed within this time.
const TICK: Duration = Duration::from_secs(5);
/// A server must report ready even if it has just lost its quorum.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Far more than a change takes, even with conflicts between the servers' writes.
const MAX_STEPS: usize = 32;

pub struct Keeper<'a> {
    machine: &'a Machine,
    given: Given,
    server: Server,
    directory: Directory,
    /// Without it, nothing is written to `directory`.
    lock: Option<LockedFile>,
    /// What `directory` has.
    saved_local: Local,
    saved_keyring: Keyring,
    handler: Arc<Handler>,
    requests: mpsc::Receiver<Request>,
    /// Those of the request that began `server.trial`.
    credentials: Option<RequestCredentials>,
    /// Set from a restart for other settings until they have proved good.
    attempt: Option<Attempt>,
    /// Why the server must exit instead of starting again.
    refusal: Option<String>,
    /// The record's stamp and turn, and since when this server has seen them.
    progress: ((Stamp, Option<Turn>), Instant),
    /// For which stamp, and when, it last asked the other servers for a passphrase.
    asked_peers: Option<(Stamp, Instant)>,
    /// By subject, so that each is logged once.
    logged_errors: BTreeMap<String, String>,
}

struct Attempt {
    previous: Values,
    stamp: Stamp,
}

impl Keeper<'_> {
    /// Tells the starting API server whether it has the cluster's settings.
    pub async fn answer_gate(&mut self) -> Infallible {
        loop {
            match self.requests.recv().await {
                Some(Request::Admit { store, reply }) if !reply.is_closed() => {
                    let _ = reply.send(self.admit(&store).await);
                }
                Some(_) => {}
                None => pending().await,
            }
        }
    }

    async fn admit(&mut self, store: &SettingsStore) -> bool {
        self.progress.1 = Instant::now();
        let admission = match self.observe(store, Vec::new()).await {
            Ok(observed) => plan::admit(&observed.record, &self.server, &observed.cluster),
            Err(error) => Err(one_line(&error)),
        };
        match admission {
            Ok(None) => return true,
            Ok(Some(target)) => self.begin_restart(target),
            Err(reason) => self.refusal = Some(reason),
        }
        false
    }

    /// Writes this server's changes and its report. Call it once the server has started, and before it reports ready.
    pub async fn settle(&mut self, store: &SettingsStore) {
        // After the return from a trial, the previous settings are the harmful ones.
        if self.server.trial.as_ref().is_none_or(|trial| trial.verdict.is_some()) {
            self.attempt = None;
        }
        let write = async {
            for _ in 0..MAX_STEPS {
                // `run` meets an error again, and reports it.
                let Ok(observed) = self.observe(store, Vec::new()).await else { return };
                let Step::Update(update) = plan::step(&observed.record, &self.server, &observed.cluster) else {
                    return;
                };
                if !self.update(store, &observed, *update).await {
                    return;
                }
            }
        };
        let _ = timeout(SETTLE_TIMEOUT, write).await;
    }

    /// Returns when the server must start again with other settings, or cannot have the cluster's.
    pub async fn run(&mut self, store: SettingsStore) -> Result<StopReason> {
        let machine = self.machine;
        let handler = Arc::clone(&self.handler);
        tokio::select! {
            result = self.follow_record(&store) => result,
            never = old_members::watch(&machine.data_dir, &store, &handler) => match never {},
        }
    }

    async fn follow_record(&mut self, store: &SettingsStore) -> Result<StopReason> {
        let mut reread = pin!(watch::reread_later(self.given.clone()));
        loop {
            // Watch before reading, so that no change is missed.
            let watcher = store.watch();
            if let Some(target) = self.reconcile(store).await? {
                self.begin_restart(target);
                // Their clients get a 503 now, and do not hold up the stop.
                while self.requests.try_recv().is_ok() {}
                return Ok(StopReason::SettingsChanged);
            }
            self.save();
            let record_changed = async {
                if let Ok(mut watcher) = watcher
                    && watcher.next().await.is_ok()
                {
                    return;
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = record_changed => {}
                Some(request) = self.requests.recv() => self.answer(store, request).await,
                given = &mut reread => {
                    self.take_edits(given).await;
                    reread.set(watch::reread_later(self.given.clone()));
                }
                () = sleep(TICK) => {}
            }
        }
    }

    /// Takes steps until none is left, or the next is a restart.
    async fn reconcile(&mut self, store: &SettingsStore) -> Result<Option<Target>> {
        for _ in 0..MAX_STEPS {
            let observed = self.observe(store, Vec::new()).await?;
            match plan::step(&observed.record, &self.server, &observed.cluster) {
                Step::Wait => break,
                Step::Update(update) => {
                    if !self.update(store, &observed, *update).await {
                        break;
                    }
                }
                Step::Reload(target) => {
                    if let Err(reason) = self.reload(store, &target.values).await {
                        self.fail(target.stamp, reason);
                    }
                }
                Step::Restart(target) => match self.validate(&self.server, &target.values).await {
                    Ok(_) => return Ok(Some(target)),
                    Err(reason) => self.fail(target.stamp, reason),
                },
                Step::Check => self.check_trial(store).await,
                Step::Exit(reason) => return Err(unusable(&reason)),
            }
        }
        Ok(None)
    }

    /// Returns false if the store has failed. After a conflict, the next step differs.
    async fn update(&mut self, store: &SettingsStore, observed: &Observation, update: Update) -> bool {
        let is_unchanged = update.record == observed.record;
        let written = if is_unchanged { Ok(true) } else { self.write(store, observed, &update.record).await };
        self.log_once("failed to update the cluster's settings", written.as_ref().err().map(one_line));
        match written {
            Ok(true) => {
                self.log_own_changes(&observed.record.settings, &update.record.settings);
                self.server.local = update.local;
                self.save();
            }
            Ok(false) => {}
            // Without a quorum, no other server could make progress either.
            Err(_) => self.progress.1 = Instant::now(),
        }
        written.is_ok()
    }

    fn log_own_changes(&self, before: &Settings, after: &Settings) {
        for (name, value) in self.server.local.changes_by_sources(before, after, &self.server.sources) {
            let verb = if value.is_some() { "changed" } else { "removed" };
            tracing::warn!("a change of this server's flags or files has {verb} {name} for the whole cluster");
        }
    }

    async fn reload(&mut self, store: &SettingsStore, values: &Values) -> Result<(), String> {
        self.validate(&self.server, values).await?;
        let dir = self.directory.files();
        let load = |values: &Values| {
            files::write(&dir, values).map_err(|error| utils::with_causes(&error))?;
            store.reload_files()
        };
        if let Err(reason) = load(values) {
            // If the files cannot be put back either, the next change restarts the server, which writes them.
            self.server.can_reload = load(&self.server.running).is_ok();
            return Err(reason);
        }
        tracing::warn!(settings = self.changed_names(values), "reloaded the cluster's settings");
        self.set_running(values.clone());
        Ok(())
    }

    fn begin_restart(&mut self, Target { values, stamp }: Target) {
        tracing::warn!(settings = self.changed_names(&values), "restarting with the cluster's settings");
        self.attempt = Some(Attempt { previous: self.server.running.clone(), stamp });
        self.set_running(values);
    }

    fn fail(&mut self, stamp: Stamp, reason: String) {
        tracing::error!(reason, "this server cannot run with the new settings");
        self.server.fail(stamp, reason);
    }

    fn set_running(&mut self, values: Values) {
        self.server.running = values;
        self.handler.publish(&self.server);
    }

    fn changed_names(&self, values: &Values) -> String {
        Vec::from_iter(values::changes_between(&self.server.running, values).into_keys()).join(",")
    }

    /// Checks `values` as a start of `server` would, with their files in a directory of their own.
    async fn validate(&self, server: &Server, values: &Values) -> Result<Setup, String> {
        let dir = self.directory.path().join("trial");
        let configure = async {
            files::write(&dir, values)?;
            self.configure(server, values, &dir, Paths::Copy).await
        };
        let setup = configure.await;
        let _ = fs::remove_dir_all(&dir);
        setup.map_err(|error| one_line(&error))
    }

    /// Writes the copy and the passphrases if they have changed. A server must run even on a full disk.
    fn save(&mut self) {
        let keyring = self.handler.keyring.lock().clone();
        if self.server.local == self.saved_local && keyring == self.saved_keyring {
            return;
        }
        self.handler.publish(&self.server);
        let mut save = || -> Result<()> {
            self.lock_directory()?;
            if keyring != self.saved_keyring {
                self.directory.write_keyring(&keyring)?;
                self.saved_keyring = keyring.clone();
            }
            self.directory.write(&self.server.local)?;
            self.saved_local = self.server.local.clone();
            Ok(())
        };
        let error = save().err().map(|error| one_line(&error));
        self.log_once("failed to save the cluster's settings on this server", error);
    }

    fn lock_directory(&mut self) -> Result<()> {
        if self.lock.is_none() {
            let in_use = || anyhow!("{} is in use by another process", self.directory.path().display());
            self.lock = Some(self.directory.lock()?.ok_or_else(in_use)?);
        }
        Ok(())
    }

    /// Logs an error unless it is the last one of that subject.
    fn log_once(&mut self, subject: &str, error: Option<String>) {
        match error {
            Some(error) if self.logged_errors.get(subject) == Some(&error) => {}
            Some(error) => {
                tracing::warn!(error, "{subject}");
                self.logged_errors.insert(subject.to_owned(), error);
            }
            None => drop(self.logged_errors.remove(subject)),
        }
    }
}

fn unusable(reason: &str) -> anyhow::Error {
    anyhow!(
        "this server cannot run with the cluster's settings: {reason}. Change them through another server with \
         `minik8s settings`. If no server starts, repeat the change on each with `minik8s settings set --offline` or \
         `unset --offline`, and then start them all"
    )
}
