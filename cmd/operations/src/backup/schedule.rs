//! Runs scheduled backups and S3 snapshots once per cluster, and reports on them.
//!
//! Every server that has a schedule competes for each run by updating its ConfigMap. So a schedule works whichever
//! server is the leader, also if only one server has the directory.

mod job;
mod keys;
pub mod last_backup;
mod local_times;
mod plan;
mod rehearsal;
mod runner;
mod time_of_day;

use std::{path::Path, sync::Arc, time::Duration};

use api::{
    cluster_api::backup_status::BackupStatus,
    metrics::{MetricType, MetricsPage},
};
use backup::Retention;
use client::{Client, events::Recorder};
use jiff::{Timestamp, civil::Time};
use parking_lot::Mutex;
use tokio::task::JoinSet;

pub use self::job::Job;
pub(crate) use self::job::on_thread;
use self::{
    job::LocalServer,
    runner::Runner,
    time_of_day::{DAY_SECONDS, TimeOfDay},
};
use super::repository::RepositoryConfig;

#[derive(Clone)]
pub struct Schedule {
    job: Job,
    interval_seconds: u32,
    /// Set only if the interval is whole days.
    time_of_day: Option<TimeOfDay>,
    keep: Retention,
    /// 0 disables rehearsals.
    rehearsal_seconds: i64,
    /// Whether it comes from the cluster's settings, and not from this server's own flags.
    is_inherited: bool,
    /// The status as this server last saw it.
    observed: Arc<Mutex<Option<BackupStatus>>>,
}

impl Schedule {
    pub fn new(job: Job, interval: Duration, keep: Retention) -> Schedule {
        let interval_seconds = u32::try_from(interval.as_secs().max(1)).unwrap_or(u32::MAX);
        Schedule {
            job,
            interval_seconds,
            time_of_day: None,
            keep,
            rehearsal_seconds: 0,
            is_inherited: false,
            observed: Arc::default(),
        }
    }

    /// Moves all runs but the first to a time in the server's time zone, if the interval is whole days.
    pub fn at(self, time: Time) -> Schedule {
        Schedule { time_of_day: self.has_daily_interval().then(|| TimeOfDay::local(time)), ..self }
    }

    /// A server that has inherited a directory may lack it, so it first leaves each run to those that have it.
    pub fn inherited(self, is_inherited: bool) -> Schedule {
        Schedule { is_inherited, ..self }
    }

    pub fn rehearsing_every(self, interval: Duration) -> Schedule {
        Schedule { rehearsal_seconds: i64::try_from(interval.as_secs()).unwrap_or(i64::MAX), ..self }
    }

    /// Whether the interval is a whole number of days.
    pub fn has_daily_interval(&self) -> bool {
        i64::from(self.interval_seconds) % DAY_SECONDS == 0
    }

    /// Returns the seconds from the last backup to the next one.
    fn delay(&self, status: &BackupStatus) -> i64 {
        let interval = i64::from(self.interval_seconds);
        let since = if status.is_incomplete() { status.last_incomplete } else { status.last_success };
        self.time_of_day.as_ref().map_or(interval, |time| time.delay_after(since, interval))
    }
}

/// Starts a task for each schedule. The tasks never return.
pub fn spawn(schedules: &[Schedule], server: &apiserver::Server, data_dir: &Path, tasks: &mut JoinSet<&'static str>) {
    for schedule in schedules {
        let client = Client::in_process(server.service(apiserver::Identity::master("system:apiserver")));
        let (events, event_writer) = Recorder::new(client.clone(), None);
        if let Job::Backup(config) = &schedule.job {
            let save_keys = keys::run(RepositoryConfig::clone(config), server.snapshots(), client.clone());
            tasks.spawn(async move {
                save_keys.await;
                "the backup of revocations"
            });
        }
        let data_dir = data_dir.to_owned();
        let server =
            LocalServer { client, data_dir, kubeconfig: server.kubeconfig_path(), snapshots: server.snapshots() };
        let runner = Runner::new(schedule.clone(), server, events);
        tasks.spawn(async move {
            tokio::join!(runner.run(), event_writer);
            "the backup scheduler"
        });
    }
}

pub fn write_metrics(schedules: &[Schedule], page: &mut MetricsPage) {
    let observed = |schedule: &Schedule| Some((schedule.job.names().label, schedule.observed.lock().clone()?));
    let statuses = Vec::from_iter(schedules.iter().filter_map(observed));
    if statuses.is_empty() {
        return;
    }
    let mut gauge = |name: &'static str, help: &'static str, value: fn(&BackupStatus) -> i64| {
        page.family(name, MetricType::Gauge, help);
        for (label, status) in &statuses {
            page.sample(name, &[("schedule", *label)], value(status) as f64);
        }
    };
    gauge("minik8s_backup_last_success_timestamp_seconds", "Start of the last successful run.", |it| it.last_success);
    gauge("minik8s_backup_consecutive_failures", "Failed runs since the last successful one.", |it| it.failures);
    gauge("minik8s_backup_last_incomplete_timestamp_seconds", "Start of the last incomplete backup.", |it| {
        it.last_incomplete
    });
    gauge("minik8s_backup_missing_volumes", "Volumes that the backup of the last run lacks.", |it| {
        if it.is_incomplete() { it.missing_volumes } else { 0 }
    });
    gauge("minik8s_backup_rehearsal_failed", "1 if the last rehearsal of a restore has failed.", |it| {
        (!it.rehearsal_error.is_empty()).into()
    });
    gauge("minik8s_backup_overdue", "1 if no run has succeeded for two intervals.", |it| it.is_overdue(now()).into());
}

fn now() -> i64 {
    Timestamp::now().as_second()
}
