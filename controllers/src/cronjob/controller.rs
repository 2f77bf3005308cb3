//! The CronJob controller.

use std::{collections::HashMap, sync::Arc};

use client::{Key, NotSynced};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::CronJob;
use parking_lot::Mutex;

use crate::{
    cronjob,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by},
        mappers::{all_keys, owners},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let triggers = Triggers::new().on(&caches.cron_jobs, "the cron job changed", |change| vec![change.key.clone()]).on(
        &caches.jobs,
        "a job changed",
        owners::<CronJob, _>,
    );
    builder.run(Arc::new(CronJobController { caches, schedules: Mutex::default() }), triggers);
}

struct CronJobController {
    caches: Caches,
    /// Each CronJob's last seen schedule and time zone, and when they were seen to change.
    schedules: Mutex<HashMap<Key, (ScheduleSpec, Option<Timestamp>)>>,
}

/// A CronJob's `schedule` and `timeZone`.
type ScheduleSpec = (String, Option<String>);

impl CronJobController {
    fn schedule_changed_at(&self, cron: &CronJob, now: Timestamp) -> Option<Timestamp> {
        let current: ScheduleSpec = (cron.spec.schedule.clone(), cron.spec.time_zone.clone());
        let mut schedules = self.schedules.lock();
        let last_seen = schedules.entry(Key::of(cron)).or_insert_with(|| (current.clone(), None));
        if last_seen.0 != current {
            *last_seen = (current, Some(now));
        }
        last_seen.1
    }
}

impl Controller for CronJobController {
    const NAME: &'static str = "cronjob-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.cron_jobs)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(cron) = self.caches.cron_jobs.read()?.by_key(&item.key) else {
            self.schedules.lock().remove(&item.key);
            return Ok(Plan::nothing());
        };
        let (jobs, since) = (owned_by(self.caches.jobs.read()?, &*cron), self.schedule_changed_at(&cron, now));
        Ok(cronjob::plan(&cronjob::Input { cron: &cron, jobs: &jobs, since, now }))
    }
}
