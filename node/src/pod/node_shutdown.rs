//! What a node's shutdown means for a pod. Pure.
//!
//! The kubelet fails every pod. Here, only a pod that could not restart fails, as a disruption. The others stay bound,
//! keep their files and images, and resume with the node.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};

use super::{
    containers::{PodContainer, Role, pod_containers, should_restart},
    state::{ContainerRunState, DesiredState, KILLED_EXIT_CODE, Phase, PodState, TerminalStatus},
};

/// The kubelet's `status.reason` and `status.message`.
pub const TERMINATED: &str = "Terminated";
const TERMINATED_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";
/// Why a pod is not ready, and why its containers wait.
const NODE_SHUTDOWN: &str = "NodeShutdown";
const NODE_SHUTDOWN_MESSAGE: &str = "the node is shutting down";

/// Whether stopping the containers that are alive leaves the pod with nothing to restart.
pub fn fails_pod(pod: &Pod, state: &PodState) -> bool {
    let containers = pod_containers(pod);
    let of_role = |role: Role| containers.iter().copied().filter(move |container| container.role == role);
    let is_lost = |container: PodContainer<'_>| {
        state.view(container.name()).alive() && !should_restart(pod, container, KILLED_EXIT_CODE)
    };
    let has_finished = |container: PodContainer<'_>| {
        let view = state.view(container.name());
        view.exit().is_some_and(|exit| !view.restarts(pod, container, exit))
    };
    of_role(Role::Init).any(is_lost)
        || of_role(Role::Main).any(is_lost) && of_role(Role::Main).all(|main| is_lost(main) || has_finished(main))
}

/// The pod fails even if its containers exit with 0, because they were asked to.
pub fn disruption() -> TerminalStatus {
    TerminalStatus {
        phase: Phase::Failed,
        reason: Some(TERMINATED.to_owned()),
        message: Some(TERMINATED_MESSAGE.to_owned()),
        is_disruption: true,
    }
}

/// Returns the state to report during the shutdown, from which the next agent continues. An interrupted container
/// already waits for its next attempt, so that it restarts whatever its exit code was.
pub fn state_to_report(pod: &Pod, state: &PodState, now: Timestamp) -> PodState {
    let mut state = state.clone();
    if state.terminal.is_some() || pod.metadata.deletion_timestamp.is_some() {
        return state;
    }
    state.desired = DesiredState::Run;
    for container in pod_containers(pod) {
        let view = state.view_mut(container.name());
        if view.interrupted
            && should_restart(pod, container, KILLED_EXIT_CODE)
            && let Some(exit) = view.exit().cloned()
        {
            view.run_state = ContainerRunState::Absent;
            view.next_attempt(exit);
            view.start.fail(NODE_SHUTDOWN, NODE_SHUTDOWN_MESSAGE.to_owned(), now);
        }
    }
    state
}

/// Marks a pod that has not ended as not ready. A disruption's reason is shown before the containers have exited, so
/// that the next agent finds it if the machine does not wait for them.
pub fn mark_status(status: &mut PodStatus, state: &PodState, previous: &PodStatus, now: Timestamp) {
    if state.terminal == Some(disruption()) {
        status.reason = Some(TERMINATED.to_owned());
    }
    let conditions = status.conditions.iter_mut().flatten();
    for condition in conditions.filter(|condition| matches!(condition.type_.as_str(), "Ready" | "ContainersReady")) {
        let old =
            previous.conditions.iter().flatten().find(|old| old.type_ == condition.type_ && old.status == "False");
        condition.last_transition_time = old.and_then(|old| old.last_transition_time.clone()).or(Some(Time(now)));
        condition.status = "False".to_owned();
        condition.reason = Some(NODE_SHUTDOWN.to_owned());
        condition.message = Some(NODE_SHUTDOWN_MESSAGE.to_owned());
    }
}
