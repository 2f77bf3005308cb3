//! Computes a pod's status from its spec, observed state and previous status. Pure.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
        HostIP, Pod, PodCondition, PodIP, PodStatus, ResourceRequirements,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{
    allocation::{DEFERRED, RESIZE_PENDING, resize_pending_condition},
    containers::{PodContainer, Role, pod_containers},
    plan::{PULL_ERROR_DISPLAY_TIME, format_pod},
    resize::{RESIZE_ERROR_REASON, RESIZE_IN_PROGRESS, allocated, is_in_progress, reported_resources},
    state::{
        ContainerRunState, ContainerView, DesiredState, Exit, ImageStep, Phase, PodState, RESTART_ALL, Step, init_done,
        ready, started,
    },
};
use crate::{events::truncated, eviction::NODE_LOW_MESSAGE, image::Reference, util::pod_object::is_terminal};

/// Prefix of container and image ids in status.
pub const ID_SCHEME: &str = "minik8s://";
/// The waiting reason after a failed pull, until it turns into `ImagePullBackOff`.
pub const ERR_IMAGE_PULL: &str = "ErrImagePull";
/// The waiting reason of a container in back-off.
pub const CRASH_LOOP_BACK_OFF: &str = "CrashLoopBackOff";

/// The kubelet's limit on termination messages, shared equally by a pod's containers. It keeps the status small enough
/// to be written.
const MAX_POD_MESSAGE_BYTES: usize = 12 << 10;

/// Computes the kubelet-owned status. `host_ips` are the node's addresses.
pub fn status(pod: &Pod, pod_state: &PodState, host_ips: &[String], previous: &PodStatus, now: Timestamp) -> PodStatus {
    if pod_state.node_shutdown && pod_state.terminal.is_none() {
        return shutdown_status(previous, now);
    }
    let all_containers = pod_containers(pod);
    let phase = phase(pod, pod_state, &all_containers, previous);
    let of_role = |chosen: fn(Role) -> bool| -> Vec<ContainerStatus> {
        let chosen = all_containers.iter().filter(|m| chosen(m.role));
        chosen.map(|pod_container| container(pod, pod_state, &all_containers, *pod_container, now)).collect()
    };
    let (inits, ephemeral) = (of_role(Role::is_init), of_role(|role| role == Role::Ephemeral));
    let host_network = pod.spec.as_ref().and_then(|s| s.host_network).unwrap_or(false);
    let ips: Vec<String> = if host_network && pod_state.started_at.is_some() {
        host_ips.to_vec()
    } else {
        pod_state.ips.iter().map(ToString::to_string).collect()
    };
    let ips = if ips.is_empty() && !host_network { kept_ips(pod_state, previous) } else { ips };
    // A rejected pod has no container statuses.
    let is_rejected =
        pod_state.terminal.is_some() && all_containers.iter().all(|m| never_started(&pod_state.view(m.name())));
    let terminal = pod_state.terminal.as_ref().filter(|_| matches!(phase, Phase::Failed | Phase::Succeeded));
    let allocated = pod.spec.as_ref().map(allocated).unwrap_or_default();
    // During a resize, the allocated resources are not applied yet, so keep reporting the previous ones.
    let resources = if is_in_progress(pod, pod_state) { previous.resources.clone() } else { Some(allocated.clone()) };
    PodStatus {
        phase: Some(phase.name().to_owned()),
        conditions: Some(conditions(pod, pod_state, &all_containers, phase, previous, now)),
        container_statuses: (!is_rejected).then(|| of_role(|role| role == Role::Main)),
        init_container_statuses: (!is_rejected && !inits.is_empty()).then_some(inits),
        ephemeral_container_statuses: (!is_rejected && !ephemeral.is_empty()).then_some(ephemeral),
        host_ip: host_ips.first().cloned(),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect()),
        qos_class: previous.qos_class.clone(),
        start_time: pod_state.started_at.map(Time),
        reason: terminal.and_then(|t| t.reason.clone()),
        message: terminal.and_then(|t| t.message.clone()),
        observed_generation: pod.metadata.generation,
        allocated_resources: allocated.requests,
        resources: resources.filter(|resources| *resources != ResourceRequirements::default()),
        ..PodStatus::default()
    }
}

/// Returns the status during node shutdown: unchanged, since the pod restarts with the node, but not ready.
fn shutdown_status(previous: &PodStatus, now: Timestamp) -> PodStatus {
    let mut status = previous.clone();
    let conditions = status.conditions.iter_mut().flatten();
    for condition in
        conditions.filter(|c| matches!(c.type_.as_str(), "Ready" | "ContainersReady") && c.status == "True")
    {
        condition.status = "False".to_owned();
        condition.reason = Some("NodeShutdown".to_owned());
        condition.message = Some("the node is shutting down".to_owned());
        condition.last_transition_time = Some(Time(now));
    }
    status
}

fn never_started(view: &ContainerView) -> bool {
    matches!(view.run_state, ContainerRunState::Absent) && view.previous_exit.is_none()
}

/// A pod that has ended keeps showing the address it had.
fn kept_ips(pod_state: &PodState, previous: &PodStatus) -> Vec<String> {
    if pod_state.terminal.is_none() && pod_state.desired == DesiredState::Run {
        return Vec::new();
    }
    previous.pod_ips.iter().flatten().map(|ip| ip.ip.clone()).collect()
}

fn phase(pod: &Pod, pod_state: &PodState, all_containers: &[PodContainer<'_>], previous: &PodStatus) -> Phase {
    // A terminal phase is reported only once the pod's resource claims are released. If it was reported before, it
    // stays while a restarted agent cleans up.
    let was_terminal = is_terminal(previous);
    let main_views = || all_containers.iter().filter(|m| m.role == Role::Main).map(|m| pod_state.view(m.name()));
    if !pod_state.any_container_alive() && (was_terminal || pod_state.is_released(pod)) {
        if let Some(terminal) = &pod_state.terminal {
            return terminal.phase;
        }
        if pod_state.desired != DesiredState::Run {
            let all_succeeded = main_views().all(|view| view.exit().is_some_and(|exit| exit.code == 0));
            return if all_succeeded { Phase::Succeeded } else { Phase::Failed };
        }
    }
    let never_ran = |view: &ContainerView| never_started(view) || starting(view);
    // A sidecar that has run before and is restarting does not count as pending.
    let init_pending = all_containers.iter().filter(|m| m.role.is_init()).any(|m| {
        !init_done(*m, &pod_state.view(m.name()))
            && (m.role == Role::Init || pod_state.view(m.name()).previous_exit.is_none())
    });
    let mains_ran = main_views().any(|view| !never_ran(&view));
    if (init_pending && !mains_ran) || main_views().any(|view| never_ran(&view)) {
        return Phase::Pending;
    }
    Phase::Running
}

/// The first attempt runs, but its post-start hook has not ended.
fn starting(view: &ContainerView) -> bool {
    view.running() && view.previous_exit.is_none() && matches!(view.start, Step::InProgress { .. })
}

fn container(
    pod: &Pod,
    pod_state: &PodState,
    all_containers: &[PodContainer<'_>],
    pod_container: PodContainer<'_>,
    now: Timestamp,
) -> ContainerStatus {
    let mut view = pod_state.view(pod_container.name());
    if pod_container.role == Role::Ephemeral
        && let Some(exit) = view.previous_exit.take()
    {
        // Ephemeral containers never restart, even in a new sandbox.
        (view.run_state, view.attempt) = (ContainerRunState::Exited(exit), 0);
    }
    let name = pod_container.spec.image.clone().unwrap_or_default();
    let (image, image_id) = match &view.image {
        // Report the fully qualified name.
        ImageStep::Present { reference, .. } => {
            (Reference::parse(&name).map_or(name, |image| image.to_string()), reference.clone())
        }
        ImageStep::Unknown | ImageStep::Pulling { .. } | ImageStep::Failed(_) => (name, String::new()),
    };
    let terminated = |exit: &Exit| terminated(exit, MAX_POD_MESSAGE_BYTES / all_containers.len().max(1));
    let mut last = view.previous_exit.clone();
    let state = match &view.run_state {
        ContainerRunState::Running { .. } if starting(&view) => waiting(pod_state, all_containers, &view),
        ContainerRunState::Running { started_at, .. } => ContainerState {
            running: Some(ContainerStateRunning { started_at: Some(Time(*started_at)) }),
            ..ContainerState::default()
        },
        ContainerRunState::Absent => match view.image.failure() {
            Some(failure) => pull_failure(pod_container, failure, now),
            None => waiting(pod_state, all_containers, &view),
        },
        ContainerRunState::Exited(exit) => {
            let will_restart = view.restarts(pod, pod_container, exit)
                && pod_state.desired == DesiredState::Run
                && pod_state.terminal.is_none();
            match view.backoff.until(exit.finished_at).filter(|until| will_restart && *until > now) {
                Some(_) => {
                    last = Some(exit.clone());
                    let delay = view.backoff.delay.as_secs();
                    let text = if delay < 60 { format!("{delay}s") } else { format!("{}m{}s", delay / 60, delay % 60) };
                    let message = format!(
                        "back-off {text} restarting failed container={} pod={}",
                        pod_container.name(),
                        format_pod(pod)
                    );
                    waiting_state(CRASH_LOOP_BACK_OFF, Some(message))
                }
                None => terminated(exit),
            }
        }
    };
    let id = match &view.run_state {
        ContainerRunState::Running { id, .. } => Some(id),
        ContainerRunState::Exited(exit) => Some(&exit.id),
        ContainerRunState::Absent => view.previous_exit.as_ref().map(|exit| &exit.id),
    };
    let (allocated, has_started) = (pod_container.spec.resources.clone().unwrap_or_default(), !never_started(&view));
    let applied = match &view.applied_resources {
        Some(applied) if view.running() => reported_resources(applied, &allocated),
        _ => allocated.clone(),
    };
    ContainerStatus {
        name: pod_container.name().to_owned(),
        state: Some(state),
        last_state: Some(last.as_ref().map(terminated).unwrap_or_default()),
        ready: ready(pod_container, &view) && !starting(&view),
        started: Some(started(pod_container, &view)),
        restart_count: i32::try_from(view.attempt).unwrap_or(i32::MAX),
        image,
        image_id,
        container_id: id.map(|id| format!("{ID_SCHEME}{id}")),
        allocated_resources: allocated.requests.filter(|_| has_started),
        resources: has_started.then_some(applied),
        ..ContainerStatus::default()
    }
}

fn waiting_state(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ContainerState { waiting: Some(waiting), ..ContainerState::default() }
}

fn waiting(pod_state: &PodState, all_containers: &[PodContainer<'_>], view: &ContainerView) -> ContainerState {
    if let Step::Failed(failure) = &view.start {
        return waiting_state(&failure.reason, Some(failure.message.clone()));
    }
    let initializing = all_containers.iter().any(|m| m.role.is_init() && !init_done(*m, &pod_state.view(m.name())));
    waiting_state(if initializing { "PodInitializing" } else { "ContainerCreating" }, None)
}

fn pull_failure(pod_container: PodContainer<'_>, failure: &super::state::Failure, now: Timestamp) -> ContainerState {
    let image = pod_container.spec.image.as_deref().unwrap_or_default();
    if failure.reason == ERR_IMAGE_PULL && now >= failure.at + PULL_ERROR_DISPLAY_TIME {
        let message = format!("Back-off pulling image {image:?}: ErrImagePull: {}", failure.message);
        return waiting_state("ImagePullBackOff", Some(message));
    }
    waiting_state(&failure.reason, Some(failure.message.clone()))
}

fn terminated(exit: &Exit, max_message_bytes: usize) -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(format!("{ID_SCHEME}{}", exit.id)),
            exit_code: exit.code,
            signal: exit.signal,
            reason: Some(exit.reason.clone()),
            message: exit.message.as_ref().map(|text| truncated(text, max_message_bytes).to_owned()),
            started_at: exit.started_at.map(Time),
            finished_at: Some(Time(exit.finished_at)),
        }),
        ..ContainerState::default()
    }
}

/// A condition before its times are filled in.
struct DraftCondition {
    kind: &'static str,
    is_true: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

fn conditions(
    pod: &Pod,
    pod_state: &PodState,
    all_containers: &[PodContainer<'_>],
    phase: Phase,
    previous: &PodStatus,
    now: Timestamp,
) -> Vec<PodCondition> {
    let drafts = drafts(pod, pod_state, all_containers, phase);
    let before = previous.conditions.as_deref().unwrap_or_default();
    drafts
        .into_iter()
        .map(|draft| {
            let status = if draft.is_true { "True" } else { "False" };
            let old = before.iter().find(|c| c.type_ == draft.kind && c.status == status);
            let is_retry =
                draft.kind == RESIZE_IN_PROGRESS && matches!(pod_state.resize, Step::InProgress { tries: 1.. });
            if let Some(old) = old.filter(|_| is_retry) {
                // Keep the last error during a retry.
                return old.clone();
            }
            // While a newer resize is pending, the one in progress belongs to an older generation, so its condition
            // keeps its `observedGeneration`.
            let has_newer_resize = draft.kind == RESIZE_IN_PROGRESS && resize_pending_condition(pod).is_some();
            PodCondition {
                type_: draft.kind.to_owned(),
                status: status.to_owned(),
                reason: draft.reason.map(str::to_owned),
                message: draft.message,
                last_transition_time: old.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
                last_probe_time: None,
                observed_generation: old
                    .filter(|_| has_newer_resize)
                    .map_or(pod.metadata.generation, |old| old.observed_generation),
            }
        })
        .collect()
}

fn drafts(pod: &Pod, pod_state: &PodState, all_containers: &[PodContainer<'_>], phase: Phase) -> Vec<DraftCondition> {
    let names = |predicate: &dyn Fn(&PodContainer<'_>) -> bool| -> Vec<&str> {
        all_containers.iter().filter(|m| predicate(m)).map(PodContainer::name).collect()
    };
    let terminal_reason = match phase {
        Phase::Succeeded => Some("PodCompleted"),
        Phase::Failed => Some("PodFailed"),
        Phase::Pending | Phase::Running => None,
    };
    let uninitialized = names(&|m| {
        m.role.is_init() && !init_done(*m, &pod_state.view(m.name())) && terminal_reason != Some("PodCompleted")
    });
    // Once main containers run, a sidecar that restarts does not undo the pod's initialization.
    let mains_ran = all_containers.iter().filter(|m| m.role == Role::Main).any(|m| {
        !matches!(pod_state.view(m.name()).run_state, ContainerRunState::Absent)
            || pod_state.view(m.name()).previous_exit.is_some()
    });
    let initialized = uninitialized.is_empty() || mains_ran;
    let unready = names(&|m| matches!(m.role, Role::Main | Role::Sidecar) && !ready(*m, &pod_state.view(m.name())));
    let containers_ready = terminal_reason.is_none() && unready.is_empty();
    let (unready_reason, unready_message) = match terminal_reason {
        Some(reason) => (Some(reason), None),
        None => (Some("ContainersNotReady"), Some(format!("containers with unready status: [{}]", unready.join(" ")))),
    };
    let gates = pod.spec.as_ref().and_then(|s| s.readiness_gates.as_deref()).unwrap_or_default();
    // Other controllers set readiness gates, so read them from the object.
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let is_true_condition = |kind: &str| conditions.iter().any(|c| c.type_ == kind && c.status == "True");
    let unmet_gates = gates.iter().filter(|gate| !is_true_condition(&gate.condition_type)).count();
    let ready = match (containers_ready, unmet_gates) {
        (true, 0) => DraftCondition { kind: "Ready", is_true: true, reason: None, message: None },
        (true, _) => {
            let message = format!("the status of {unmet_gates} pod readiness gate(s) is not \"True\"");
            DraftCondition {
                kind: "Ready",
                is_true: false,
                reason: Some("ReadinessGatesNotReady"),
                message: Some(message),
            }
        }
        (false, _) => {
            DraftCondition { kind: "Ready", is_true: false, reason: unready_reason, message: unready_message.clone() }
        }
    };
    let resize_pending = resize_pending_condition(pod).map(|resize_pending| DraftCondition {
        kind: RESIZE_PENDING,
        is_true: true,
        reason: Some(DEFERRED),
        message: resize_pending.message.clone(),
    });
    let resizing = is_in_progress(pod, pod_state).then(|| {
        let message = match &pod_state.resize {
            Step::Failed(failure) => Some(failure.message.clone()),
            Step::Idle | Step::InProgress { .. } | Step::Done => None,
        };
        DraftCondition {
            kind: RESIZE_IN_PROGRESS,
            is_true: true,
            reason: message.as_ref().map(|_| RESIZE_ERROR_REASON),
            message,
        }
    });
    let mut rules =
        all_containers.iter().flat_map(|pod_container| pod_container.spec.restart_policy_rules.iter().flatten());
    let restarting_all = rules.any(|rule| rule.action == RESTART_ALL).then(|| {
        let is_true = pod_state.restarting_all(pod);
        let reason = if is_true { Some("RestartAllContainersStarted") } else { terminal_reason };
        let message =
            is_true.then(|| "a container exited with a code that matches a RestartAllContainers rule".to_owned());
        DraftCondition { kind: "AllContainersRestarting", is_true, reason, message }
    });
    // `DisruptionTarget` is derived from the status message, which survives an agent restart. A pod evicted for
    // exceeding its own limits does not get the condition.
    let terminal_message = pod_state.terminal.as_ref().and_then(|terminal| terminal.message.as_ref());
    let disruption = terminal_message.filter(|it| phase == Phase::Failed && it.starts_with(NODE_LOW_MESSAGE));
    let disruption = disruption.map(|message| DraftCondition {
        kind: "DisruptionTarget",
        is_true: true,
        reason: Some("TerminationByKubelet"),
        message: Some(message.clone()),
    });
    let init_message = format!("containers with incomplete status: [{}]", uninitialized.join(" "));
    let standard_conditions = vec![
        DraftCondition {
            kind: "PodReadyToStartContainers",
            is_true: pod_state.sandbox == Step::Done && pod_state.teardown != Step::Done,
            reason: None,
            message: None,
        },
        DraftCondition {
            kind: "Initialized",
            is_true: initialized,
            reason: if initialized {
                terminal_reason.filter(|r| *r == "PodCompleted")
            } else {
                Some("ContainersNotInitialized")
            },
            message: (!initialized).then_some(init_message),
        },
        ready,
        DraftCondition {
            kind: "ContainersReady",
            is_true: containers_ready,
            reason: if containers_ready { None } else { unready_reason },
            message: if containers_ready { None } else { unready_message },
        },
        DraftCondition { kind: "PodScheduled", is_true: true, reason: None, message: None },
    ];
    // A terminal pod has no resize conditions.
    standard_conditions
        .into_iter()
        .chain(restarting_all)
        .chain(disruption)
        .chain(resize_pending.into_iter().chain(resizing).filter(|_| terminal_reason.is_none()))
        .collect()
}

#[cfg(test)]
mod tests;
