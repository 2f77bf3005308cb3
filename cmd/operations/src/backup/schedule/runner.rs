//! Follows the plan of one schedule: claims a run in the ConfigMap, renews the claim, and records the result.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use api::{
    cluster_api::backup_status::{BackupStatus, NAMESPACE},
    meta::time::human_duration,
};
use client::events::{EventNote, Recorder};
use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use reporting::{Result, one_line};
use tokio::{sync::Notify, time::sleep};
use utils::spawn_blocking;

use super::{
    Schedule,
    job::{Job, LocalServer, Saved, on_thread},
    local_times::LocalTimes,
    now,
    plan::{self, Reach, Step},
    rehearsal::Rehearsal,
};
use crate::{
    attempts::{Attempt, Attempts},
    snapshot::schedule::credentials_changed,
};

const COMPONENT: &str = "backup-scheduler";
/// Also the time that nodes get to reconnect after the server starts.
const POLL_SECONDS: u32 = 30;
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// Enough to outlast an election. If a result is lost, the run counts as interrupted.
const RECORD_ATTEMPTS: u32 = 10;
const RECORD_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Events expire after an hour.
const OVERDUE_EVENT_SECONDS: i64 = 1800;
const MAX_ERROR_CHARS: usize = 900;
/// Every repository in restic's format has it.
const REPOSITORY_FILE: &str = "config";
const INTERRUPTED: &str = "the run was interrupted: its server stopped, or the cluster was restored";

pub struct Runner {
    schedule: Schedule,
    server: LocalServer,
    events: Recorder,
    /// Unlike the ConfigMap, these count the runs that have ended this very server.
    attempts: Attempts,
    rehearsal_attempts: Attempts,
    overdue_reported_at: AtomicI64,
    local_times: Mutex<LocalTimes>,
    deferral: Mutex<plan::Deferral>,
    /// Rehearsals run beside the backups, so that they delay none.
    next_rehearsal: Mutex<Option<Rehearsal>>,
    rehearsal_due: Notify,
}

impl Runner {
    pub fn new(schedule: Schedule, server: LocalServer, events: Recorder) -> Runner {
        let label = schedule.job.names().label;
        Runner {
            attempts: Attempts::new(&server.data_dir, label),
            rehearsal_attempts: Attempts::new(&server.data_dir, &format!("{label}-rehearsal")),
            schedule,
            server,
            events,
            overdue_reported_at: AtomicI64::new(0),
            local_times: Mutex::default(),
            deferral: Mutex::default(),
            next_rehearsal: Mutex::default(),
            rehearsal_due: Notify::new(),
        }
    }

    pub async fn run(&self) {
        tokio::join!(self.run_jobs(), self.run_rehearsals());
    }

    async fn run_jobs(&self) {
        loop {
            sleep(Duration::from_secs(self.schedule.interval_seconds.min(POLL_SECONDS).into())).await;
            match self.reconcile().await {
                Ok(()) => {}
                // Another server was first.
                Err(error) if error.is_conflict() || error.is_already_exists() => {}
                Err(error) => tracing::warn!(%error, "failed to update the status of a backup schedule"),
            }
        }
    }

    async fn reconcile(&self) -> client::Result<()> {
        let (object, status) = self.read().await?;
        let lacks_credentials = self.is_extra_snapshot_due(&status).await;
        let (interval_seconds, started) = (i64::from(self.schedule.interval_seconds), now());
        let is_interval_new = status.interval_seconds != interval_seconds;
        let enabled_at = if status.enabled_at == 0 { started } else { status.enabled_at };
        let status = BackupStatus { interval_seconds, enabled_at, ..status };
        let local = self.local_times.lock().status().clone();
        let step = plan::next_step(&local, self.schedule.delay(&local), started);
        let is_extra = step == Step::Wait && lacks_credentials;
        let step = if is_extra { Step::Start } else { step };
        let Schedule { rehearsal_seconds, .. } = self.schedule;
        match step {
            Step::Wait if is_interval_new => self.write(object, status).await.map(drop),
            Step::Wait => Ok(()),
            Step::RecordInterruption => {
                let object = self.write(object, plan::failed(status, started, INTERRUPTED.to_owned())).await?;
                self.warn(&object, "BackupFailed", INTERRUPTED);
                Ok(())
            }
            // Another server may take the run.
            Step::Start if self.is_delayed(&self.attempts).await => Ok(()),
            Step::Start if self.is_snapshot() && self.server.snapshots.is_rotating_credentials() => Ok(()),
            Step::Start if self.defers(&status).await => Ok(()),
            Step::Start => {
                let holder = format!("{:016x}", fastrand::u64(..));
                let rehearses = plan::is_rehearsal_due(&status, rehearsal_seconds, interval_seconds, started)
                    && !self.is_delayed(&self.rehearsal_attempts).await;
                // Without rehearsals, nothing would clear the error of the last one.
                let rehearsal_error =
                    if rehearsal_seconds == 0 { String::new() } else { status.rehearsal_error.clone() };
                let claimed = BackupStatus { holder: holder.clone(), renewed_at: started, rehearsal_error, ..status };
                let object = self.write(object, claimed).await?;
                self.run_job(&object, &holder, started, rehearses, is_extra).await
            }
        }
    }

    async fn run_job(
        &self,
        object: &ConfigMap,
        holder: &str,
        started: i64,
        rehearses: bool,
        is_extra: bool,
    ) -> client::Result<()> {
        let snapshot_revision = if self.is_snapshot() { self.server.snapshots.revision() } else { 0 };
        let attempt = begin(&self.attempts).await;
        let mut result = tokio::select! {
            result = self.schedule.job.clone().run(&self.server, self.schedule.keep, is_extra) => result,
            () = self.renew_until_lost(holder) => return Ok(()),
        };
        finish(attempt, result.is_ok()).await;
        let missing_volumes = result.as_ref().ok().map(|saved| saved.missing_volumes as i64);
        let rehearsal = result.as_mut().ok().and_then(|saved| saved.rehearsal.take()).filter(|_| rehearses);
        let error = self.report(object, result);
        // The clock may have been set back during the run.
        let started = started.min(now());
        let finish = |status: BackupStatus| match missing_volumes {
            Some(0) => {
                // An extra snapshot does not delay the next regular one.
                let started = if is_extra { status.last_success } else { started };
                BackupStatus { snapshot_revision, ..plan::succeeded(status, started, error.clone()) }
            }
            Some(count) => plan::incomplete(status, started, now(), count, error.clone()),
            None => plan::failed(status, now(), error.clone()),
        };
        // A rehearsal is recorded before it begins, so that one that stops the server is not repeated at once.
        let has_rehearsal = rehearsal.is_some();
        let finish = |status: BackupStatus| {
            let last_rehearsal = if has_rehearsal { started } else { status.last_rehearsal };
            let is_rehearsal_unfinished = has_rehearsal || status.is_rehearsal_unfinished;
            finish(BackupStatus { last_rehearsal, is_rehearsal_unfinished, ..status })
        };
        if with_retries(|| self.update_held(holder, &finish)).await? && has_rehearsal {
            *self.next_rehearsal.lock() = rehearsal;
            self.rehearsal_due.notify_one();
        }
        Ok(())
    }

    fn is_snapshot(&self) -> bool {
        matches!(self.schedule.job, Job::S3Snapshot(_))
    }

    /// Waits for a burst of changes to end.
    async fn is_extra_snapshot_due(&self, status: &BackupStatus) -> bool {
        let snapshots = &self.server.snapshots;
        let is_due = self.is_snapshot() && plan::is_extra_snapshot_due(status, snapshots.credentials_revision());
        if is_due {
            credentials_changed(snapshots, status.snapshot_revision).await;
        }
        is_due
    }

    async fn run_rehearsals(&self) {
        loop {
            self.rehearsal_due.notified().await;
            let Some(rehearsal) = self.next_rehearsal.lock().take() else { continue };
            let id = rehearsal.backup.short_id().to_owned();
            let attempt = begin(&self.rehearsal_attempts).await;
            let outcome = on_thread(move || rehearsal.run()).await;
            finish(attempt, outcome.is_ok()).await;
            let outcome = outcome.map_err(|error| shortened(&format!("backup {id}: {}", one_line(&error))));
            if let Err(error) = with_retries(|| self.record_rehearsal(&outcome)).await {
                tracing::warn!(%error, ?outcome, "failed to record the rehearsal of a restore");
            }
        }
    }

    /// Whether to leave a due run, for now, to a server that has the repository's directory.
    async fn defers(&self, status: &BackupStatus) -> bool {
        let Some(dir) = self.schedule.job.directory().filter(|_| self.schedule.is_inherited) else { return false };
        let look = move || match (dir.join(REPOSITORY_FILE).exists(), dir.exists()) {
            (true, _) => Reach::Repository,
            (false, true) => Reach::Directory,
            (false, false) => Reach::Nothing,
        };
        let reach = spawn_blocking(look).await.unwrap_or(Reach::Nothing);
        self.deferral.lock().defers(status, reach)
    }

    /// Whether earlier attempts have ended with their process, which this one must first outlive for a while.
    async fn is_delayed(&self, attempts: &Attempts) -> bool {
        let (attempts, interval) = (attempts.clone(), Duration::from_secs(self.schedule.interval_seconds.into()));
        spawn_blocking(move || !attempts.remaining_delay(interval).is_zero()).await.unwrap_or(false)
    }

    async fn record_rehearsal(&self, outcome: &Result<String, String>) -> client::Result<()> {
        let (object, status) = self.read().await?;
        let rehearsal_error = outcome.clone().err().unwrap_or_default();
        let object =
            self.write(object, BackupStatus { rehearsal_error, is_rehearsal_unfinished: false, ..status }).await?;
        match outcome {
            Ok(message) => self.record(&object, EventNote::normal("BackupRehearsed", message.clone())),
            Err(message) => self.warn(&object, "BackupRehearsalFailed", message),
        }
        Ok(())
    }

    /// Records the events of a run. Returns its error, or an empty string.
    fn report(&self, object: &ConfigMap, result: Result<Saved>) -> String {
        let warn = |reason, message: String| {
            let message = shortened(&message);
            self.warn(object, reason, &message);
            message
        };
        let Saved { message, missing_volumes, retention, .. } = match result {
            Ok(saved) => saved,
            Err(error) => return warn("BackupFailed", one_line(&error)),
        };
        let mut errors = Vec::from_iter(retention.err().map(|error| warn("BackupPruneFailed", one_line(&error))));
        if missing_volumes == 0 {
            self.record(object, EventNote::normal("BackupSucceeded", message));
        } else {
            errors.push(warn("BackupIncomplete", message));
        }
        errors.join(". ")
    }

    async fn renew_until_lost(&self, holder: &str) {
        let renew = |status| BackupStatus { renewed_at: now(), ..status };
        loop {
            sleep(RENEW_INTERVAL).await;
            if matches!(self.update_held(holder, &renew).await, Ok(false)) {
                return;
            }
        }
    }

    /// Returns false if the run is no longer ours.
    async fn update_held(
        &self,
        holder: &str,
        change: &(dyn Fn(BackupStatus) -> BackupStatus + Sync),
    ) -> client::Result<bool> {
        let (object, status) = self.read().await?;
        if status.holder != holder {
            return Ok(false);
        }
        self.write(object, change(status)).await.map(|_| true)
    }

    async fn read(&self) -> client::Result<(ConfigMap, BackupStatus)> {
        let name = self.schedule.job.names().config_map;
        let object = match self.server.client.get::<ConfigMap>(NAMESPACE, name).await {
            Err(error) if error.is_not_found() => {
                let mut new = ConfigMap::default();
                (new.metadata.namespace, new.metadata.name) = (Some(NAMESPACE.to_owned()), Some(name.to_owned()));
                new
            }
            found => found?,
        };
        let status = object.metadata.annotations.as_ref().map(BackupStatus::parse).unwrap_or_default();
        self.observe(&object, status.clone());
        Ok((object, status))
    }

    /// Fails if another server has written since `object` was read.
    async fn write(&self, mut object: ConfigMap, status: BackupStatus) -> client::Result<ConfigMap> {
        status.write(object.metadata.annotations.get_or_insert_default());
        let (client, exists) = (&self.server.client, object.metadata.resource_version.is_some());
        let written = if exists { client.update(&object).await? } else { client.create(&object).await? };
        self.observe(&written, status);
        Ok(written)
    }

    fn observe(&self, object: &ConfigMap, status: BackupStatus) {
        let now = now();
        self.local_times.lock().observe(&status, now);
        if status.is_overdue(now)
            && (now - self.overdue_reported_at.load(Ordering::Relaxed)).abs() >= OVERDUE_EVENT_SECONDS
        {
            self.overdue_reported_at.store(now, Ordering::Relaxed);
            let message = match now - status.unprotected_since() {
                ..0 => "the last run is dated in the future: check the servers' clocks".to_owned(),
                elapsed => format!("no run has succeeded for {}", human_duration(elapsed)),
            };
            self.warn(object, "BackupOverdue", &message);
        }
        *self.schedule.observed.lock() = Some(status);
    }

    fn warn(&self, object: &ConfigMap, reason: &'static str, message: &str) {
        tracing::warn!(schedule = self.schedule.job.names().label, "{reason}: {message}");
        self.record(object, EventNote::warning(reason, message));
    }

    fn record(&self, object: &ConfigMap, note: EventNote) {
        self.events.record(COMPONENT, client::object::reference(object), note);
    }
}

/// A server whose disk is full needs its backup most, so that runs without a record.
async fn begin(attempts: &Attempts) -> Option<Attempt> {
    let attempts = attempts.clone();
    let begun = spawn_blocking(move || attempts.begin()).await.ok()?;
    begun.inspect_err(|error| tracing::warn!(%error, "failed to record the start of a scheduled job")).ok()
}

async fn finish(attempt: Option<Attempt>, has_succeeded: bool) {
    if let Some(attempt) = attempt {
        let _ = spawn_blocking(move || attempt.finish(has_succeeded)).await;
    }
}

async fn with_retries<T, F: Future<Output = client::Result<T>>>(attempt: impl Fn() -> F) -> client::Result<T> {
    for _ in 1..RECORD_ATTEMPTS {
        if let Ok(value) = attempt().await {
            return Ok(value);
        }
        sleep(RECORD_RETRY_DELAY).await;
    }
    attempt().await
}

fn shortened(message: &str) -> String {
    message.chars().take(MAX_ERROR_CHARS).collect()
}
