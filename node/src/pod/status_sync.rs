//! Decides when a pod's status is checkpointed and written to the API, and when its object is finally deleted. Pure.
//!
//! One request is in flight at a time. Only the latest status is written, and it is retried until stored.

use client::{events::EventNote, object};
use host::util::pod_object::{is_ready, is_terminal};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use utils::backoff::exponential;

use super::{
    allocation::RESIZE_PENDING,
    containers::{PodContainer, Role, pod_containers},
    plan::Plan,
    resize::{self, RESIZE_IN_PROGRESS},
    state::{DesiredState, Phase, PodState},
    status::status,
};

/// Intermediate statuses wait this long to be superseded: a fast start costs one write instead of three, and an
/// immediate restart does not remove the pod's endpoints.
const STATUS_DEBOUNCE: SignedDuration = SignedDuration::from_millis(250);
/// The initial delay after a failed write; it doubles.
const WRITE_RETRY_MIN: SignedDuration = SignedDuration::from_millis(200);
const WRITE_RETRY_MAX: SignedDuration = SignedDuration::from_secs(10);
/// How long the cache may lag behind a status update. If it still shows an older status then, the store has lost the
/// update, as after a restore. This is the period at which the kubelet compares its statuses with the server's.
const MAX_CACHE_LAG: SignedDuration = SignedDuration::from_secs(10);

/// The sent and pending status of a pod.
#[derive(Default)]
pub struct StatusSync {
    current: PodStatus,
    sent: PodStatus,
    /// `sent` as the API server stored it.
    stored: Option<StoredStatus>,
    /// The resource version of the cached pod when the last write began.
    base_revision: u64,
    /// When `current` began to differ from `sent`.
    changed_at: Option<Timestamp>,
    checkpoint: CheckpointState,
    writing: Option<Write>,
    failures: u32,
    retry_at: Option<Timestamp>,
    /// The final deletion has succeeded.
    deleted: bool,
}

/// A status as the server returned it. The cached pod is compared with this and not with what was sent, as the server
/// rounds times, normalizes quantities and runs webhooks.
struct StoredStatus {
    status: PodStatus,
    revision: u64,
    at: Timestamp,
}

/// What the pod's checkpoint lacks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum CheckpointState {
    /// It is missing or has an old spec, and is written at once.
    #[default]
    Invalid,
    /// It has an old status, and is written once the status has settled.
    Stale,
    Current,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    Status(Box<PodStatus>),
    Delete,
}

pub enum WriteResult {
    /// Holds the pod as the server stored it after a status update; none after a deletion.
    Accepted(Option<Box<Pod>>),
    /// The pod was deleted or replaced; the manager will report that.
    NotFound,
    Failed,
}

/// What the worker does next about the status.
#[derive(Debug, Default, PartialEq)]
pub struct StatusPlan {
    pub save_checkpoint: bool,
    pub write: Option<Write>,
    /// When to plan again even if nothing happens.
    pub wake: Option<Timestamp>,
}

impl StatusSync {
    /// Starts from the status that the API server returned.
    pub fn from_api(status: PodStatus, now: Timestamp) -> StatusSync {
        let stored = Some(StoredStatus { status: status.clone(), revision: 0, at: now });
        StatusSync { sent: status.clone(), current: status, stored, ..StatusSync::default() }
    }

    /// Starts from a checkpoint, which does not say whether its status has been sent.
    pub fn from_checkpoint(status: PodStatus) -> StatusSync {
        StatusSync { current: status, ..StatusSync::default() }
    }

    pub fn current(&self) -> &PodStatus {
        &self.current
    }

    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Recomputes the status. Returns the events for the change.
    pub fn update(&mut self, pod: &Pod, state: &PodState, node_ips: &[String], now: Timestamp) -> Vec<EventNote> {
        let current = status(pod, state, node_ips, &self.current, now);
        if current == self.current {
            return Vec::new();
        }
        let events = resize::resize_events(pod, &self.current, &current);
        self.current = current;
        if self.checkpoint == CheckpointState::Current {
            self.checkpoint = CheckpointState::Stale;
        }
        events
    }

    /// Returns the next step. A write in it counts as in flight until [`Self::apply_result`].
    pub fn next(&mut self, pod: &Pod, state: &PodState, plan: &Plan, now: Timestamp) -> StatusPlan {
        let debounce_until = self.debounce_until(pod, state, now);
        let save_checkpoint = match self.checkpoint {
            CheckpointState::Invalid => true,
            CheckpointState::Stale => debounce_until.is_none(),
            CheckpointState::Current => false,
        };
        let wait = |wake| StatusPlan { save_checkpoint, write: None, wake };
        if self.is_writing() || state.is_gone {
            return wait(debounce_until);
        }
        let resend_at = self.resend_at(pod, now);
        if resend_at.is_some_and(|at| at <= now) {
            // A controller has overwritten the status, or a snapshot restore has undone it and perhaps the deletion
            // too. Forget what was sent, so that both are sent again.
            (self.sent, self.stored, self.deleted) = (PodStatus::default(), None, false);
        }
        if self.retry_at.is_some_and(|at| at > now) {
            return wait(self.retry_at);
        }
        let write = if self.current != self.sent {
            if debounce_until.is_some() {
                return wait(debounce_until);
            }
            Write::Status(Box::new(self.current.clone()))
        } else if plan.stopped
            && state.is_released(pod)
            && !state.has_csi_mounts
            && pod.metadata.deletion_timestamp.is_some()
            && !self.deleted
        {
            Write::Delete
        } else {
            return wait(resend_at);
        };
        self.base_revision = object::revision(pod);
        self.writing = Some(write.clone());
        self.changed_at = None;
        StatusPlan { save_checkpoint, write: Some(write), wake: None }
    }

    /// Applies the result of the write in flight.
    pub fn apply_result(&mut self, result: WriteResult, now: Timestamp) {
        let Some(write) = self.writing.take() else { return };
        let pod = match result {
            WriteResult::Accepted(pod) => {
                (self.failures, self.retry_at) = (0, None);
                pod
            }
            WriteResult::NotFound => None,
            WriteResult::Failed => {
                let delay = exponential(WRITE_RETRY_MIN, self.failures, WRITE_RETRY_MAX);
                self.failures += 1;
                self.retry_at = Some(now + delay);
                return;
            }
        };
        match write {
            Write::Status(status) => {
                self.sent = *status;
                self.stored = pod.map(|pod| {
                    let revision = object::revision(&*pod);
                    StoredStatus { status: pod.status.unwrap_or_default(), revision, at: now }
                });
            }
            Write::Delete => self.deleted = true,
        }
    }

    /// Forgets the write in flight, whose result may never arrive.
    pub fn abandon_write(&mut self) {
        self.writing = None;
    }

    pub fn mark_checkpoint_saved(&mut self) {
        self.checkpoint = CheckpointState::Current;
    }

    pub fn invalidate_checkpoint(&mut self) {
        self.checkpoint = CheckpointState::Invalid;
    }

    /// Shifts deadlines after a wall clock step.
    pub fn shift(&mut self, offset: SignedDuration) {
        [&mut self.changed_at, &mut self.retry_at].into_iter().flatten().for_each(|at| *at += offset);
        if let Some(stored) = &mut self.stored {
            stored.at += offset;
        }
    }

    /// When to send the status again, if the cached pod differs from what the server stored.
    fn resend_at(&self, pod: &Pod, now: Timestamp) -> Option<Timestamp> {
        let stored = self.stored.as_ref()?;
        if !differs(pod.status.as_ref().unwrap_or(&PodStatus::default()), &stored.status, &self.sent) {
            return None;
        }
        // Resend at once if the cached pod is newer than our write, but only once per cached version: a snapshot
        // restore rewinds resource versions, so an old pod can look newer. Otherwise give the cache time to catch up.
        let revision = object::revision(pod);
        let is_overwritten = revision > stored.revision && revision != self.base_revision;
        Some(if is_overwritten { now } else { stored.at + MAX_CACHE_LAG })
    }

    /// Returns the time until which an intermediate status is held back, or `None` if it is not held back.
    fn debounce_until(&mut self, pod: &Pod, state: &PodState, now: Timestamp) -> Option<Timestamp> {
        let StatusSync { current, sent, changed_at, .. } = self;
        if current == sent {
            *changed_at = None;
            return None;
        }
        let until = *changed_at.get_or_insert(now) + STATUS_DEBOUNCE;
        let is_intermediate = || {
            is_startup_progress(current, sent) || is_starting(state, current, sent) || is_restarting(pod, state, now)
        };
        (now < until && is_intermediate()).then_some(until)
    }
}

/// Whether the status only reports startup progress.
fn is_startup_progress(current: &PodStatus, sent: &PodStatus) -> bool {
    let pending = |status: &PodStatus| status.phase.as_deref().is_none_or(|phase| phase == Phase::Pending.name());
    let errors = |status: &PodStatus| {
        let statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        statuses.filter_map(|c| c.state.as_ref()?.waiting.as_ref()?.message.as_ref()).count()
    };
    pending(current) && pending(sent) && errors(current) == errors(sent)
}

/// Whether the pod has just reached `Running` and is not ready yet.
fn is_starting(state: &PodState, current: &PodStatus, sent: &PodStatus) -> bool {
    let is_first_attempt = state.containers.values().all(|view| view.attempt == 0 && view.exit().is_none());
    is_first_attempt
        && state.desired == DesiredState::Run
        && current.phase.as_deref() == Some(Phase::Running.name())
        && !is_ready(current)
        && !is_ready(sent)
}

/// Whether every stopped container is about to restart without back-off.
fn is_restarting(pod: &Pod, state: &PodState, now: Timestamp) -> bool {
    let long_running = || {
        pod_containers(pod).into_iter().filter(|pod_container| matches!(pod_container.role, Role::Main | Role::Sidecar))
    };
    let restarts_now = |pod_container: PodContainer<'_>| {
        let view = state.view(pod_container.name());
        // A container with only a previous exit is being re-created.
        view.exit().map_or(view.previous_exit.is_some(), |exit| {
            let until = view.backoff.until(exit.finished_at);
            view.replacing || view.restarts(pod, pod_container, exit) && until.is_none_or(|until| until <= now)
        })
    };
    let mut stopped = long_running().filter(|pod_container| !state.view(pod_container.name()).running()).peekable();
    // `RestartAllContainers` is reported without delay.
    state.desired == DesiredState::Run
        && !state.restarting_all(pod)
        && stopped.peek().is_some()
        && stopped.all(restarts_now)
}

/// Whether `cached` differs from `stored` in a field that this node owns. The node's conditions are those in `sent`.
fn differs(cached: &PodStatus, stored: &PodStatus, sent: &PodStatus) -> bool {
    fn condition<'a>(status: &'a PodStatus, kind: &str) -> Option<&'a PodCondition> {
        status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
    }
    fn fields(status: &PodStatus) -> impl PartialEq {
        let PodStatus { phase, reason, message, start_time, observed_generation, .. } = status;
        (
            (phase, reason, message, start_time, observed_generation),
            (&status.pod_ip, &status.pod_ips, &status.host_ip, &status.host_ips),
            (&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses),
            (&status.allocated_resources, &status.resources),
        )
    }
    // Do not compare `PodResizePending`: the manager sets that condition on the worker's copy of the pod, so `cached`
    // does not show the server's version.
    let kinds = sent.conditions.iter().flatten().map(|condition| condition.type_.as_str());
    let kinds = kinds.filter(|kind| *kind != RESIZE_PENDING).chain([RESIZE_IN_PROGRESS]);
    let mut conditions = kinds.map(|kind| (condition(cached, kind), condition(stored, kind)));
    if is_terminal(cached) && !is_terminal(stored) {
        // Another client has set a terminal phase, and the pod's controller is about to replace it. Do not undo that:
        // compare only the statuses of the conditions.
        return conditions.any(|(cached, stored)| cached.map(|it| &it.status) != stored.map(|it| &it.status));
    }
    fields(cached) != fields(stored) || conditions.any(|(cached, stored)| cached != stored)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::state::{Backoff, ContainerRunState, ContainerView, Exit};

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_millisecond(millis).expect("a time")
    }

    fn in_phase(phase: &str) -> PodStatus {
        PodStatus { phase: Some(phase.to_owned()), ..PodStatus::default() }
    }

    #[test]
    fn plans_the_next_write() {
        let failed = || in_phase("Failed");
        let unsent = |phase| StatusSync::from_checkpoint(in_phase(phase));
        let synced = || StatusSync::from_api(failed(), at(0));
        let cached = |status, revision: &str, deleted_at: Option<&str>| -> Pod {
            let metadata = json!({"resourceVersion": revision, "deletionTimestamp": deleted_at});
            serde_json::from_value(json!({"metadata": metadata, "status": in_phase(status)})).expect("a pod")
        };
        let (pod, terminating) = (cached("Failed", "1", None), cached("Failed", "1", Some("2026-01-01T00:00:00Z")));
        let write = || Some(Write::Status(Box::new(failed())));
        for (case, mut sync, pod, write, wake) in [
            ("unchanged", synced(), &pod, None, None),
            ("changed", unsent("Failed"), &pod, write(), None),
            ("startup progress", unsent("Pending"), &pod, None, Some(250)),
            ("in flight", StatusSync { writing: write(), ..unsent("Failed") }, &pod, None, None),
            ("backing off", StatusSync { retry_at: Some(at(200)), ..unsent("Failed") }, &pod, None, Some(200)),
            ("overwritten", synced(), &cached("Running", "2", None), write(), None),
            ("cache lags", synced(), &cached("Running", "0", None), None, Some(10_000)),
            ("status before deletion", unsent("Failed"), &terminating, write(), None),
            ("final deletion", synced(), &terminating, Some(Write::Delete), None),
            ("deleted", StatusSync { deleted: true, ..synced() }, &terminating, None, None),
        ] {
            let next = sync.next(pod, &PodState::default(), &Plan { stopped: true, ..Plan::default() }, at(0));
            assert_eq!(next, StatusPlan { save_checkpoint: true, write, wake: wake.map(at) }, "{case}");
        }
    }

    #[test]
    fn failed_writes_back_off() {
        let mut sync = StatusSync::from_checkpoint(in_phase("Failed"));
        let next = |sync: &mut StatusSync, now| sync.next(&Pod::default(), &PodState::default(), &Plan::default(), now);
        let mut now = 0;
        for delay in [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000] {
            assert!(next(&mut sync, at(now)).write.is_some());
            sync.apply_result(WriteResult::Failed, at(now));
            assert_eq!(next(&mut sync, at(now)).wake, Some(at(now + delay)));
            now += delay;
        }
    }

    #[test]
    fn debounces_immediate_restart() {
        let now = Timestamp::UNIX_EPOCH;
        let is_debounced = |policy: &str, delay: i64| {
            let spec = json!({"restartPolicy": policy, "containers": [{"name": "a"}, {"name": "b"}]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            let exit = Exit {
                id: "i".to_owned(),
                attempt: 0,
                code: 0,
                signal: None,
                reason: "Completed".to_owned(),
                message: None,
                started_at: None,
                finished_at: now,
            };
            let backoff = Backoff { delay: SignedDuration::from_secs(delay), updated: Some(now), ..Backoff::default() };
            let recreating = ContainerView { previous_exit: Some(exit.clone()), ..ContainerView::default() };
            let exited =
                ContainerView { run_state: ContainerRunState::Exited(exit), backoff, ..ContainerView::default() };
            let running = ContainerRunState::Running { id: "j".to_owned(), started_at: now };
            let mut state = PodState::default();
            *state.view_mut("a") = ContainerView { run_state: running, ..ContainerView::default() };
            *state.view_mut("b") = recreating;
            assert!(is_restarting(&pod, &state, now), "the next attempt is being created");
            *state.view_mut("b") = exited;
            is_restarting(&pod, &state, now)
        };
        assert_eq!(
            [is_debounced("Always", 0), is_debounced("Always", 10), is_debounced("OnFailure", 0)],
            [true, false, false]
        );
    }

    #[test]
    fn every_field_that_the_node_owns_is_compared() {
        let ready = json!({"type": "Ready", "status": "True"});
        let stored = json!({"phase": "Running", "podIP": "10.0.0.1", "observedGeneration": 2, "conditions": [ready]});
        for (field, value, expected) in [
            ("podIP", json!("10.0.0.2"), true),
            ("phase", json!("Pending"), true),
            ("observedGeneration", json!(1), true),
            ("containerStatuses", json!([{"name": "c", "restartCount": 1}]), true),
            ("conditions", json!([{"type": "Ready", "status": "False"}]), true),
            ("conditions", json!([ready, {"type": RESIZE_IN_PROGRESS, "status": "True"}]), true),
            ("conditions", json!([{"type": "DisruptionTarget", "status": "True"}, ready]), false),
            ("resourceClaimStatuses", json!([{"name": "c"}]), false),
            ("phase", json!("Failed"), false),
        ] {
            let mut cached = stored.clone();
            cached[field] = value;
            let [cached, stored] = [&cached, &stored].map(|it| object::from_value::<PodStatus>(it).expect("a status"));
            assert_eq!(differs(&cached, &stored, &stored), expected, "{cached:?}");
        }
    }

    #[test]
    fn deletion_waits_until_csi_volumes_are_unpublished() {
        let pod = serde_json::from_value(json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}})).unwrap();
        let plan = Plan { stopped: true, ..Plan::default() };
        for (has_csi_mounts, expected) in [(true, None), (false, Some(Write::Delete))] {
            let state = PodState { has_csi_mounts, ..PodState::default() };
            assert_eq!(StatusSync::default().next(&pod, &state, &plan, Timestamp::UNIX_EPOCH).write, expected);
        }
    }
}
