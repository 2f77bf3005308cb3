//! CronJob planning: creates a Job for each scheduled time. Pure.

pub(crate) mod controller;

use std::{cmp::Reverse, sync::Arc, time::Duration};

use api::util::cron::Schedule;
use client::{DeleteOptions, Propagation, object};
use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};
use k8s_openapi::{
    api::batch::v1::{CronJob, Job},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};

use crate::framework::plan::{EventNote, ObjectRef, Plan, Step, Write, reference, value};

const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// Widening windows, in seconds, in which to search for the most recent missed time, so that a long outage does not
/// iterate over every minute. The last covers the longest possible gap: four years, for February 29.
const SEARCH_WINDOW_SECONDS: [i64; 5] = [3600, DAY, 32 * DAY, 366 * DAY, 4 * 366 * DAY];
const DAY: i64 = 24 * 3600;

/// More missed start times than this produce a warning event.
const MAX_MISSED_TIMES: usize = 100;

/// The observed state of one CronJob.
pub struct Input<'a> {
    pub cron: &'a CronJob,
    /// The Jobs that it owns.
    pub jobs: &'a [Arc<Job>],
    /// When the schedule was last seen to change. Earlier times do not count as missed.
    pub since: Option<Timestamp>,
    pub now: Timestamp,
}

/// Returns a Job's terminal condition and finish time, or `None` while it runs.
fn finished(job: &Job) -> Option<(&str, Timestamp)> {
    let status = job.status.as_ref()?;
    let end = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.status == "True" && is_terminal(&condition.type_))?;
    let timestamp = status.completion_time.as_ref().or(end.last_transition_time.as_ref())?;
    Some((&end.type_, timestamp.0))
}

fn is_terminal(condition: &str) -> bool {
    matches!(condition, "Complete" | "Failed")
}

pub fn plan(input: &Input<'_>) -> Plan {
    let Input { cron, jobs, since, now } = *input;
    if object::is_deleting(cron) {
        return Plan::nothing();
    }
    let old = cron.status.clone().unwrap_or_default();
    let mut status = old.clone();
    let (active, unexpected): (Vec<_>, Vec<_>) =
        jobs.iter().filter(|job| finished(job).is_none()).partition(|job| is_scheduled(job));
    let plan = unexpected.into_iter().fold(record_finished_jobs(Plan::nothing(), cron, jobs), |plan, job| {
        let message = format!("Saw a job that the controller did not create or forgot: {}", object::name(&**job));
        plan.with_event(reference(cron), EventNote::warning("UnexpectedJob", message))
    });
    let succeeded = jobs
        .iter()
        .filter_map(|job| finished(job))
        .filter(|(condition_type, _)| *condition_type == "Complete")
        .map(|(_, timestamp)| timestamp);
    status.last_successful_time = succeeded.map(Time).chain(status.last_successful_time.take()).max();
    let plan = plan.then(prune_history(cron, jobs));
    let due = if cron.spec.suspend == Some(true) { Due::default() } else { Due::evaluate(cron, since, now) };
    let plan = due.warning.into_iter().fold(plan, |plan, note| plan.with_event(reference(cron), note));
    let (plan, outcome) = start_job(plan.requeue_after(due.next), input, &active, due.missed);
    if let Some(time) = due.missed.filter(|_| outcome != StartOutcome::Blocked) {
        status.last_schedule_time = Some(Time(time));
    }
    let recorded = |job: &Job| old.active.iter().flatten().find(|recorded| recorded.uid == job.metadata.uid).cloned();
    let still_active = active.iter().filter(|_| outcome != StartOutcome::Replaced);
    // Keep the first recorded reference, so that the status does not change with every Job update.
    let still_active = still_active.map(|job| recorded(job).unwrap_or_else(|| reference(&***job)));
    status.active = Some(still_active.collect::<Vec<_>>()).filter(|active| !active.is_empty());
    let write = Write::status(cron, &value(&old), &value(&status));
    plan.then(Step::parallel(write.into_iter().collect()))
}

/// Returns whether the controller scheduled the Job, as opposed to `kubectl create job --from`.
fn is_scheduled(job: &Job) -> bool {
    job.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(SCHEDULED_AT))
}

/// Records events for active Jobs that have finished or been deleted since the last status write.
fn record_finished_jobs(plan: Plan, cron: &CronJob, jobs: &[Arc<Job>]) -> Plan {
    let previously_active = cron.status.iter().flat_map(|status| status.active.iter().flatten());
    previously_active.fold(plan, |plan, recorded| {
        let name = recorded.name.as_deref().unwrap_or_default();
        let Some(job) = jobs.iter().find(|job| job.metadata.uid == recorded.uid) else {
            let message = format!("Active job went missing: {name}");
            return plan.with_event(reference(cron), EventNote::normal("MissingJob", message));
        };
        let Some((condition_type, _)) = finished(job) else { return plan };
        let message = format!("Saw completed job: {name}, condition: {condition_type}");
        plan.with_event(reference(cron), EventNote::normal("SawCompletedJob", message))
    })
}

/// Deletes finished Jobs beyond the history limits. Keeps those that started last.
fn prune_history(cron: &CronJob, jobs: &[Arc<Job>]) -> Step {
    let deletes_over_limit = |terminal_condition: &'static str, limit: Option<i32>, default_limit: usize| {
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(default_limit);
        let mut finished_jobs: Vec<&Arc<Job>> = jobs
            .iter()
            .filter(|job| finished(job).is_some_and(|(condition_type, _)| condition_type == terminal_condition))
            .collect();
        finished_jobs.sort_by_cached_key(|job| {
            let start = job.status.as_ref().and_then(|status| status.start_time.as_ref());
            Reverse((start.map_or(Timestamp::MAX, |time| time.0), job.metadata.name.clone()))
        });
        finished_jobs.into_iter().skip(limit).map(|job| delete(cron, job)).collect::<Vec<Write>>()
    };
    let mut deletes = deletes_over_limit("Complete", cron.spec.successful_jobs_history_limit, 3);
    deletes.extend(deletes_over_limit("Failed", cron.spec.failed_jobs_history_limit, 1));
    Step::parallel(deletes)
}

fn delete(cron: &CronJob, job: &Job) -> Write {
    let options =
        DeleteOptions { propagation_policy: Some(Propagation::Background), ..DeleteOptions::uid(object::uid(job)) };
    Write::delete(ObjectRef::of(job), options).with_events(
        reference(cron),
        Some(EventNote::normal("SuccessfulDelete", format!("Deleted job {}", object::name(job)))),
        Some(EventNote::warning("FailedDelete", "Deleted job: {}")),
    )
}

/// The schedule evaluated at the current time.
#[derive(Default)]
struct Due {
    /// The most recent scheduled time that the status does not record yet, unless it is past the starting deadline.
    missed: Option<Timestamp>,
    /// The delay until the next scheduled time.
    next: Option<Duration>,
    /// A warning about the schedule.
    warning: Option<EventNote>,
}

impl Due {
    fn evaluate(cron: &CronJob, since: Option<Timestamp>, now: Timestamp) -> Due {
        let Ok(schedule) = Schedule::parse(&cron.spec.schedule) else { return Due::default() };
        let zone = zone(cron);
        let last = cron.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
        let begin = last.or(cron.metadata.creation_timestamp.as_ref()).map_or(now, |time| time.0);
        let begin = since.map_or(begin, |since| since.max(begin)).as_second();
        let end = now.as_second();
        let latest = latest(&schedule, &zone, begin, end);
        // A time past the starting deadline is skipped, but the next one is still computed from it.
        let deadline = cron.spec.starting_deadline_seconds.unwrap_or(i64::MAX);
        let missed = latest
            .filter(|timestamp| end - timestamp < deadline)
            .and_then(|timestamp| Timestamp::from_second(timestamp).ok());
        let next =
            schedule.next(latest.unwrap_or(begin), &zone).and_then(|timestamp| Timestamp::from_second(timestamp).ok());
        // Requeue exactly at the next scheduled time.
        let delay = next.and_then(|next| Duration::try_from(next.duration_since(now)).ok());
        let warning = if next.is_none() {
            let message = format!("invalid schedule: {}: it never matches a date", cron.spec.schedule);
            Some(EventNote::warning("InvalidSchedule", message))
        } else {
            let message =
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            let missed_times = std::iter::successors(Some(begin.max(end.saturating_sub(deadline))), |timestamp| {
                schedule.next(*timestamp, &zone).filter(|timestamp| *timestamp <= end)
            });
            missed_times.skip(1).nth(MAX_MISSED_TIMES).map(|_| EventNote::warning("TooManyMissedTimes", message))
        };
        Due { missed, next: delay.map(|delay| delay.max(Duration::from_millis(1))), warning }
    }
}

/// Returns the last scheduled time in `(begin, end]`.
fn latest(schedule: &Schedule, zone: &TimeZone, begin: i64, end: i64) -> Option<i64> {
    if let Schedule::Every(_) = schedule {
        // The interval is fixed, whether or not each time got a Job.
        let step = schedule.next(begin, zone)? - begin;
        let count = (end - begin) / step;
        return (count > 0).then(|| begin + count * step);
    }
    let latest_within = |window: i64| {
        let begin = begin.max(end.saturating_sub(window));
        let mut times = std::iter::successors(schedule.next(begin, zone), |timestamp| schedule.next(*timestamp, zone));
        let mut latest = None;
        while let Some(timestamp) = times.next().filter(|timestamp| *timestamp <= end) {
            latest = Some(timestamp);
        }
        latest
    };
    SEARCH_WINDOW_SECONDS.into_iter().find_map(latest_within)
}

fn zone(cron: &CronJob) -> TimeZone {
    // Servers must agree on a schedule, whatever rules their hosts have.
    let zones = TimeZoneDatabase::bundled();
    cron.spec.time_zone.as_deref().and_then(|name| zones.get(name).ok()).unwrap_or(TimeZone::UTC)
}

/// The outcome for a due time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartOutcome {
    /// A Job exists or is being created, or none is due.
    Started,
    /// A new Job replaces the active ones.
    Replaced,
    /// Blocked while another Job is active.
    Blocked,
}

fn start_job(plan: Plan, input: &Input<'_>, active: &[&Arc<Job>], due: Option<Timestamp>) -> (Plan, StartOutcome) {
    let Input { cron, jobs, .. } = *input;
    let Some(due) = due else { return (plan, StartOutcome::Started) };
    let unit_seconds = if is_sub_minute(cron) { 1 } else { 60 };
    let name = format!("{}-{}", object::name(cron), due.as_second().div_euclid(unit_seconds));
    // The Job for this time already exists: an earlier reconcile created it but failed to write the status.
    if jobs.iter().any(|job| object::name(&**job) == name) {
        return (plan, StartOutcome::Started);
    }
    let (plan, outcome) = match cron.spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            return (
                plan.with_event(reference(cron), EventNote::normal("JobAlreadyActive", message)),
                StartOutcome::Blocked,
            );
        }
        Some("Replace") if !active.is_empty() => {
            let deletes = active.iter().map(|job| delete(cron, job)).collect();
            (plan.then(Step::parallel(deletes)), StartOutcome::Replaced)
        }
        _ => (plan, StartOutcome::Started),
    };
    let create = Write::create(&new_job(cron, name, due)).with_events(
        reference(cron),
        Some(EventNote::normal("SuccessfulCreate", "Created job {}")),
        Some(EventNote::warning("FailedCreate", "Error creating job: {}")),
    );
    (plan.then(Step::parallel(vec![create])), outcome)
}

/// Returns whether two Jobs can be due in one minute, so that names need second resolution.
fn is_sub_minute(cron: &CronJob) -> bool {
    const MINUTE_NANOS: i64 = 60_000_000_000;
    matches!(Schedule::parse(&cron.spec.schedule), Ok(Schedule::Every(nanos)) if nanos < MINUTE_NANOS)
}

fn new_job(cron: &CronJob, name: String, due: Timestamp) -> Job {
    let template = cron.spec.job_template.clone();
    let template_meta = template.metadata.unwrap_or_default();
    let mut annotations = template_meta.annotations.unwrap_or_default();
    // In the CronJob's time zone.
    let timestamp = due.to_zoned(zone(cron)).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
    annotations.insert(SCHEDULED_AT.to_owned(), timestamp.replace("+00:00", "Z"));
    let metadata = ObjectMeta {
        name: Some(name),
        namespace: cron.metadata.namespace.clone(),
        labels: template_meta.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![object::controller_reference(cron)]),
        ..ObjectMeta::default()
    };
    Job { metadata, spec: template.spec, status: None }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::batch::v1::{CronJobSpec, CronJobStatus, JobCondition, JobStatus};
    use serde_json::json;

    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{at, meta, owned, time},
    };

    /// Created at time 0, runs every minute.
    fn cron(policy: &str) -> CronJob {
        let spec = CronJobSpec {
            schedule: "* * * * *".into(),
            concurrency_policy: Some(policy.into()),
            successful_jobs_history_limit: Some(1),
            ..CronJobSpec::default()
        };
        CronJob { metadata: meta("c"), spec, status: None }
    }

    /// The Job scheduled for `minute`. `end` is its terminal condition and the second at which it finished.
    fn job(cron: &CronJob, minute: i64, end: Option<(&str, i64)>) -> Arc<Job> {
        let mut job = new_job(cron, format!("c-{minute}"), at(minute * 60));
        job.metadata.uid = Some(format!("uid-{minute}"));
        let condition = |(kind, timestamp): (&str, i64)| JobCondition {
            type_: kind.into(),
            status: "True".into(),
            last_transition_time: Some(time(timestamp)),
            ..JobCondition::default()
        };
        job.status = Some(JobStatus { conditions: end.map(|end| vec![condition(end)]), ..JobStatus::default() });
        Arc::new(owned(job, object::controller_reference(cron)))
    }

    /// Lists created (`+`) and deleted (`-`) names.
    fn actions(plan: &Plan) -> Vec<String> {
        let names = plan.writes().filter_map(|write| match &write.action {
            Action::Create { object, .. } => {
                Some(format!("+{}", object["metadata"]["name"].as_str().unwrap_or_default()))
            }
            Action::Delete { target, .. } => Some(format!("-{}", target.name)),
            _ => None,
        });
        names.collect()
    }

    #[test]
    fn creates_job_for_each_scheduled_time() {
        let reconcile = |cron: &CronJob, jobs: &[Arc<Job>], now| plan(&Input { cron, jobs, since: None, now: at(now) });
        let allow = cron("Allow");
        let early = reconcile(&allow, &[], 30);
        assert_eq!((actions(&early), early.after), (vec![], Some(Duration::from_secs(30))));
        let due = reconcile(&allow, &[], 61);
        assert_eq!((actions(&due), due.after), (vec!["+c-1".to_owned()], Some(Duration::from_secs(59))));
        // After a long outage only the most recent missed time runs.
        assert_eq!(actions(&reconcile(&allow, &[], 400 * 24 * 3600 + 5)), ["+c-576000"]);
        for (policy, expected) in [("Allow", &["+c-2"][..]), ("Forbid", &[]), ("Replace", &["-c-1", "+c-2"])] {
            let cron = cron(policy);
            assert_eq!(actions(&reconcile(&cron, &[job(&cron, 1, None)], 121)), expected, "{policy}");
        }
        // A manually created Job does not block the schedule.
        let forbid = cron("Forbid");
        let mut manual = job(&forbid, 1, None);
        Arc::make_mut(&mut manual).metadata.annotations = None;
        let plan = reconcile(&forbid, &[manual], 121);
        assert_eq!((actions(&plan), plan.events.len()), (vec!["+c-2".to_owned()], 1));
        // The Job was created but the status write failed.
        assert!(actions(&reconcile(&allow, &[job(&allow, 1, None)], 61)).is_empty());
        let mut suspended = cron("Allow");
        suspended.spec.suspend = Some(true);
        assert_eq!(reconcile(&suspended, &[], 61), Plan::nothing());
        let mut strict = cron("Allow");
        strict.spec.starting_deadline_seconds = Some(10);
        assert!(actions(&reconcile(&strict, &[], 75)).is_empty(), "the starting deadline has passed");
    }

    #[test]
    fn every_schedule_keeps_fixed_interval() {
        let mut cron = cron("Allow");
        cron.spec.schedule = "@every 45m".into();
        cron.spec.starting_deadline_seconds = Some(60);
        let reconcile = |minutes: i64| {
            let plan = plan(&Input { cron: &cron, jobs: &[], since: None, now: at(minutes * 60) });
            (actions(&plan).join(" "), plan.after.map(|after| after.as_secs() / 60))
        };
        for (minutes, expected_job, delay) in [(44, "", 1), (45, "+c-45", 45), (50, "", 40), (900, "+c-900", 45)] {
            assert_eq!(reconcile(minutes), (expected_job.to_owned(), Some(delay)), "after {minutes} minutes");
        }
        // Two runs within one minute get distinct names.
        cron.spec.schedule = "@every 10s".into();
        for (now, expected_job) in [(15, "+c-10"), (25, "+c-20")] {
            assert_eq!(actions(&plan(&Input { cron: &cron, jobs: &[], since: None, now: at(now) })), [expected_job]);
        }
    }

    #[test]
    fn records_events_for_finished_and_missing_jobs() {
        let mut cron = cron("Allow");
        let [done, missing_job] = [job(&cron, 1, Some(("Complete", 65))), job(&cron, 2, None)];
        let active = Some([&done, &missing_job].map(|job| reference(&**job)).to_vec());
        let last_schedule_time = Some(time(120));
        cron.status = Some(CronJobStatus { active, last_schedule_time, ..CronJobStatus::default() });
        let plan = plan(&Input { cron: &cron, jobs: &[done], since: None, now: at(130) });
        let reasons: Vec<_> = plan.events.iter().filter_map(|event| Some(event.on_success.as_ref()?.reason)).collect();
        assert_eq!(reasons, ["SawCompletedJob", "MissingJob"]);
    }

    #[test]
    fn active_references_stay_stable() {
        let mut cron = cron("Allow");
        let mut job = job(&cron, 1, None);
        Arc::make_mut(&mut job).metadata.resource_version = Some("5".into());
        let reconcile =
            |cron: &CronJob, job: &Arc<Job>| plan(&Input { cron, jobs: &[Arc::clone(job)], since: None, now: at(61) });
        let first = reconcile(&cron, &job);
        let Some(Action::Merge { patch, .. }) = first.writes().next().map(|write| &write.action) else {
            panic!("expected a status patch: {first:?}")
        };
        let job_ref = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": "default", "name": "c-1", "uid": "uid-1",
            "resourceVersion": "5"});
        assert_eq!(patch["status"]["active"], json!([job_ref]));
        cron.status = serde_json::from_value(patch["status"].clone()).expect("a status");
        Arc::make_mut(&mut job).metadata.resource_version = Some("6".into());
        assert_eq!(reconcile(&cron, &job).steps, []);
    }

    #[test]
    fn warns_about_invalid_or_missed_schedules() {
        for (schedule, deadline, minute, expected) in [
            ("0 0 31 2 *", None, 1, Some("InvalidSchedule")),
            ("* * * * *", None, 100, None),
            ("* * * * *", None, 101, Some("TooManyMissedTimes")),
            ("* * * * *", Some(600), 101, None),
        ] {
            let mut cron = cron("Allow");
            (cron.spec.schedule, cron.spec.starting_deadline_seconds) = (schedule.into(), deadline);
            let plan = plan(&Input { cron: &cron, jobs: &[], since: None, now: at(minute * 60) });
            let reason = plan.events.first().and_then(|event| Some(event.on_success.as_ref()?.reason));
            assert_eq!(reason, expected, "{schedule} {deadline:?} {minute}");
        }
    }

    #[test]
    fn changed_schedule_does_not_backfill() {
        let mut daily = cron("Allow");
        daily.spec.schedule = "0 9 * * *".into();
        let reconcile = |since: Option<i64>, hour: i64| {
            plan(&Input { cron: &daily, jobs: &[], since: since.map(at), now: at(hour * 3600) })
        };
        let changed = reconcile(Some(10 * 3600), 10);
        assert_eq!((actions(&changed), changed.after), (vec![], Some(Duration::from_secs(23 * 3600))));
        assert_eq!(actions(&reconcile(Some(10 * 3600), 33)), ["+c-1980"]);
        assert_eq!(actions(&reconcile(None, 10)), ["+c-540"], "the 9:00 run was missed");
    }

    #[test]
    fn job_has_scheduled_timestamp() {
        for (zone, expected) in [(None, "1970-01-01T00:01:00Z"), (Some("Asia/Kolkata"), "1970-01-01T05:31:00+05:30")] {
            let mut cron = cron("Allow");
            cron.spec.time_zone = zone.map(str::to_owned);
            let annotations = new_job(&cron, "c-1".into(), at(60)).metadata.annotations.expect("annotations");
            assert_eq!(annotations[SCHEDULED_AT], expected);
        }
    }

    #[test]
    fn prunes_jobs_beyond_history_limits() {
        let cron = cron("Allow");
        let done = |minute| job(&cron, minute, Some(("Complete", minute * 60 + 5)));
        let failed = |minute| job(&cron, minute, Some(("Failed", minute * 60 + 5)));
        let jobs = [done(1), done(2), failed(3), done(4), failed(5)];
        let plan = plan(&Input { cron: &cron, jobs: &jobs, since: None, now: at(330) });
        assert_eq!(actions(&plan), ["-c-2", "-c-1", "-c-3"]);
    }

    #[test]
    fn history_keeps_the_job_that_started_last() {
        let cron = cron("Allow");
        let jobs = [(1, 130, 140), (2, 120, 150)].map(|(minute, start, end)| {
            let mut job = job(&cron, minute, Some(("Complete", end)));
            Arc::make_mut(&mut job).status.as_mut().expect("a status").start_time = Some(time(start));
            job
        });
        assert_eq!(actions(&plan(&Input { cron: &cron, jobs: &jobs, since: None, now: at(160) })), ["-c-2"]);
    }

    #[test]
    fn search_for_missed_times_is_bounded() {
        // Every minute of January, seen in April 2026, and last run in the year 1.
        let mut cron = cron("Allow");
        cron.spec.schedule = "* * * 1 *".into();
        cron.status =
            Some(CronJobStatus { last_schedule_time: Some(time(-62_135_596_800)), ..CronJobStatus::default() });
        let reconcile = move || actions(&plan(&Input { cron: &cron, jobs: &[], since: None, now: at(1_775_001_600) }));
        // 1_769_904_000 is 2026-02-01T00:00:00Z, so this is the Job for the last minute of January.
        assert_eq!(crate::testing::within_deadline(reconcile), [format!("+c-{}", 1_769_904_000 / 60 - 1)]);
    }
}
