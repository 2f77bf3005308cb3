//! Job planning: runs pods until enough have succeeded. Pure, except for `controller`.
//!
//! Each terminated pod is counted exactly once, despite failures. The status first lists it in
//! `uncountedTerminatedPods`, then its tracking finalizer is removed, then the counter is incremented. Succeeded pods
//! of an Indexed Job are recorded by index and need no such steps.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api::{
    conditions,
    meta::selector::Selector,
    util::job_indexes::Indexes,
    well_known::{JOB_NAME_LABEL, JOB_TRACKING_FINALIZER},
};
use client::{DeleteOptions, Propagation, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{Job, JobCondition, JobSpec, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::json;

use crate::framework::{
    controller_ref,
    plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, batch_size, earliest, reference, value},
    pod_util,
};
pub use pods::PodBackoff;
use pods::completion_index;
use policy::FailureAction;
use shared::views::pod::Pod;

pub(crate) mod controller;
mod pods;
mod policy;

const CONTROLLER_NAME: &str = "kubernetes.io/job-controller";

/// The maximum number of pods that one plan creates.
const MAX_CREATES_PER_SYNC: usize = 500;

/// The observed state of one Job.
pub struct Input<'a> {
    pub job: &'a Job,
    /// Pods owned or selected by the Job. Unrelated pods are ignored.
    pub pods: &'a [Arc<Pod>],
    pub backoff: &'a PodBackoff,
    /// The error of the last attempt, if it failed.
    pub failure: Option<&'a str>,
    pub now: Timestamp,
}

/// Returns the name of the Job that controls a pod. For an orphan that still has the tracking finalizer, returns its
/// job name label, or an empty name if it has none.
pub fn name_of(pod: &Pod) -> Option<&str> {
    match object::controller(pod) {
        Some(owner) => (owner.kind == "Job" && owner.api_version.starts_with("batch/")).then_some(&*owner.name),
        None => is_tracked(pod).then(|| object::label(pod, JOB_NAME_LABEL).unwrap_or_default()),
    }
}

fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == JOB_TRACKING_FINALIZER)
}

/// Selects pods by the job name label.
pub fn name_selector(name: &str) -> Selector {
    Selector::from_map(&BTreeMap::from([(JOB_NAME_LABEL.to_owned(), name.to_owned())]))
}

/// Removes the tracking finalizer from pods.
pub fn remove_finalizers<'p>(pods: impl IntoIterator<Item = &'p Arc<Pod>>) -> Step {
    let tracked = pods.into_iter().filter(|pod| is_tracked(pod));
    Step::parallel(tracked.map(|pod| set_finalizer(pod, false)).collect())
}

/// Adds or removes the tracking finalizer.
fn set_finalizer(pod: &Pod, is_present: bool) -> Write {
    let others = pod.metadata.finalizers.iter().flatten().filter(|finalizer| *finalizer != JOB_TRACKING_FINALIZER);
    let tracking = is_present.then(|| JOB_TRACKING_FINALIZER.to_owned());
    let finalizers: Vec<String> = others.cloned().chain(tracking).collect();
    let meta = &pod.metadata;
    let patch =
        json!({"metadata": {"uid": meta.uid, "resourceVersion": meta.resource_version, "finalizers": finalizers}});
    Write::merge(ObjectRef::of(pod), Subresource::Main, patch)
}

/// Appends the Job's writes to a plan.
pub fn plan(base: Plan, input: &Input<'_>) -> Plan {
    let job = input.job;
    let Some(spec) = &job.spec else { return base };
    if spec.managed_by.as_deref().is_some_and(|other| other != CONTROLLER_NAME) {
        return base;
    }
    let selector = spec.selector.as_ref().map_or(Selector::nothing(), Selector::from_typed);
    let (owned, claims) = controller_ref::claim_all(job, &selector, input.pods, pod_util::is_active);
    let plan = base.then(Step::parallel(claims));
    if object::is_deleting(job) {
        return plan.then(remove_finalizers(owned.iter().filter(|pod| !pod_util::is_active(pod))));
    }
    if let Some(outcome) = true_condition(&job.status, &["Complete", "Failed"]) {
        let since = outcome.last_transition_time.as_ref().map_or(input.now, |time| time.0);
        return expire(plan.then(remove_finalizers(&owned)), job, spec, since, input.now);
    }
    let mut sync = JobSync::new(input, spec, owned);
    sync.count_terminated_pods();
    sync.advance();
    let JobSync { status, owned, steps, note, after, .. } = sync;
    let write = Write::status(job, &value(&job.status), &value(&status));
    let write = write.map(|write| if note.is_some() { write.with_events(reference(job), note, None) } else { write });
    let status = Step::parallel(write.into_iter().collect());
    // A terminated pod's finalizer can be removed once the status lists it.
    let terminated = remove_finalizers(owned.iter().filter(|pod| pods::has_ended(spec, pod)));
    let counting_steps = vec![status, terminated];
    // After a failure, write the status and remove finalizers first, so that creates that keep being rejected cannot
    // block them.
    let (first, last) = if input.failure.is_some() { (counting_steps, steps) } else { (steps, counting_steps) };
    first.into_iter().chain(last).fold(plan.requeue_after(after), Plan::then)
}

/// Returns the first true condition of one of these types.
fn true_condition<'s>(status: &'s Option<JobStatus>, kinds: &[&str]) -> Option<&'s JobCondition> {
    let listed = status.as_ref()?.conditions.as_ref()?.iter();
    listed.filter(|condition| condition.status == "True").find(|condition| kinds.contains(&&*condition.type_))
}

/// Deletes a finished Job after `ttlSecondsAfterFinished`.
fn expire(plan: Plan, job: &Job, spec: &JobSpec, since: Timestamp, now: Timestamp) -> Plan {
    let Some(ttl) = spec.ttl_seconds_after_finished else { return plan };
    match pod_util::remaining(since, Duration::from_secs(ttl.unsigned_abs().into()), now) {
        Some(remaining) => plan.requeue_after(Some(remaining)),
        None => {
            let options = DeleteOptions {
                propagation_policy: Some(Propagation::Foreground),
                ..DeleteOptions::uid(object::uid(job))
            };
            plan.then(Step::parallel(vec![Write::delete(ObjectRef::of(job), options)]))
        }
    }
}

/// Why a Job finished.
struct JobOutcome {
    succeeded: bool,
    reason: String,
    message: String,
}

impl JobOutcome {
    fn success(reason: &str, message: &str) -> Option<JobOutcome> {
        Some(JobOutcome { succeeded: true, reason: reason.to_owned(), message: message.to_owned() })
    }

    fn failure(reason: &str, message: &str) -> Option<JobOutcome> {
        Some(JobOutcome { succeeded: false, reason: reason.to_owned(), message: message.to_owned() })
    }
}

/// The state of one Job reconcile.
struct JobSync<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    now: Timestamp,
    backoff: &'a PodBackoff,
    owned: Vec<Arc<Pod>>,
    status: JobStatus,
    /// The indexes that succeeded.
    completed_indexes: Indexes,
    failed_indexes: Indexes,
    /// A Job failure caused by the pod failure policy.
    policy_failure: Option<JobOutcome>,
    steps: Vec<Step>,
    /// The event to record with the status write.
    note: Option<EventNote>,
    /// The earliest requeue delay: for the active deadline or a pod backoff.
    after: Option<Duration>,
}

impl<'a> JobSync<'a> {
    fn new(input: &Input<'a>, spec: &'a JobSpec, owned: Vec<Arc<Pod>>) -> JobSync<'a> {
        let status = input.job.status.clone().unwrap_or_default();
        let parse_indexes = |text: &Option<String>| {
            let mut indexes = Indexes::parse(text.as_deref().unwrap_or_default(), i64::MAX).unwrap_or_default();
            // An elastic Job forgets the indexes that it was scaled down from.
            indexes.truncate(spec.completions.map_or(i64::MAX, i64::from));
            indexes
        };
        let (completed, failed) = (parse_indexes(&status.completed_indexes), parse_indexes(&status.failed_indexes));
        let Input { job, now, backoff: pod_backoff, .. } = *input;
        JobSync {
            job,
            spec,
            now,
            backoff: pod_backoff,
            owned,
            status,
            completed_indexes: completed,
            failed_indexes: failed,
            policy_failure: None,
            steps: Vec::new(),
            note: None,
            after: None,
        }
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn completions(&self) -> Option<i64> {
        self.spec.completions.map(i64::from)
    }

    /// Counts the pods that terminated since the last reconcile.
    fn count_terminated_pods(&mut self) {
        let tracked: HashSet<&str> = self.owned.iter().filter(|p| is_tracked(p)).map(|p| object::uid(&**p)).collect();
        let mut uncounted = self.status.uncounted_terminated_pods.take().unwrap_or_default();
        // Counts the listed pods whose finalizer is gone, and returns the UIDs of the rest.
        let move_to_counter = |pods: &mut Option<Vec<String>>, total: &mut Option<i32>| {
            let mut uids = pods.take().unwrap_or_default();
            let before = uids.len();
            uids.retain(|uid| tracked.contains(uid.as_str()));
            *total = non_zero(total.unwrap_or(0).saturating_add(saturating_i32(before - uids.len())));
            uids
        };
        let mut succeeded = move_to_counter(&mut uncounted.succeeded, &mut self.status.succeeded);
        let mut failed = move_to_counter(&mut uncounted.failed, &mut self.status.failed);
        let (spec, is_indexed) = (self.spec, self.is_indexed());
        // Pods deleted because the Job is finishing do not fail their index.
        let is_finishing = self.recorded_outcome().is_some();
        let terminated = self.owned.iter().filter(|pod| is_tracked(pod) && pods::has_ended(spec, pod));
        for pod in terminated {
            let uid = object::uid(&**pod).to_owned();
            if succeeded.contains(&uid) || failed.contains(&uid) {
                continue;
            }
            let index = completion_index(pod)
                .filter(|index| self.completions().is_none_or(|completion_count| *index < completion_count));
            if is_indexed && index.is_none() {
                continue;
            }
            if pod_util::phase(pod) == "Succeeded" {
                match index.filter(|_| is_indexed) {
                    Some(index) => self.completed_indexes.insert(index),
                    None => succeeded.push(uid),
                }
                continue;
            }
            match policy::failure_action(spec, pod) {
                FailureAction::Ignore => continue,
                FailureAction::Count => {
                    if let (Some(index), Some(limit)) = (index, spec.backoff_limit_per_index)
                        && pods::index_failure_count(pod) >= limit
                        && !is_finishing
                    {
                        self.failed_indexes.insert(index);
                    }
                }
                FailureAction::FailIndex => index.into_iter().for_each(|index| self.failed_indexes.insert(index)),
                FailureAction::FailJob(message) => {
                    self.policy_failure =
                        self.policy_failure.take().or(JobOutcome::failure("PodFailurePolicy", &message))
                }
            }
            failed.push(uid);
        }
        if is_indexed {
            let succeeded = self.completed_indexes.count();
            self.status.succeeded = non_zero(i32::try_from(succeeded).unwrap_or(i32::MAX));
            self.status.completed_indexes = Some(self.completed_indexes.to_string()).filter(|text| !text.is_empty());
        }
        if spec.backoff_limit_per_index.is_some() {
            self.status.failed_indexes = Some(self.failed_indexes.to_string());
        }
        let list = |pods: Vec<String>| Some(pods).filter(|pods| !pods.is_empty());
        (uncounted.succeeded, uncounted.failed) = (list(succeeded), list(failed));
        self.status.uncounted_terminated_pods = Some(uncounted);
    }

    /// Returns the succeeded and failed totals, including uncounted pods.
    fn totals(&self) -> [i32; 2] {
        let uncounted = self.status.uncounted_terminated_pods.as_ref();
        let total = |count: Option<i32>, waiting: Option<&Vec<String>>| {
            count.unwrap_or(0).saturating_add(saturating_i32(waiting.map_or(0, Vec::len)))
        };
        let succeeded = total(self.status.succeeded, uncounted.and_then(|u| u.succeeded.as_ref()));
        [succeeded, total(self.status.failed, uncounted.and_then(|u| u.failed.as_ref()))]
    }

    fn active(&self) -> Vec<Arc<Pod>> {
        self.owned.iter().filter(|pod| pod_util::is_active(pod)).map(Arc::clone).collect()
    }

    fn terminating(&self) -> usize {
        self.owned.iter().filter(|pod| !pod_util::is_finished(pod) && object::is_deleting(&***pod)).count()
    }

    /// Creates or deletes pods and updates the status.
    fn advance(&mut self) {
        let (active, terminating) = (self.active(), self.terminating());
        let outcome = self.recorded_outcome().or_else(|| self.evaluate(&active));
        let is_suspended = self.spec.suspend == Some(true);
        let running = match &outcome {
            Some(outcome) => {
                self.finish(outcome, &active, terminating);
                0
            }
            None if is_suspended => {
                self.status.start_time = None;
                self.delete_pods(&active, true);
                self.set_suspended_condition("True", "JobSuspended", EventNote::normal("Suspended", "Job suspended"));
                0
            }
            None => {
                if true_condition(&self.job.status, &["Suspended"]).is_some() {
                    self.set_suspended_condition("False", "JobResumed", EventNote::normal("Resumed", "Job resumed"));
                    self.status.start_time = None;
                }
                self.status.start_time.get_or_insert(Time(self.now));
                self.after = earliest(self.after, self.time_until_deadline());
                self.manage_pods(&active, terminating)
            }
        };
        let ready = active.iter().filter(|pod| pod_util::is_ready(pod)).count().min(running);
        self.status.active = non_zero(saturating_i32(running));
        self.status.ready = Some(saturating_i32(ready));
        self.status.terminating = Some(saturating_i32(terminating));
    }

    /// Returns the outcome already recorded in the status, which is final.
    fn recorded_outcome(&self) -> Option<JobOutcome> {
        let condition = true_condition(&self.job.status, &["SuccessCriteriaMet", "FailureTarget"])?;
        let (reason, message) =
            (condition.reason.clone().unwrap_or_default(), condition.message.clone().unwrap_or_default());
        Some(JobOutcome { succeeded: condition.type_ == "SuccessCriteriaMet", reason, message })
    }

    /// Evaluates the Job's failure and success criteria.
    fn evaluate(&mut self, active: &[Arc<Pod>]) -> Option<JobOutcome> {
        let spec = self.spec;
        if self.policy_failure.is_some() {
            return self.policy_failure.take();
        }
        let [succeeded, failed] = self.totals();
        let limit = spec.backoff_limit.unwrap_or(6);
        let restarts = active.iter().flat_map(|pod| pod_util::container_statuses(pod)).map(|item| item.restart_count);
        let restarts = restarts.fold(0, i32::saturating_add);
        let counts_restarts =
            spec.template.spec.as_ref().and_then(|s| s.restart_policy.as_deref()) == Some("OnFailure");
        if failed > limit || counts_restarts && restarts > 0 && restarts >= limit {
            return JobOutcome::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit");
        }
        let is_past_deadline = spec.suspend != Some(true)
            && spec.active_deadline_seconds.is_some()
            && self.time_until_deadline().is_none();
        if is_past_deadline && self.status.start_time.is_some() {
            return JobOutcome::failure("DeadlineExceeded", "Job was active longer than specified deadline");
        }
        let failed_count = self.failed_indexes.count();
        if spec.max_failed_indexes.is_some_and(|max| failed_count > i64::from(max)) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return JobOutcome::failure("MaxFailedIndexesExceeded", message);
        }
        if failed_count > 0
            && self
                .completions()
                .is_some_and(|completion_count| i64::from(succeeded) + failed_count >= completion_count)
        {
            return JobOutcome::failure("FailedIndexes", "Job has failed indexes");
        }
        // Failure criteria take precedence over success criteria.
        if let Some(rule) =
            self.is_indexed().then(|| policy::matching_success_rule(spec, &self.completed_indexes)).flatten()
        {
            return JobOutcome::success("SuccessPolicy", &format!("Matched rules at index {rule}"));
        }
        let reached = || JobOutcome::success("CompletionsReached", "Reached expected number of succeeded pods");
        match self.completions() {
            Some(completion_count) if i64::from(succeeded) >= completion_count => reached(),
            None if succeeded > 0 && active.is_empty() => reached(),
            _ => None,
        }
    }

    /// Returns the time left until `activeDeadlineSeconds`, or `None` if it is unset or exceeded.
    fn time_until_deadline(&self) -> Option<Duration> {
        let span = Duration::from_secs(self.spec.active_deadline_seconds?.unsigned_abs());
        pod_util::remaining(self.status.start_time.as_ref()?.0, span, self.now)
    }

    /// Sets the interim condition, and the terminal one once all pods have terminated.
    fn finish(&mut self, outcome: &JobOutcome, active: &[Arc<Pod>], terminating: usize) {
        self.status.start_time.get_or_insert(Time(self.now));
        let [interim_type, terminal_type] =
            if outcome.succeeded { ["SuccessCriteriaMet", "Complete"] } else { ["FailureTarget", "Failed"] };
        self.set_condition(interim_type, "True", &outcome.reason, &outcome.message);
        // If the Job succeeded, the deleted pods are not counted. If it failed, they stay tracked and count as
        // failures.
        self.delete_pods(active, outcome.succeeded);
        let uncounted = self.status.uncounted_terminated_pods.as_ref();
        let has_uncounted = uncounted.is_some_and(|pods| pods.succeeded.is_some() || pods.failed.is_some());
        if has_uncounted || terminating > 0 || !active.is_empty() {
            return;
        }
        self.set_condition(terminal_type, "True", &outcome.reason, &outcome.message);
        if outcome.succeeded {
            self.status.completion_time = Some(Time(self.now));
            self.note = Some(EventNote::normal("Completed", "Job completed"));
        } else {
            self.note = Some(EventNote::warning(policy::event_reason(&outcome.reason), outcome.message.clone()));
        }
    }

    fn set_suspended_condition(&mut self, status: &str, reason: &str, note: EventNote) {
        if self.set_condition("Suspended", status, reason, &note.message) {
            self.note = Some(note);
        }
    }

    /// Sets a condition unless it already has this status. Returns whether it changed.
    fn set_condition(&mut self, kind: &str, status: &str, reason: &str, message: &str) -> bool {
        let conditions = self.status.conditions.get_or_insert_default();
        if conditions.iter().any(|item| item.type_ == kind && item.status == status) {
            return false;
        }
        let condition = JobCondition {
            last_probe_time: Some(Time(self.now)),
            last_transition_time: Some(Time(self.now)),
            message: Some(message.to_owned()),
            reason: Some(reason.to_owned()),
            status: status.to_owned(),
            type_: kind.to_owned(),
        };
        conditions::set_last(conditions, condition);
        true
    }

    /// Deletes pods. With `untrack`, they count as neither succeeded nor failed.
    fn delete_pods(&mut self, pods: &[Arc<Pod>], untrack: bool) {
        if untrack {
            self.steps.push(remove_finalizers(pods));
        }
        let job_ref = reference(self.job);
        let delete = |pod: &Arc<Pod>| {
            Write::delete(ObjectRef::of(&**pod), DeleteOptions::uid(object::uid(&**pod))).with_events(
                job_ref.clone(),
                Some(EventNote::normal("SuccessfulDelete", format!("Deleted pod: {}", object::name(&**pod)))),
                Some(EventNote::warning("FailedDelete", "Error deleting: {}")),
            )
        };
        self.steps.push(Step::parallel(pods.iter().map(delete).collect()));
    }

    /// Keeps the desired number of pods running. Returns the active count.
    fn manage_pods(&mut self, active: &[Arc<Pod>], terminating: usize) -> usize {
        let ([succeeded, _], spec) = (self.totals(), self.spec);
        let parallelism = usize::try_from(spec.parallelism.unwrap_or(1)).unwrap_or(0);
        let desired = match self.completions() {
            Some(completion_count) => {
                let remaining = completion_count - i64::from(succeeded) - self.failed_indexes.count();
                usize::try_from(remaining).unwrap_or(0).min(parallelism)
            }
            // Without `completions`, the remaining pods exit on their own after the first success.
            None if succeeded > 0 => active.len().min(parallelism),
            None => parallelism,
        };
        let surplus = pods::surplus(spec, active, desired, &self.completed_indexes, &self.failed_indexes, self.now);
        // Add the tracking finalizer to active pods that lack it and are not about to be deleted: adopted pods, and
        // those whose deletion was interrupted after the finalizer was removed.
        let is_retained = |pod: &&Arc<Pod>| !surplus.iter().any(|other| Arc::ptr_eq(other, pod));
        let untracked = active.iter().filter(|pod| !is_tracked(pod)).filter(is_retained);
        self.steps.push(Step::parallel(untracked.map(|pod| set_finalizer(pod, true)).collect()));
        let running = active.len() - surplus.len();
        self.delete_pods(&surplus, true);
        // With `podReplacementPolicy: Failed`, a terminating pod keeps its slot.
        let waits_for_termination = spec.pod_replacement_policy.as_deref() == Some("Failed");
        let occupied = if waits_for_termination { running + terminating } else { running };
        let missing = desired.saturating_sub(occupied);
        if missing == 0 {
            return running;
        }
        let missing = missing.min(batch_size(&spec.template, MAX_CREATES_PER_SYNC));
        let new = if self.is_indexed() {
            self.next_indexes(active, &surplus, missing)
        } else {
            let wait = self.backoff.remaining_delay(self.now);
            self.after = earliest(self.after, wait);
            vec![None; if wait.is_some() { 0 } else { missing }]
        };
        let job_ref = reference(self.job);
        let create = |index: &Option<i64>| {
            Write::create(&pods::new(self.job, spec, *index, &self.owned)).with_events(
                job_ref.clone(),
                Some(EventNote::normal("SuccessfulCreate", "Created pod: {}")),
                Some(EventNote::warning("FailedCreate", "Error creating: {}")),
            )
        };
        self.steps.push(Step::slow_start(new.iter().map(create).collect()));
        running + new.len()
    }

    /// Returns the lowest indexes that have no pod and are not backing off.
    fn next_indexes(&mut self, active: &[Arc<Pod>], surplus: &[Arc<Pod>], missing: usize) -> Vec<Option<i64>> {
        let waits_for_termination = self.spec.pod_replacement_policy.as_deref() == Some("Failed");
        let is_retained = |pod: &&Arc<Pod>| !surplus.iter().any(|other| Arc::ptr_eq(other, pod));
        let terminating = self
            .owned
            .iter()
            .filter(|pod| waits_for_termination && object::is_deleting(&***pod) && !pod_util::is_finished(pod));
        let occupied: HashSet<i64> =
            active.iter().filter(is_retained).chain(terminating).filter_map(|pod| completion_index(pod)).collect();
        let is_per_index = self.spec.backoff_limit_per_index.is_some();
        // Without `backoffLimitPerIndex`, all indexes share one backoff.
        let wait = if is_per_index { None } else { self.backoff.remaining_delay(self.now) };
        self.after = earliest(self.after, wait);
        if wait.is_some() {
            return Vec::new();
        }
        let mut index_backoffs: HashMap<i64, PodBackoff> = HashMap::new();
        for (pod, index) in
            self.owned.iter().filter_map(|pod| Some((pod, completion_index(pod).filter(|_| is_per_index)?)))
        {
            index_backoffs.entry(index).or_default().observe(pod);
        }
        let (mut new, completion_count) = (Vec::new(), self.completions().unwrap_or(0));
        let (completed, failed_set) = (&self.completed_indexes, &self.failed_indexes);
        // Skip finished indexes a range at a time: there may be two billion.
        let unfinished = |mut index: i64| {
            while completed.contains(index) || failed_set.contains(index) {
                index = failed_set.next_absent(completed.next_absent(index));
            }
            index
        };
        let pending_indexes = std::iter::successors(Some(unfinished(0)), |index| {
            (*index < completion_count).then(|| unfinished(index + 1))
        });
        for next in pending_indexes.filter(|index| *index < completion_count && !occupied.contains(index)) {
            match index_backoffs.get(&next).and_then(|pod_backoff| pod_backoff.remaining_delay(self.now)) {
                Some(wait) => self.after = earliest(self.after, Some(wait)),
                None => new.push(Some(next)),
            }
            if new.len() == missing {
                break;
            }
        }
        new
    }
}

fn saturating_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Zero counts are omitted from the status.
fn non_zero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

#[cfg(test)]
mod tests;
