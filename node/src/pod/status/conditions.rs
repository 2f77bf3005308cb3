//! Computes the pod conditions that the node owns. Pure.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodCondition, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};

use crate::pod::{
    allocation::{DEFERRED, RESIZE_PENDING, resize_pending_condition},
    containers::{PodContainer, Role},
    resize::{RESIZE_ERROR_REASON, RESIZE_IN_PROGRESS, is_in_progress},
    state::{ContainerRunState, Phase, PodState, RESTART_ALL, Step, init_done, ready},
};

pub const DISRUPTION_TARGET: &str = "DisruptionTarget";
/// The condition's reason for a pod that the node has evicted, preempted or shut down.
pub const TERMINATION_BY_KUBELET: &str = "TerminationByKubelet";

/// A condition before its times are filled in.
struct DraftCondition {
    kind: &'static str,
    is_true: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

pub fn conditions(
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
    let ready = match (containers_ready, unmet_gates(pod)) {
        (true, None) => DraftCondition { kind: "Ready", is_true: true, reason: None, message: None },
        (true, message) => {
            DraftCondition { kind: "Ready", is_true: false, reason: Some("ReadinessGatesNotReady"), message }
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
    let disrupted = pod_state.terminal.as_ref().filter(|terminal| phase == Phase::Failed && terminal.is_disruption);
    let disruption = disrupted.map(|terminal| DraftCondition {
        kind: DISRUPTION_TARGET,
        is_true: true,
        reason: Some(TERMINATION_BY_KUBELET),
        message: terminal.message.clone(),
    });
    let has_sandbox = pod_state.sandbox == Step::Done && pod_state.teardown != Step::Done;
    let init_message = format!("containers with incomplete status: [{}]", uninitialized.join(" "));
    let standard_conditions = vec![
        DraftCondition {
            kind: "PodReadyToStartContainers",
            is_true: has_sandbox,
            reason: (!has_sandbox).then_some("PodSandboxNotReady"),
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

/// Names the readiness gates that are not met. Other controllers set their conditions on the object.
fn unmet_gates(pod: &Pod) -> Option<String> {
    let gates = pod.spec.as_ref()?.readiness_gates.iter().flatten().map(|gate| &gate.condition_type);
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let describe = |gate: &String| match conditions.iter().find(|it| it.type_ == *gate).map(|it| it.status.as_str()) {
        Some("True") => None,
        Some(status) => Some(format!("the status of pod readiness gate {gate:?} is not \"True\", but {status}")),
        None => Some(format!("corresponding condition of pod readiness gate {gate:?} does not exist.")),
    };
    gates.filter_map(describe).reduce(|all, next| all + ", " + &next)
}
