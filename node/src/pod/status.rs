//! Computes a pod's status from its spec, observed state and previous status. Pure.

mod conditions;

use api::meta::time::format_duration;
pub(super) use conditions::{DISRUPTION_TARGET, TERMINATION_BY_KUBELET};
use host::util::pod_object::is_terminal;
use image::qualified_name;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
        ContainerUser, HostIP, Pod, PodIP, PodStatus, ResourceRequirements, VolumeMount, VolumeMountStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{
    containers::{PodContainer, Role, pod_containers},
    node_shutdown,
    plan::{PULL_ERROR_DISPLAY_TIME, format_pod},
    resize::{allocated, is_in_progress, reported_resources},
    state::{
        ContainerRunState, ContainerView, DesiredState, Exit, ImageStep, KILLED_EXIT_CODE, Phase, PodState,
        STATUS_UNKNOWN, Step, init_done, ready, started,
    },
};
use crate::events::truncated;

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
    if !pod_state.node_shutdown {
        return status_of_state(pod, pod_state, host_ips, previous, now);
    }
    let pod_state = node_shutdown::state_to_report(pod, pod_state, now);
    let mut status = status_of_state(pod, &pod_state, host_ips, previous, now);
    if !is_terminal(&status) {
        node_shutdown::mark_status(&mut status, &pod_state, previous, now);
    }
    status
}

fn status_of_state(
    pod: &Pod,
    pod_state: &PodState,
    host_ips: &[String],
    previous: &PodStatus,
    now: Timestamp,
) -> PodStatus {
    let all_containers = pod_containers(pod);
    let phase = phase(pod, pod_state, &all_containers, previous);
    let of_role = |chosen: fn(Role) -> bool| -> Vec<ContainerStatus> {
        let chosen = all_containers.iter().filter(|m| chosen(m.role));
        let status = |pod_container: &PodContainer<'_>| {
            previous_until_restarted(pod_state, pod_container.name(), previous)
                .unwrap_or_else(|| container(pod, pod_state, &all_containers, *pod_container, phase, now))
        };
        chosen.map(status).collect()
    };
    let inits = of_role(Role::is_init);
    let (mut mains, mut ephemeral) = (of_role(|role| role == Role::Main), of_role(|role| role == Role::Ephemeral));
    // The kubelet keeps the spec's order only for init containers.
    for statuses in [&mut mains, &mut ephemeral] {
        statuses.sort_by(|a, b| a.name.cmp(&b.name));
    }
    let host_network = pod.spec.as_ref().and_then(|s| s.host_network).unwrap_or(false);
    let ips: Vec<String> = if host_network && pod_state.started_at.is_some() {
        host_ips.to_vec()
    } else {
        pod_state.ips.iter().map(ToString::to_string).collect()
    };
    let ips = if ips.is_empty() && !host_network { kept_ips(pod_state, previous) } else { ips };
    // A rejected pod has no container statuses.
    let is_rejected = pod_state.terminal.is_some()
        && previous.container_statuses.is_none()
        && all_containers.iter().all(|m| never_started(&pod_state.view(m.name())));
    let terminal = pod_state.terminal.as_ref().filter(|_| matches!(phase, Phase::Failed | Phase::Succeeded));
    let allocated = pod.spec.as_ref().map(allocated).unwrap_or_default();
    // During a resize, the allocated resources are not applied yet, so keep reporting the previous ones.
    let resources = if is_in_progress(pod, pod_state) { previous.resources.clone() } else { Some(allocated.clone()) };
    PodStatus {
        phase: Some(phase.name().to_owned()),
        conditions: Some(conditions::conditions(pod, pod_state, &all_containers, phase, previous, now)),
        container_statuses: (!is_rejected).then_some(mains),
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

/// As under the kubelet, a container that is terminated or in `CrashLoopBackOff` keeps that status until it has been
/// restarted. Clients would otherwise take its `lastState` for the run that `restartCount` counts.
fn previous_until_restarted(pod_state: &PodState, name: &str, previous: &PodStatus) -> Option<ContainerStatus> {
    let view = pod_state.containers.get(name)?;
    if !matches!(view.start, Step::InProgress { .. }) || view.exit().is_some() {
        return None;
    }
    let mut statuses = previous.container_statuses.iter().chain(&previous.init_container_statuses).flatten();
    let status = statuses.find(|status| status.name == name)?;
    let state = status.state.as_ref()?;
    let is_backing_off = state.waiting.as_ref().is_some_and(|it| it.reason.as_deref() == Some(CRASH_LOOP_BACK_OFF));
    // An init container that has completed is ready, and must not stay so when it runs again.
    let is_still_terminated = state.terminated.is_some() && !status.ready && !view.running();
    (is_backing_off || is_still_terminated).then(|| status.clone())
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
    phase: Phase,
    now: Timestamp,
) -> ContainerStatus {
    let mut view = pod_state.view(pod_container.name());
    if pod_container.role == Role::Ephemeral
        && let Some(exit) = view.previous_exit.take()
    {
        // Ephemeral containers never restart, even in a new sandbox.
        (view.run_state, view.attempt) = (ContainerRunState::Exited(exit), 0);
    }
    // The name must belong to the ID, also while the container is stopped for a new image.
    let resolved_name = view.image_name.as_ref().filter(|_| matches!(view.image, ImageStep::Present { .. }));
    let name = resolved_name.or(pod_container.spec.image.as_ref()).cloned().unwrap_or_default();
    let (image, image_id) = match view.image_id(&name) {
        Some(image_id) => (qualified_name(&name), image_id.to_owned()),
        None => (name, String::new()),
    };
    let terminated = |exit: &Exit| terminated(exit, MAX_POD_MESSAGE_BYTES / all_containers.len().max(1));
    let mut last = view.previous_exit.clone();
    let state = match &view.run_state {
        ContainerRunState::Running { .. } if starting(&view) => waiting(all_containers, &view),
        ContainerRunState::Running { started_at, .. } => ContainerState {
            // In seconds, as the API has it: the exact time replaces an estimate, which must not cost a second write.
            running: Some(ContainerStateRunning {
                started_at: Timestamp::from_second(started_at.as_second()).ok().map(Time),
            }),
            ..ContainerState::default()
        },
        ContainerRunState::Absent if phase == Phase::Failed && was_due(pod_state, all_containers, pod_container) => {
            never_created()
        }
        ContainerRunState::Absent => match view.image.failure() {
            Some(failure) => pull_failure(pod_container, failure, now),
            None => waiting(all_containers, &view),
        },
        ContainerRunState::Exited(exit) => {
            let will_restart = (view.replacing || view.restarts(pod, pod_container, exit))
                && pod_state.desired == DesiredState::Run
                && pod_state.terminal.is_none();
            match view.backoff.until(exit.finished_at).filter(|until| will_restart && !view.replacing && *until > now) {
                Some(_) => {
                    last = Some(exit.clone());
                    let text = format_duration(view.backoff.delay.as_secs().saturating_mul(1_000_000_000));
                    let message = format!(
                        "back-off {text} restarting failed container={} pod={}",
                        pod_container.name(),
                        format_pod(pod)
                    );
                    waiting_state(CRASH_LOOP_BACK_OFF, Some(message))
                }
                None => match view.image.failure().filter(|_| will_restart) {
                    Some(failure) => {
                        last = Some(exit.clone());
                        pull_failure(pod_container, failure, now)
                    }
                    None => terminated(exit),
                },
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
        allocated_resources_status: pod_state.device_health.get(pod_container.name()).cloned(),
        resources: has_started.then_some(applied),
        user: view.user.clone().map(|user| ContainerUser { linux: Some(user) }),
        volume_mounts: pod_container
            .spec
            .volume_mounts
            .as_ref()
            .map(|mounts| mounts.iter().map(mount_status).collect()),
        ..ContainerStatus::default()
    }
}

fn mount_status(mount: &VolumeMount) -> VolumeMountStatus {
    let read_only = mount.read_only.filter(|read_only| *read_only);
    let is_recursive = matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only,
        recursive_read_only: read_only.map(|_| if is_recursive { "Enabled" } else { "Disabled" }.to_owned()),
        ..VolumeMountStatus::default()
    }
}

/// Whether no init container held this container back.
fn was_due(pod_state: &PodState, all_containers: &[PodContainer<'_>], pod_container: PodContainer<'_>) -> bool {
    let mut earlier = all_containers.iter().take_while(|other| other.name() != pod_container.name());
    pod_container.role != Role::Ephemeral && earlier.all(|other| init_done(*other, &pod_state.view(other.name())))
}

/// The state of a container whose pod ended first. Clients wait for a terminated state, and Jobs match its exit code.
fn never_created() -> ContainerState {
    let terminated = ContainerStateTerminated {
        exit_code: KILLED_EXIT_CODE,
        reason: Some(STATUS_UNKNOWN.to_owned()),
        message: Some("The container could not be located when the pod was terminated".to_owned()),
        ..ContainerStateTerminated::default()
    };
    ContainerState { terminated: Some(terminated), ..ContainerState::default() }
}

fn waiting_state(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ContainerState { waiting: Some(waiting), ..ContainerState::default() }
}

fn waiting(all_containers: &[PodContainer<'_>], view: &ContainerView) -> ContainerState {
    if let Step::Failed(failure) = &view.start {
        return waiting_state(&failure.reason, Some(failure.message.clone()));
    }
    let has_init_containers = all_containers.iter().any(|m| m.role.is_init());
    waiting_state(if has_init_containers { "PodInitializing" } else { "ContainerCreating" }, None)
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

#[cfg(test)]
mod tests;
