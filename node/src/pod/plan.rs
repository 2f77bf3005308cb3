//! The pod planner: (spec, observed state, now) -> ordered actions. Pure, including its submodules.
//!
//! It is level-triggered and can run at any time: an action in progress is visible in the state and is not planned
//! twice.
//!
//! - [`termination`]: when a pod starts terminating, and its grace period
//! - [`disk_usage`]: when its disk usage is measured

pub mod disk_usage;
pub mod termination;

use client::events::EventNote;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, Probe};

use self::termination::{grace_duration, grace_period};
use super::{
    admission,
    containers::{PodContainer, Role, pod_containers},
    node_shutdown,
    resize::{self, PodResize},
    state::{
        ContainerRunState, ContainerView, DesiredState, ImageStep, Phase, PodState, Step, StopStage, TerminalStatus,
        init_done, restarts_all, started,
    },
};
use crate::{eviction::EVICTED, probe::ProbeKind};

/// SIGKILL is sent again if the container still runs after this time. Signals go through the pod's shim process, and
/// can be lost if it dies.
pub const KILL_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// A terminating pod's preStop hooks get this long even if its grace period is zero.
const MIN_POD_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(1);
/// The minimum time between the stop signal and SIGKILL, whatever is left of the grace period.
const MIN_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(2);
/// How long `ErrImagePull` is shown before it turns into `ImagePullBackOff`.
pub const PULL_ERROR_DISPLAY_TIME: SignedDuration = SignedDuration::from_secs(3);

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    PrepareVolumes,
    /// Refresh volume contents from the API.
    RefreshVolumes,
    CreateSandbox,
    PullImage {
        container: String,
    },
    /// Create, start, run the post-start hook.
    StartContainer {
        container: String,
        attempt: u32,
    },
    /// Run the postStart hook of a running container, which a previous agent did not finish.
    PostStart {
        container: String,
    },
    /// Apply newly allocated resources to a running pod.
    Resize(PodResize),
    /// Run the pre-stop hook, for no longer than until the deadline.
    PreStop {
        container: String,
        deadline: Timestamp,
    },
    /// The container's stop signal, SIGTERM unless it says otherwise.
    Terminate {
        container: String,
        deadline: Timestamp,
    },
    Kill {
        container: String,
    },
    /// Restart all containers from the first init container, in the same sandbox (`RestartAllContainers`).
    RestartAll,
    /// The pod is terminal; nothing restarts.
    Finish(TerminalStatus),
    /// Remove sandbox, mounts and network.
    Teardown,
    /// Like `Teardown`, but keep the pod's files, because it starts again after the node's shutdown.
    Suspend,
    /// Set or clear the time of the next `MeasureDiskUsage`.
    ScheduleMeasurement(Option<Timestamp>),
    MeasureDiskUsage,
    /// Remember that the `BackOff` event has been recorded, so that it is not repeated.
    MarkBackoffEventRecorded {
        container: String,
    },
    /// An event about the pod, or about one of its containers.
    RecordEvent {
        container: Option<String>,
        note: EventNote,
    },
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// When to plan again even if nothing happens.
    pub wake_time: Option<Timestamp>,
    /// No process of the pod is left and none will start.
    pub stopped: bool,
    /// `stopped`, and sandbox, mounts and network are gone too.
    pub clean: bool,
}

impl Plan {
    /// Keeps the earliest wake time.
    fn wake_at(&mut self, at: Timestamp) {
        self.wake_time = Some(self.wake_time.map_or(at, |other| other.min(at)));
    }

    /// Plans at most one refresh.
    fn refresh(&mut self) {
        if !self.actions.contains(&Action::RefreshVolumes) {
            self.actions.push(Action::RefreshVolumes);
        }
    }

    /// Plans `action` if its step is due, or wakes up for the retry if the step has failed.
    fn step(&mut self, step: &Step, now: Timestamp, action: Action) {
        if step.due(now) {
            self.actions.push(action);
        } else if let Step::Failed(failure) = step {
            self.wake_at(failure.retry_at);
        }
    }
}

/// Computes the next actions.
pub fn plan(pod: &Pod, state: &PodState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    match (&state.desired, &state.terminal) {
        (DesiredState::Stop { since, grace_seconds }, terminal) => {
            let is_disrupted = state.node_shutdown && terminal.is_none() && pod.metadata.deletion_timestamp.is_none();
            if is_disrupted && node_shutdown::fails_pod(pod, state) {
                plan.actions.push(Action::Finish(node_shutdown::disruption()));
            }
            stop_all(pod, state, now, *since + effective_grace(grace_duration(*grace_seconds), state), &mut plan);
        }
        (DesiredState::Run, Some(terminal)) => {
            stop_all(pod, state, now, now + terminal_grace(pod, state, terminal), &mut plan)
        }
        (DesiredState::Run, None) => match terminal_state(pod, state, now, &mut plan) {
            Some(terminal) => {
                let deadline = now + terminal_grace(pod, state, &terminal);
                plan.actions.push(Action::Finish(terminal));
                stop_all(pod, state, now, deadline, &mut plan);
            }
            // Restored from its checkpoint: start nothing until the API server confirms that the pod still exists.
            None if state.unconfirmed => {}
            None => run(pod, state, now, &mut plan),
        },
    }
    let refresh_at =
        if state.is_refresh_requested && state.can_refresh_volumes() { Some(now) } else { state.refresh_at };
    match refresh_at.filter(|_| !plan.stopped && state.volumes == Step::Done) {
        Some(at) if at <= now => plan.refresh(),
        Some(at) => plan.wake_at(at),
        None => {}
    }
    // Schedule measurements only when nothing else is planned, since another action may make the pod terminal. The
    // worker plans again after starting those actions.
    if plan.actions.is_empty() {
        disk_usage::schedule(pod, state, now, &mut plan);
    }
    plan
}

/// An active probe.
#[derive(Clone, Copy, Debug)]
pub struct ActiveProbe<'a> {
    pub container: PodContainer<'a>,
    pub kind: ProbeKind,
    pub probe: &'a Probe,
    pub attempt: u32,
    /// When the container started.
    pub started_at: Timestamp,
}

/// Returns the probes that should be running.
pub fn probes<'a>(pod: &'a Pod, state: &PodState) -> Vec<ActiveProbe<'a>> {
    let stopping = state.is_stopping();
    let mut out = Vec::new();
    for container in pod_containers(pod).into_iter().filter(|m| m.role != Role::Init) {
        let view = state.view(container.name());
        let ContainerRunState::Running { started_at, .. } = view.run_state else { continue };
        if matches!(view.start, Step::InProgress { .. }) {
            continue;
        }
        let has_started = started(container, &view);
        let candidates = [
            (ProbeKind::Startup, &container.spec.startup_probe, !has_started && !stopping),
            (ProbeKind::Liveness, &container.spec.liveness_probe, has_started && !stopping && view.kill.is_none()),
            (ProbeKind::Readiness, &container.spec.readiness_probe, has_started),
        ];
        let active = candidates
            .into_iter()
            .filter_map(|(kind, probe, applies)| Some((kind, probe.as_ref().filter(|_| applies)?)));
        out.extend(active.map(|(kind, probe)| ActiveProbe {
            container,
            kind,
            probe,
            attempt: view.attempt,
            started_at,
        }));
    }
    out
}

/// Returns the grace period of a terminal pod. One that an earlier agent has evicted gets the minimum.
fn terminal_grace(pod: &Pod, state: &PodState, terminal: &TerminalStatus) -> SignedDuration {
    let was_evicted = terminal.reason.as_deref() == Some(EVICTED) && state.eviction.is_none();
    if was_evicted { MIN_POD_GRACE_PERIOD } else { effective_grace(grace_period(pod), state) }
}

fn effective_grace(grace: SignedDuration, state: &PodState) -> SignedDuration {
    state
        .eviction
        .as_ref()
        .map_or(grace, |eviction| grace.min(grace_duration(eviction.grace_seconds)))
        .max(MIN_POD_GRACE_PERIOD)
}

/// Fails a rejected or evicted pod, with an event.
fn reject_or_evict(pod: &Pod, state: &PodState, plan: &mut Plan) -> Option<TerminalStatus> {
    // A pod that is already running is not re-admitted.
    let find_rejection =
        || admission::rejection(pod, &state.sysctls, state.security_modules).or_else(|| state.rejection.clone());
    let rejection = if state.sandbox == Step::Done { None } else { find_rejection() };
    let is_disruption = rejection.is_none() && state.eviction.as_ref().is_some_and(|eviction| eviction.is_disruption);
    let (reason, message) = match (rejection, &state.eviction) {
        (Some(rejection), _) => rejection,
        (None, Some(eviction)) => (eviction.reason, eviction.message.clone()),
        (None, None) => return None,
    };
    let terminal = TerminalStatus {
        phase: Phase::Failed,
        reason: Some(reason.to_owned()),
        message: Some(message.clone()),
        is_disruption,
    };
    plan.actions.push(Action::RecordEvent { container: None, note: EventNote::warning(reason, message) });
    Some(terminal)
}

/// Returns the terminal state if the pod has reached one.
fn terminal_state(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) -> Option<TerminalStatus> {
    let spec = pod.spec.as_ref()?;
    if let Some(terminal) = reject_or_evict(pod, state, plan) {
        return Some(terminal);
    }
    if let (Some(seconds), Some(start)) = (spec.active_deadline_seconds, state.started_at) {
        let deadline = start + SignedDuration::from_secs(seconds);
        if now >= deadline {
            let (reason, message) =
                ("DeadlineExceeded", "Pod was active on the node longer than the specified deadline");
            plan.actions.push(Action::RecordEvent { container: None, note: EventNote::normal(reason, message) });
            return Some(TerminalStatus {
                phase: Phase::Failed,
                reason: Some(reason.to_owned()),
                message: Some(message.to_owned()),
                is_disruption: false,
            });
        }
        plan.wake_at(deadline);
    }
    if state.restarting_all(pod) {
        return None;
    }
    let all_containers = pod_containers(pod);
    let final_exit = |pod_container: &&PodContainer<'_>| {
        let view = state.view(pod_container.name());
        view.exit().filter(|exit| !view.replacing && !view.restarts(pod, **pod_container, exit)).cloned()
    };
    let failed = TerminalStatus { phase: Phase::Failed, reason: None, message: None, is_disruption: false };
    let init_failed =
        all_containers.iter().filter(|m| m.role == Role::Init).filter_map(|m| final_exit(&m)).any(|e| e.code != 0);
    if init_failed {
        return Some(failed);
    }
    let mains: Vec<_> = all_containers.iter().filter(|m| m.role == Role::Main).collect();
    let exits: Vec<_> = mains.iter().filter_map(final_exit).collect();
    if mains.is_empty() || exits.len() < mains.len() {
        return None;
    }
    let succeeded = exits.iter().all(|exit| exit.code == 0);
    Some(if succeeded { TerminalStatus { phase: Phase::Succeeded, ..failed } } else { failed })
}

/// Plans for a pod that should be running.
fn run(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    plan.step(&state.volumes, now, Action::PrepareVolumes);
    plan.step(&state.sandbox, now, Action::CreateSandbox);
    let change = if state.sandbox == Step::Done { resize::next_change(pod, state) } else { None };
    if let Some(change) = change {
        plan.step(&state.resize, now, Action::Resize(change));
    }
    let mut predecessors_done = true;
    let is_restarting_all = state.sandbox == Step::Done && state.restarting_all(pod);
    if is_restarting_all {
        restart_all(pod, state, now, plan);
    }
    for pod_container in pod_containers(pod)
        .into_iter()
        .filter(|pod_container| !is_restarting_all || pod_container.role == Role::Ephemeral)
    {
        // Init containers run in order, but a crashed sidecar restarts even while later ones wait.
        let view = state.view(pod_container.name());
        let done = init_done(pod_container, &view) && !blocks_later_containers(pod_container, &view);
        if predecessors_done
            || pod_container.role == Role::Ephemeral
            || !matches!(view.run_state, ContainerRunState::Absent)
        {
            advance(pod, state, pod_container, &view, now, plan);
        }
        predecessors_done &= done;
    }
}

/// Whether later containers wait for this one's postStart hook, which service mesh proxies use to hold back the
/// application. A container that cannot start blocks nothing. Only main containers block this way.
fn blocks_later_containers(pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    let has_hook = pod_container.spec.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
    let is_starting = match view.start {
        Step::Idle => view.image.failure().is_none() && view.exit().is_none(),
        Step::InProgress { .. } => true,
        Step::Done | Step::Failed(_) => false,
    };
    pod_container.role == Role::Main && has_hook && is_starting
}

/// Stops containers without hooks or grace period for `RestartAllContainers`. Ephemeral containers keep running.
fn restart_all(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    let all_containers = pod_containers(pod).into_iter().filter(|pod_container| pod_container.role != Role::Ephemeral);
    let views: Vec<_> = all_containers.map(|pod_container| (pod_container, state.view(pod_container.name()))).collect();
    let causes = || views.iter().filter(|(pod_container, view)| restarts_all(*pod_container, view));
    let first_exit_at = causes().filter_map(|(_, view)| Some(view.exit()?.finished_at)).min().unwrap_or(now).min(now);
    for (pod_container, view) in views.iter().filter(|(_, view)| view.running()) {
        let message = format!("Container {} is restarted with all containers of its pod", pod_container.name());
        stop_container(*pod_container, view, now, first_exit_at, &message, plan);
    }
    if views.iter().any(|(_, view)| view.alive()) {
        return;
    }
    let mut is_backing_off = false;
    for (pod_container, view) in causes() {
        is_backing_off |= backs_off(pod, *pod_container, view, now, plan);
    }
    if !is_backing_off {
        plan.actions.push(Action::RestartAll);
    }
}

/// Whether an exited container is in back-off. Records one event per back-off.
fn backs_off(
    pod: &Pod,
    pod_container: PodContainer<'_>,
    view: &ContainerView,
    now: Timestamp,
    plan: &mut Plan,
) -> bool {
    let until = view.exit().and_then(|exit| view.backoff.until(exit.finished_at));
    let Some(until) = until.filter(|until| *until > now) else { return false };
    plan.wake_at(until);
    if !view.backoff.announced {
        let container = pod_container.name().to_owned();
        plan.actions.push(Action::MarkBackoffEventRecorded { container: container.clone() });
        let message = format!("Back-off restarting failed container {container} in pod {}", format_pod(pod));
        plan.actions
            .push(Action::RecordEvent { container: Some(container), note: EventNote::warning("BackOff", message) });
    }
    true
}

/// Brings one container closer to running.
fn advance(
    pod: &Pod,
    state: &PodState,
    pod_container: PodContainer<'_>,
    view: &ContainerView,
    now: Timestamp,
    plan: &mut Plan,
) {
    match &view.run_state {
        ContainerRunState::Running { .. } => {
            let changed = view.image_name.is_some()
                && view.image_name != pod_container.spec.image
                && pod_container.role != Role::Init;
            if let Some(request) = &view.kill {
                let grace = request.grace_seconds.map_or_else(|| grace_period(pod), grace_duration);
                stop_container(pod_container, view, now, now + grace, &request.message, plan);
            } else if changed || view.replacing || resize::requires_restart(pod, pod_container, view) {
                let message = if changed { "definition changed, will be restarted" } else { "resize requires restart" };
                stop_container(
                    pod_container,
                    view,
                    now,
                    now + grace_period(pod),
                    &format!("Container {} {message}", pod_container.name()),
                    plan,
                );
            } else if view.start == Step::Idle {
                // It runs but its start is not done: an agent restart interrupted its postStart hook.
                plan.actions.push(Action::PostStart { container: pod_container.name().to_owned() });
            }
        }
        // Do not start an ephemeral container again if it already ran in a sandbox that was lost.
        ContainerRunState::Absent if pod_container.role == Role::Ephemeral && view.previous_exit.is_some() => {}
        ContainerRunState::Absent => launch(state, pod_container, view, view.attempt, now, plan),
        ContainerRunState::Exited(exit) if view.replacing => {
            launch(state, pod_container, view, exit.attempt + 1, now, plan)
        }
        ContainerRunState::Exited(exit) => {
            if view.restarts(pod, pod_container, exit) && !backs_off(pod, pod_container, view, now, plan) {
                launch(state, pod_container, view, exit.attempt + 1, now, plan);
            }
        }
    }
}

/// `name_namespace(uid)`, as messages name a pod.
pub fn format_pod(pod: &Pod) -> String {
    let meta = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    format!("{}_{}({})", text(&meta.name), text(&meta.namespace), text(&meta.uid))
}

/// Starts a container once its image, the sandbox and the volumes are ready, pulling the image meanwhile.
fn launch(
    state: &PodState,
    pod_container: PodContainer<'_>,
    view: &ContainerView,
    attempt: u32,
    now: Timestamp,
    plan: &mut Plan,
) {
    let container = pod_container.name().to_owned();
    // The spec names another image than the one that was pulled.
    let stale = view.image_name.is_some() && view.image_name != pod_container.spec.image;
    // The tag may have moved since the last attempt. If the registry is unreachable, the previous image is used.
    let tag_may_have_moved = pod_container.spec.image_pull_policy.as_deref() == Some("Always") && view.exit().is_some();
    match &view.image {
        ImageStep::Present { .. } if matches!(view.recheck, Step::InProgress { .. }) => return,
        ImageStep::Present { .. } if tag_may_have_moved && view.recheck == Step::Idle => {
            return plan.actions.push(Action::PullImage { container });
        }
        ImageStep::Present { .. } if !stale => {}
        ImageStep::Present { .. } | ImageStep::Unknown => return plan.actions.push(Action::PullImage { container }),
        ImageStep::Pulling { .. } => return,
        ImageStep::Failed(failure) if now >= failure.retry_at || stale => {
            return plan.actions.push(Action::PullImage { container });
        }
        ImageStep::Failed(failure) => {
            let display_until = failure.at + PULL_ERROR_DISPLAY_TIME;
            return plan.wake_at(if now < display_until {
                display_until.min(failure.retry_at)
            } else {
                failure.retry_at
            });
        }
    }
    // A container's cgroup cannot exceed the pod's, so wait for the resize.
    let resizes = plan.actions.iter().any(|action| matches!(action, Action::Resize(_)));
    let no_resize_pending = !resizes && !matches!(state.resize, Step::InProgress { .. });
    if no_resize_pending && state.sandbox == Step::Done && state.volumes == Step::Done {
        let is_restart = matches!(view.run_state, ContainerRunState::Exited(_));
        // Restart with up-to-date volumes, in case the configuration was fixed.
        if is_restart && state.refreshing {
            return;
        }
        if is_restart && state.volumes_stale(now) {
            return plan.refresh();
        }
        if is_restart && !matches!(view.start, Step::Failed(_) | Step::InProgress { .. }) {
            plan.actions.push(Action::StartContainer { container, attempt });
        } else {
            plan.step(&view.start, now, Action::StartContainer { container, attempt });
        }
    }
}

/// Plans the next step in stopping a running container.
fn stop_container(
    pod_container: PodContainer<'_>,
    view: &ContainerView,
    now: Timestamp,
    deadline: Timestamp,
    message: &str,
    plan: &mut Plan,
) {
    let container = pod_container.name().to_owned();
    let Some(stopping) = &view.stopping else {
        plan.actions.push(Action::RecordEvent {
            container: Some(container.clone()),
            note: EventNote::normal("Killing", message),
        });
        plan.actions.push(if has_pre_stop(pod_container) && now < deadline {
            Action::PreStop { container, deadline }
        } else {
            Action::Terminate { container, deadline }
        });
        return;
    };
    // A second delete may shorten the grace period but never extend it.
    let deadline = stopping.deadline.min(deadline);
    let kill_at = deadline.max(stopping.since + MIN_GRACE_PERIOD);
    match stopping.stage {
        StopStage::PreStop if now < deadline => plan.wake_at(deadline),
        StopStage::PreStop | StopStage::PreStopDone => {
            plan.actions.push(Action::Terminate { container, deadline });
        }
        StopStage::Terminating if now < kill_at => plan.wake_at(kill_at),
        StopStage::Terminating => plan.actions.push(Action::Kill { container }),
        StopStage::Killed if now < stopping.deadline => plan.wake_at(stopping.deadline),
        StopStage::Killed => plan.actions.push(Action::Kill { container }),
    }
}

fn has_pre_stop(pod_container: PodContainer<'_>) -> bool {
    pod_container.spec.lifecycle.as_ref().is_some_and(|hooks| hooks.pre_stop.is_some())
}

/// Stops all containers, main ones first and then sidecars in reverse, and tears down the sandbox. Only signals are
/// ordered: preStop hooks start together, as a sidecar's may be what stops the others.
fn stop_all(pod: &Pod, state: &PodState, now: Timestamp, deadline: Timestamp, plan: &mut Plan) {
    let all_containers = pod_containers(pod);
    let running = |pod_container: &&PodContainer<'_>| state.view(pod_container.name()).running();
    let mut stop = |pod_container: &PodContainer<'_>| {
        let message = format!("Stopping container {}", pod_container.name());
        stop_container(*pod_container, &state.view(pod_container.name()), now, deadline, &message, plan);
    };
    let others: Vec<_> = all_containers.iter().filter(|m| m.role != Role::Sidecar).filter(running).collect();
    let mut sidecars = all_containers.iter().rev().filter(|m| m.role == Role::Sidecar).filter(running);
    if others.is_empty() {
        sidecars.next().into_iter().for_each(&mut stop);
    } else {
        others.into_iter().for_each(&mut stop);
    }
    let needs_pre_stop = |pod_container: &&PodContainer<'_>| {
        has_pre_stop(**pod_container) && state.view(pod_container.name()).stopping.is_none()
    };
    sidecars.filter(needs_pre_stop).filter(|_| now < deadline).for_each(&mut stop);
    // Wait for in-progress creation so that it can be removed completely; its outcome wakes the worker.
    let busy = |step: &Step| matches!(step, Step::InProgress { .. });
    if state.any_container_alive() || busy(&state.sandbox) || busy(&state.volumes) {
        return;
    }
    plan.stopped = true;
    plan.clean = state.teardown == Step::Done;
    plan.step(&state.teardown, now, if state.node_shutdown { Action::Suspend } else { Action::Teardown });
}

#[cfg(test)]
mod tests;
