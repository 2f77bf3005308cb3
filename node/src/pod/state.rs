//! The observed state of one pod: the input of [`super::plan`] and [`super::status`]. Pure.
//!
//! A [`PodState`] is a plain value. The worker marks the actions that it starts, and applies their outcomes through
//! `state_update`.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use host::lsm::SecurityModules;
use image::{Image, qualified_name};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{LinuxContainerUser, Pod, ResourceRequirements, ResourceStatus};
use nix::sys::signal::Signal;
use runtime::{Resources, sysctl::AllowedSysctls};
use shared::resource_claim::extended_claim_status;

use super::{
    admission::PodRejection,
    containers::{PodContainer, Role, image_of, matching_restart_rule, pod_containers, restart_policy, should_restart},
    plan::Action,
    spec,
};
use crate::eviction::Eviction;

/// First delay between two starts of a container that exits.
pub const RESTART_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// Longest delay between two starts, or two pulls.
pub const RESTART_DELAY_MAX: SignedDuration = SignedDuration::from_secs(300);
/// A container that ran this long has its back-off reset.
pub const BACKOFF_RESET_AFTER: SignedDuration = SignedDuration::from_secs(600);
/// The restart rule action that restarts all of a pod's containers.
pub const RESTART_ALL: &str = "RestartAllContainers";
/// First delay before another attempt at a step (volumes, sandbox, creation) that failed; it doubles.
const STEP_DELAY: SignedDuration = SignedDuration::from_millis(500);
/// The same for image pulls; longer, to respect registry rate limits.
const PULL_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// The longest delay for a step. Short, because it often waits for a Secret or ConfigMap that is about to be created.
const STEP_DELAY_MAX: SignedDuration = SignedDuration::from_secs(30);

/// Volumes are refreshed before a container restarts, unless they were this recently.
const REFRESH_MAX_AGE: SignedDuration = SignedDuration::from_secs(1);

/// The exit code of a process that was killed by SIGKILL.
pub const KILLED_EXIT_CODE: i32 = 128 + Signal::SIGKILL as i32;
/// The termination reason of a container whose exit was not observed, or that never started.
pub const STATUS_UNKNOWN: &str = "ContainerStatusUnknown";

/// The progress of one operation on a pod, such as preparing volumes, starting a container, resizing or teardown.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Step {
    #[default]
    Idle,
    InProgress {
        /// Attempts that failed before this one.
        tries: u32,
    },
    Done,
    Failed(Failure),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// As in a container's waiting state: `CreateContainerConfigError`.
    pub reason: String,
    pub message: String,
    pub at: Timestamp,
    /// Attempts that have failed, including this one.
    pub tries: u32,
    pub retry_at: Timestamp,
}

impl Failure {
    /// `tries` counts the attempts that failed before this one.
    pub fn new(reason: &str, message: String, tries: u32, now: Timestamp) -> Failure {
        Failure::with_backoff(reason, message, tries, now, [STEP_DELAY, STEP_DELAY_MAX])
    }

    pub fn pull(reason: &str, message: String, tries: u32, now: Timestamp) -> Failure {
        Failure::with_backoff(reason, message, tries, now, [PULL_DELAY, RESTART_DELAY_MAX])
    }

    fn with_backoff(
        reason: &str,
        message: String,
        tries: u32,
        now: Timestamp,
        [first, max]: [SignedDuration; 2],
    ) -> Failure {
        let delay = first.saturating_mul(1 << tries.min(16)).min(max);
        Failure { reason: reason.to_owned(), message, at: now, tries: tries + 1, retry_at: now + delay }
    }

    fn shift(&mut self, offset: SignedDuration) {
        self.at += offset;
        self.retry_at += offset;
    }
}

impl Step {
    /// Attempts that failed so far.
    pub fn tries(&self) -> u32 {
        match self {
            Step::Idle | Step::Done => 0,
            Step::InProgress { tries } => *tries,
            Step::Failed(failure) => failure.tries,
        }
    }

    pub fn due(&self, now: Timestamp) -> bool {
        match self {
            Step::Idle => true,
            Step::InProgress { .. } | Step::Done => false,
            Step::Failed(failure) => now >= failure.retry_at,
        }
    }

    pub fn begin(&mut self) {
        *self = Step::InProgress { tries: self.tries() };
    }

    /// Records a failed attempt, and schedules the next.
    pub fn fail(&mut self, reason: &str, message: String, now: Timestamp) {
        *self = Step::Failed(Failure::new(reason, message, self.tries(), now));
    }

    fn shift(&mut self, offset: SignedDuration) {
        if let Step::Failed(failure) = self {
            failure.shift(offset);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum ImageStep {
    #[default]
    Unknown,
    Pulling {
        /// The previous pull's failure, which stays the waiting reason during the retry.
        previous_failure: Option<Failure>,
    },
    Present {
        /// Digest of the image's configuration.
        id: String,
        /// What a container is created from. `None` if an earlier run of the agent resolved the image.
        record: Option<Arc<Image>>,
        /// `name@sha256:...`, what status shows.
        reference: String,
    },
    Failed(Failure),
}

impl ImageStep {
    /// Returns the failure of the last finished pull.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            ImageStep::Failed(failure) => Some(failure),
            ImageStep::Pulling { previous_failure } => previous_failure.as_ref(),
            ImageStep::Unknown | ImageStep::Present { .. } => None,
        }
    }
}

/// A container's image as its status showed it when the agent started. Unlike the runtime, that outlasts a reboot.
#[derive(Clone, Debug, PartialEq)]
pub struct ReportedImage {
    /// The fully qualified name.
    pub name: String,
    pub image_id: String,
}

/// A container's process that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Exit {
    pub id: String,
    pub attempt: u32,
    pub code: i32,
    pub signal: Option<i32>,
    pub reason: String,
    pub message: Option<String>,
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum ContainerRunState {
    /// Never created, or lost with its sandbox.
    #[default]
    Absent,
    Running {
        id: String,
        started_at: Timestamp,
    },
    Exited(Exit),
}

/// How far the stopping of a running container has come.
#[derive(Clone, Debug, PartialEq)]
pub struct Stopping {
    pub stage: StopStage,
    /// When this stage began.
    pub since: Timestamp,
    /// When the grace period ends, or SIGKILL is repeated.
    pub deadline: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStage {
    PreStop,
    PreStopDone,
    Terminating,
    Killed,
}

/// The probe results of the running attempt.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProbeView {
    /// None: no result yet.
    pub startup: Option<bool>,
    pub readiness: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Backoff {
    /// Zero: no restart so far.
    pub delay: SignedDuration,
    /// When the container was last restarted.
    pub updated: Option<Timestamp>,
    /// An event was recorded for this back-off.
    pub announced: bool,
}

impl Backoff {
    fn is_reset(&self, finished_at: Timestamp) -> bool {
        self.updated.is_none_or(|updated| finished_at.duration_since(updated) > BACKOFF_RESET_AFTER)
    }

    /// When a container that ended at `finished_at` may start again; None: at once.
    pub fn until(&self, finished_at: Timestamp) -> Option<Timestamp> {
        (!self.delay.is_zero() && !self.is_reset(finished_at)).then(|| finished_at + self.delay)
    }

    /// Counts a restart after an end at `finished_at`.
    pub fn record_restart(&mut self, finished_at: Timestamp, now: Timestamp, max_delay: Option<SignedDuration>) {
        let is_first = self.delay.is_zero() || self.is_reset(finished_at);
        let delay = if is_first { RESTART_DELAY } else { self.delay.saturating_mul(2) };
        self.delay = delay.min(max_delay.unwrap_or(RESTART_DELAY_MAX));
        self.updated = Some(now);
        self.announced = false;
    }
}

/// A request to kill a container while its pod keeps running.
#[derive(Clone, Debug, PartialEq)]
pub struct KillRequest {
    pub message: String,
    /// A probe may have a grace period of its own.
    pub grace_seconds: Option<i64>,
}

/// The state of one container. An attempt is one run of it, numbered like `restartCount`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainerView {
    /// Number of the current attempt, or of the next one while nothing has been created.
    pub attempt: u32,
    pub run_state: ContainerRunState,
    /// How the attempt before the current one ended.
    pub previous_exit: Option<Exit>,
    pub image: ImageStep,
    /// The spec's image name that `image` was resolved from, and that the current attempt was started from.
    pub image_name: Option<String>,
    pub reported_image: Option<ReportedImage>,
    /// The pull that `imagePullPolicy: Always` repeats before a restart, although the image is present.
    pub recheck: Step,
    /// Creation, start and post-start hook of the current attempt.
    pub start: Step,
    pub backoff: Backoff,
    pub stopping: Option<Stopping>,
    pub probes: ProbeView,
    pub kill: Option<KillRequest>,
    /// A liveness or startup probe failed for the current attempt.
    pub probe_failed: bool,
    /// It is being stopped for a new image, a resize or `RestartAllContainers`, and restarts regardless of exit code.
    pub replacing: bool,
    /// The node's shutdown stopped it, so its exit code does not say whether it has finished its work.
    pub interrupted: bool,
    /// The identity that the last attempt was started with.
    pub user: Option<LinuxContainerUser>,
    /// The resources applied to the current attempt.
    pub applied_resources: Option<ResourceRequirements>,
}

impl ContainerView {
    pub fn running(&self) -> bool {
        matches!(self.run_state, ContainerRunState::Running { .. })
    }

    pub fn exit(&self) -> Option<&Exit> {
        match &self.run_state {
            ContainerRunState::Exited(exit) => Some(exit),
            ContainerRunState::Absent | ContainerRunState::Running { .. } => None,
        }
    }

    /// Returns the `imageID` that the image `name` was last resolved to for this container.
    pub fn image_id(&self, name: &str) -> Option<&str> {
        if let ImageStep::Present { reference, .. } = &self.image {
            return Some(reference);
        }
        let reported = self.reported_image.as_ref().filter(|reported| reported.name == qualified_name(name))?;
        Some(&reported.image_id)
    }

    /// Whether it restarts after this exit. A container killed by a probe has failed even if it exits with 0.
    pub fn restarts(&self, pod: &Pod, pod_container: PodContainer<'_>, exit: &Exit) -> bool {
        should_restart(pod, pod_container, exit.code)
            || self.probe_failed
                && pod_container.role == Role::Main
                && restart_policy(pod, pod_container) == "OnFailure"
    }

    /// Whether it is running or being created.
    pub fn alive(&self) -> bool {
        self.running() || matches!(self.start, Step::InProgress { .. })
    }

    /// Handles the loss of the sandbox. The next attempt counts as a restart if this one ran; a run-once container
    /// stays exited.
    pub fn apply_sandbox_loss(&mut self, pod: &Pod, pod_container: PodContainer<'_>, now: Timestamp) {
        self.assume_lost("The container could not be located when the pod's sandbox was lost", now);
        let exit = self.exit().cloned();
        self.run_state = ContainerRunState::Absent;
        let is_final = |exit: &Exit| match pod_container.role {
            Role::Main => !self.restarts(pod, pod_container, exit),
            // Successful init containers run again in the new sandbox.
            Role::Init => exit.code != 0 && !should_restart(pod, pod_container, exit.code),
            Role::Sidecar | Role::Ephemeral => false,
        };
        match exit {
            Some(exit) if !self.replacing && is_final(&exit) => self.run_state = ContainerRunState::Exited(exit),
            Some(exit) => self.next_attempt(exit),
            None => {}
        }
        self.reset_attempt();
    }

    /// Counts a running container as exited for an unknown reason.
    pub fn assume_lost(&mut self, message: &str, now: Timestamp) {
        let ContainerRunState::Running { id, started_at } = &self.run_state else { return };
        self.run_state = ContainerRunState::Exited(Exit {
            id: id.clone(),
            attempt: self.attempt,
            code: KILLED_EXIT_CODE,
            signal: None,
            reason: STATUS_UNKNOWN.to_owned(),
            message: Some(message.to_owned()),
            started_at: Some(*started_at),
            finished_at: now,
        });
    }

    /// Counts a running container as killed.
    fn assume_killed(&mut self, now: Timestamp) {
        let ContainerRunState::Running { id, started_at } = &self.run_state else { return };
        self.run_state = ContainerRunState::Exited(Exit {
            id: id.clone(),
            attempt: self.attempt,
            code: KILLED_EXIT_CODE,
            signal: Some(Signal::SIGKILL as i32),
            reason: "Error".to_owned(),
            message: None,
            started_at: Some(*started_at),
            finished_at: now,
        });
    }

    /// Advances to the next attempt after an exit.
    pub(super) fn next_attempt(&mut self, exit: Exit) {
        self.attempt += 1;
        self.previous_exit = Some(exit);
    }

    /// Resets the per-attempt state.
    fn reset_attempt(&mut self) {
        self.start = Step::Idle;
        self.stopping = None;
        (self.kill, self.probe_failed) = (None, false);
        self.replacing = false;
        self.probes = ProbeView::default();
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub enum DesiredState {
    #[default]
    Run,
    /// The object is being deleted or is gone, or the node is shutting down.
    Stop { since: Timestamp, grace_seconds: i64 },
}

/// Why a pod will never run again.
#[derive(Clone, Debug, PartialEq)]
pub struct TerminalStatus {
    pub phase: Phase,
    pub reason: Option<String>,
    pub message: Option<String>,
    /// Whether the pod gets the `DisruptionTarget` condition.
    pub is_disruption: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::Pending => "Pending",
            Phase::Running => "Running",
            Phase::Succeeded => "Succeeded",
            Phase::Failed => "Failed",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodState {
    pub desired: DesiredState,
    /// The object no longer exists.
    pub is_gone: bool,
    /// `status.startTime`
    pub started_at: Option<Timestamp>,
    pub volumes: Step,
    /// When to refresh volumes; `None` if none has API-backed content, or if their sources are polled.
    pub refresh_at: Option<Timestamp>,
    /// The node's poll finds every change to the sources of the volumes, so the pod needs no timer.
    pub are_sources_polled: bool,
    /// The pod or a source has changed since the last refresh began.
    pub is_refresh_requested: bool,
    /// When they were last refreshed, and whether a refresh is running.
    pub refreshed_at: Option<Timestamp>,
    pub refreshing: bool,
    /// A ConfigMap or Secret of the volumes was absent or empty at the last refresh.
    pub has_empty_source: bool,
    /// `Done` means that the sandbox and its network exist.
    pub sandbox: Step,
    pub ips: Vec<IpAddr>,
    /// Allowed unsafe sysctls.
    pub sysctls: AllowedSysctls,
    /// Replaces [`RESTART_DELAY_MAX`] for restarts, but not for pulls.
    pub max_restart_delay: Option<SignedDuration>,
    pub security_modules: SecurityModules,
    pub teardown: Step,
    /// The pod is not deleted while a driver may have mounted a volume for it, because that would unprotect the claim.
    pub has_csi_mounts: bool,
    /// The teardown has released the devices. It may still wait for a CSI driver.
    pub are_devices_released: bool,
    /// The `allocatedResourcesStatus` of each container with devices.
    pub device_health: BTreeMap<String, Vec<ResourceStatus>>,
    /// The limits applied to the pod's cgroup.
    pub cgroup: Option<Resources>,
    /// The progress of an in-place resize.
    pub resize: Step,
    /// Boxed, because the map allocates room for eleven values at once.
    pub containers: BTreeMap<String, Box<ContainerView>>,
    /// The admission rejection, if any.
    pub rejection: Option<PodRejection>,
    /// The node has disk pressure, so the pod is measured even without limits.
    pub disk_pressure: bool,
    /// When to measure disk usage next; `None` while nothing runs or no limit applies.
    pub measure_at: Option<Timestamp>,
    pub measuring: bool,
    /// A measurement has finished since measurements were last scheduled to start or stop.
    pub measured: bool,
    /// Set once a storage limit was exceeded, or the pod was picked under node pressure or for preemption.
    pub eviction: Option<Eviction>,
    /// Invariant: once set it stays, and nothing is started any more.
    pub terminal: Option<TerminalStatus>,
    /// The node is shutting down; unless the pod is terminal, it restarts with the node.
    pub node_shutdown: bool,
    /// The pod is known only from its checkpoint, and may have been deleted while the node was off, so nothing starts.
    pub unconfirmed: bool,
}

impl PodState {
    pub fn view(&self, name: &str) -> ContainerView {
        self.containers.get(name).map(Box::as_ref).cloned().unwrap_or_default()
    }

    pub fn view_mut(&mut self, name: &str) -> &mut ContainerView {
        self.containers.entry(name.to_owned()).or_default()
    }

    pub fn any_container_alive(&self) -> bool {
        self.containers.values().any(|view| view.alive())
    }

    /// Whether the pod is terminating or terminal, so that no container starts any more.
    pub fn is_stopping(&self) -> bool {
        self.desired != DesiredState::Run || self.terminal.is_some()
    }

    /// Whether the sandbox exists and is not being removed.
    pub fn has_sandbox(&self) -> bool {
        self.sandbox == Step::Done && self.teardown == Step::Idle
    }

    /// Whether a volume has API-backed content, and no refresh is running.
    pub fn can_refresh_volumes(&self) -> bool {
        self.refresh_at.is_some() || self.are_sources_polled
    }

    /// Whether volume contents may be stale.
    pub fn volumes_stale(&self, now: Timestamp) -> bool {
        let fresh = |at: Timestamp| now.duration_since(at) <= REFRESH_MAX_AGE;
        self.can_refresh_volumes() && !self.refreshed_at.is_some_and(fresh)
    }

    /// Whether the pod holds no DRA devices: it has no ResourceClaims, or has released them. Such devices are reassigned
    /// as soon as the API shows a terminal phase, so they must be unprepared first.
    pub fn is_released(&self, pod: &Pod) -> bool {
        let claims = pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default();
        claims.is_empty() && extended_claim_status(pod).is_none()
            || self.are_devices_released
            || self.teardown == Step::Done
    }

    /// Shifts all deadlines after a wall clock step.
    pub fn shift(&mut self, offset: SignedDuration) {
        if let DesiredState::Stop { since, .. } = &mut self.desired {
            *since += offset;
        }
        for step in [&mut self.volumes, &mut self.sandbox, &mut self.teardown, &mut self.resize] {
            step.shift(offset);
        }
        [&mut self.refresh_at, &mut self.refreshed_at, &mut self.measure_at]
            .into_iter()
            .flatten()
            .for_each(|at| *at += offset);
        for view in self.containers.values_mut() {
            view.start.shift(offset);
            if let ImageStep::Failed(failure) | ImageStep::Pulling { previous_failure: Some(failure) } = &mut view.image
            {
                failure.shift(offset);
            }
            if let Some(stopping) = &mut view.stopping {
                stopping.since += offset;
                stopping.deadline += offset;
            }
            if let Some(updated) = &mut view.backoff.updated {
                *updated += offset;
                // Back-off is measured from the exit time.
                if let ContainerRunState::Exited(exit) = &mut view.run_state {
                    exit.finished_at += offset;
                }
            }
        }
    }

    /// The sandbox died under its containers: everything begins again, init containers included. If the pod is
    /// stopping, its containers count as killed, because no exit will be reported for them.
    pub fn lose_sandbox(&mut self, pod: &Pod, now: Timestamp) {
        if self.is_stopping() {
            self.containers.values_mut().for_each(|view| view.assume_killed(now));
        }
        self.sandbox = Step::Idle;
        self.ips.clear();
        for pod_container in pod_containers(pod).into_iter().filter(|_| self.terminal.is_none()) {
            if let Some(view) = self.containers.get_mut(pod_container.name()) {
                view.apply_sandbox_loss(pod, pod_container, now);
            }
        }
    }

    /// Whether a container's exit triggers `RestartAllContainers`.
    pub fn restarting_all(&self, pod: &Pod) -> bool {
        let mut with_rules =
            pod_containers(pod).into_iter().filter(|pod_container| pod_container.spec.restart_policy_rules.is_some());
        !self.is_stopping()
            && with_rules.any(|pod_container| restarts_all(pod_container, &self.view(pod_container.name())))
    }

    /// Resets all containers, keeping the sandbox and volumes.
    fn restart_all(&mut self, pod: &Pod, now: Timestamp) {
        let max_delay = self.max_restart_delay;
        for pod_container in
            pod_containers(pod).into_iter().filter(|pod_container| pod_container.role != Role::Ephemeral)
        {
            let view = self.view_mut(pod_container.name());
            let is_cause = restarts_all(pod_container, view);
            if let ContainerRunState::Exited(exit) = std::mem::take(&mut view.run_state) {
                // Only the container that caused the restart backs off.
                if is_cause {
                    view.backoff.record_restart(exit.finished_at, now, max_delay);
                }
                view.next_attempt(exit);
            }
            view.reset_attempt();
        }
    }

    /// Records that an action has begun, so that the next plan does not ask for it again.
    pub fn mark_started(&mut self, pod: &Pod, action: &Action, now: Timestamp) {
        match action {
            Action::PrepareVolumes => self.volumes.begin(),
            Action::RefreshVolumes => {
                self.refresh_at = None;
                self.are_sources_polled = false;
                self.is_refresh_requested = false;
                self.refreshing = true;
            }
            Action::CreateSandbox => {
                self.sandbox.begin();
                (self.cgroup, self.resize) = (pod.spec.as_ref().map(spec::pod_cgroup), Step::Idle);
            }
            Action::Resize(_) => self.resize.begin(),
            Action::Teardown | Action::Suspend => self.teardown.begin(),
            Action::ScheduleMeasurement(at) => (self.measure_at, self.measured) = (*at, false),
            Action::MeasureDiskUsage => self.measuring = true,
            Action::Finish(terminal) => self.terminal = Some(terminal.clone()),
            Action::RecordEvent { .. } => {}
            Action::RestartAll => self.restart_all(pod, now),
            Action::MarkBackoffEventRecorded { container } => self.view_mut(container).backoff.announced = true,
            Action::PullImage { container } => {
                let name = image_of(pod, container);
                let view = self.view_mut(container);
                if matches!(view.image, ImageStep::Present { .. }) && view.image_name == name {
                    return view.recheck.begin();
                }
                // A different image does not inherit the failure.
                let previous_failure = view.image.failure().filter(|_| view.image_name == name).cloned();
                (view.image, view.recheck) = (ImageStep::Pulling { previous_failure }, Step::Done);
                view.image_name = name;
            }
            Action::StartContainer { container, attempt } => {
                let name = image_of(pod, container);
                let pod_container =
                    pod_containers(pod).into_iter().find(|pod_container| pod_container.name() == container);
                let applied = pod
                    .spec
                    .as_ref()
                    .zip(pod_container)
                    .map(|(spec, pod_container)| spec::effective_resources(spec, pod_container.spec));
                let max_delay = self.max_restart_delay;
                let view = self.view_mut(container);
                view.applied_resources = applied;
                let was_replaced = std::mem::take(&mut view.replacing);
                if let ContainerRunState::Exited(exit) = std::mem::take(&mut view.run_state) {
                    if !was_replaced {
                        view.backoff.record_restart(exit.finished_at, now, max_delay);
                    }
                    view.previous_exit = Some(exit);
                    view.start = Step::Idle;
                }
                (view.attempt, view.recheck) = (*attempt, Step::Idle);
                view.image_name = name;
                view.stopping = None;
                (view.kill, view.probe_failed) = (None, false);
                view.probes = ProbeView::default();
                view.start.begin();
            }
            Action::PostStart { container } => self.view_mut(container).start.begin(),
            Action::PreStop { container, deadline } => self.stop(container, StopStage::PreStop, now, *deadline),
            Action::Terminate { container, deadline } => self.stop(container, StopStage::Terminating, now, *deadline),
            Action::Kill { container } => {
                self.stop(container, StopStage::Killed, now, now + super::plan::KILL_RETRY_DELAY)
            }
        }
    }

    fn stop(&mut self, container: &str, stage: StopStage, since: Timestamp, deadline: Timestamp) {
        let is_pod_stopping = self.is_stopping();
        let node_shutdown = self.node_shutdown;
        let view = self.view_mut(container);
        view.interrupted = node_shutdown;
        view.stopping = Some(Stopping { stage, since, deadline });
        view.replacing = !is_pod_stopping && view.kill.is_none();
    }
}

/// Whether a container exited on its own with a `RestartAllContainers` rule matching.
pub fn restarts_all(pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    let rule = view.exit().filter(|_| !view.replacing).and_then(|exit| matching_restart_rule(pod_container, exit.code));
    rule.is_some_and(|rule| rule.action == RESTART_ALL)
}

/// Whether an init container no longer blocks later ones. Always true for other containers.
pub fn init_done(pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    match pod_container.role {
        Role::Init => view.exit().is_some_and(|exit| exit.code == 0),
        Role::Sidecar => started(pod_container, view),
        Role::Main | Role::Ephemeral => true,
    }
}

/// Running, its post-start hook done, its startup probe passed.
pub fn started(pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    view.running()
        && matches!(view.start, Step::Done)
        && (pod_container.spec.startup_probe.is_none() || view.probes.startup == Some(true))
}

/// As `containerStatuses[].ready`.
pub fn ready(pod_container: PodContainer<'_>, view: &ContainerView) -> bool {
    match pod_container.role {
        Role::Init => init_done(pod_container, view),
        Role::Ephemeral => false,
        Role::Sidecar | Role::Main => {
            started(pod_container, view)
                && (pod_container.spec.readiness_probe.is_none() || view.probes.readiness == Some(true))
                && view.kill.is_none()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delays_double_up_to_limit() {
        let wait = |failure: Failure| failure.retry_at.duration_since(failure.at).as_millis();
        for (tries, step, pull) in [(0, 500, 10_000), (3, 4000, 80_000), (6, 30_000, 300_000), (99, 30_000, 300_000)] {
            let now = Timestamp::UNIX_EPOCH;
            let failures =
                [Failure::new("x", String::new(), tries, now), Failure::pull("x", String::new(), tries, now)];
            assert_eq!(failures.map(wait), [step, pull], "{tries}");
        }
    }

    #[test]
    fn containers_of_a_lost_sandbox_exit_with_137() {
        let now = Timestamp::UNIX_EPOCH;
        let terminating =
            PodState { desired: DesiredState::Stop { since: now, grace_seconds: 5 }, ..PodState::default() };
        let failed = TerminalStatus { phase: Phase::Failed, reason: None, message: None, is_disruption: false };
        let terminal = PodState { terminal: Some(failed), ..PodState::default() };
        for (policy, mut state, reason, signal, attempt) in [
            ("Always", PodState::default(), "ContainerStatusUnknown", None, 1),
            ("Never", PodState::default(), "ContainerStatusUnknown", None, 0),
            ("Never", terminating, "Error", Some(9), 0),
            ("Always", terminal, "Error", Some(9), 0),
        ] {
            let spec = serde_json::json!({"spec": {"restartPolicy": policy, "containers": [{"name": "c"}]}});
            state.view_mut("c").run_state = ContainerRunState::Running { id: "id".to_owned(), started_at: now };
            state.lose_sandbox(&serde_json::from_value(spec).expect("a pod"), now);
            let view = state.view("c");
            let exit = view.exit().or(view.previous_exit.as_ref()).expect("an exit");
            assert_eq!((exit.code, exit.reason.as_str(), exit.signal, view.attempt), (137, reason, signal, attempt));
        }
    }

    #[test]
    fn clock_step_shifts_deadlines() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let mut state = PodState {
            desired: DesiredState::Stop { since: at(90_000), grace_seconds: 5 },
            volumes: Step::Failed(Failure::new("x", String::new(), 0, at(90_000))),
            ..PodState::default()
        };
        let view = state.view_mut("c");
        view.image = ImageStep::Failed(Failure::pull("x", String::new(), 0, at(90_000)));
        view.stopping = Some(Stopping { stage: StopStage::Terminating, since: at(90_000), deadline: at(90_005) });
        state.shift(SignedDuration::from_secs(-86_400));
        assert_eq!(state.desired, DesiredState::Stop { since: at(3600), grace_seconds: 5 });
        assert!(!state.volumes.due(at(3600)) && state.volumes.due(at(3601)));
        let view = state.view("c");
        assert!(matches!(view.image, ImageStep::Failed(failure) if failure.retry_at == at(3610)));
        assert_eq!(view.stopping.map(|stopping| stopping.deadline), Some(at(3605)));
    }
}
