//! Restores a pod's state after an agent restart, from its last status and the runtime. Running containers are adopted
//! untouched. Pure.

use host::util::pod_object::container_statuses;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use runtime::{ContainerState, RunState};

use super::{
    containers::{PodContainer, pod_containers},
    node_shutdown,
    spec::{effective_resources, pod_cgroup},
    state::{
        ContainerRunState, ContainerView, Exit, ImageStep, Phase, PodState, ProbeView, ReportedImage, STATUS_UNKNOWN,
        Step, TerminalStatus,
    },
    status::{CRASH_LOOP_BACK_OFF, DISRUPTION_TARGET, ID_SCHEME, TERMINATION_BY_KUBELET},
};

/// A pod's sandbox and containers in the runtime.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RuntimePod {
    pub is_sandbox_alive: bool,
    pub containers: Vec<ContainerState>,
}

/// Builds a worker's initial state. `started_from` is the spec that the containers were started from, if known.
pub fn restore_state(pod: &Pod, started_from: Option<&Pod>, runtime_pod: &RuntimePod, now: Timestamp) -> PodState {
    let status = pod.status.clone().unwrap_or_default();
    let mut pod_state = PodState {
        started_at: status.start_time.as_ref().map(|t| t.0),
        ips: status.pod_ips.iter().flatten().filter_map(|ip| ip.ip.parse().ok()).collect(),
        ..PodState::default()
    };
    let phase = match status.phase.as_deref() {
        Some("Succeeded") => Some(Phase::Succeeded),
        Some("Failed") => Some(Phase::Failed),
        _ => None,
    };
    let is_disruption = status.conditions.iter().flatten().any(|condition| {
        condition.type_ == DISRUPTION_TARGET && condition.reason.as_deref() == Some(TERMINATION_BY_KUBELET)
    });
    pod_state.terminal = phase.map(|phase| TerminalStatus {
        phase,
        reason: status.reason.clone(),
        message: status.message.clone(),
        is_disruption,
    });
    let host_network = pod.spec.as_ref().and_then(|s| s.host_network).unwrap_or(false);
    // A sandbox without an IP was never attached to the network, and is re-created.
    let has_usable_sandbox = runtime_pod.is_sandbox_alive && (host_network || !pod_state.ips.is_empty());
    if has_usable_sandbox {
        pod_state.sandbox = Step::Done;
    } else if pod_state.terminal.is_none() {
        pod_state.ips.clear();
    }
    let statuses: Vec<&ContainerStatus> = container_statuses(pod).collect();
    let applied_pod = with_reported_resources(pod, &statuses, runtime_pod);
    pod_state.cgroup = applied_pod.spec.as_ref().filter(|_| has_usable_sandbox).map(pod_cgroup);
    for (pod_container, applied_container) in pod_containers(pod).into_iter().zip(pod_containers(&applied_pod)) {
        let reported = statuses.iter().find(|s| s.name == pod_container.name()).copied();
        let mut view = view(pod_container, reported, runtime_pod, now);
        // `probe_failed` is not saved, so infer it: an attempt reported in `CrashLoopBackOff` was due to restart, and
        // must still restart even if it exited with 0.
        let same_attempt = reported.filter(|reported| u32::try_from(reported.restart_count) == Ok(view.attempt));
        view.probe_failed = same_attempt
            .and_then(|reported| reported.state.as_ref()?.waiting.as_ref()?.reason.as_deref())
            == Some(CRASH_LOOP_BACK_OFF);
        let before =
            started_from.map_or_else(Vec::new, pod_containers).into_iter().find(|m| m.name() == pod_container.name());
        view.image_name = match view.run_state {
            ContainerRunState::Absent => None,
            _ => before.unwrap_or(pod_container).spec.image.clone(),
        };
        view.applied_resources =
            applied_pod.spec.as_ref().map(|spec| effective_resources(spec, applied_container.spec));
        pod_state.containers.insert(pod_container.name().to_owned(), Box::new(view));
    }
    if pod_state.terminal.is_some() {
        return pod_state;
    }
    // `minik8s dev stop` removes sandboxes and checkpoints, and writes no status.
    let was_removed = started_from.is_none() && !has_usable_sandbox && node_shutdown::fails_pod(pod, &pod_state);
    if was_removed || status.reason.as_deref() == Some(node_shutdown::TERMINATED) {
        pod_state.terminal = Some(node_shutdown::disruption());
    }
    if !has_usable_sandbox {
        apply_sandbox_loss(pod, &mut pod_state, now);
    }
    pod_state
}

fn apply_sandbox_loss(pod: &Pod, pod_state: &mut PodState, now: Timestamp) {
    let is_terminal = pod_state.terminal.is_some();
    for pod_container in pod_containers(pod) {
        let view = pod_state.view_mut(pod_container.name());
        if is_terminal {
            view.assume_lost("The container could not be located after the node was shut down", now);
        } else {
            view.apply_sandbox_loss(pod, pod_container, now);
        }
    }
}

/// Returns the pod with the resources reported in its status.
fn with_reported_resources(pod: &Pod, statuses: &[&ContainerStatus], runtime_pod: &RuntimePod) -> Pod {
    let mut spec = pod.spec.clone().unwrap_or_default();
    let reported = pod.status.as_ref().and_then(|status| status.resources.as_ref());
    if let (Some(spec_resources), Some(reported)) = (&mut spec.resources, reported) {
        for (own, reported) in
            [(&mut spec_resources.requests, &reported.requests), (&mut spec_resources.limits, &reported.limits)]
        {
            for (name, amount) in own.iter_mut().flatten() {
                *amount = reported.as_ref().and_then(|reported| reported.get(name)).unwrap_or(amount).clone();
            }
        }
    }
    for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
        let attempts =
            runtime_pod.containers.iter().filter(|state| state.id.name == container.name).map(|state| state.id.attempt);
        let current = attempts.max().and_then(|attempt| i32::try_from(attempt).ok());
        // Use the reported resources only if they are those of the current attempt. A later attempt was started with
        // the spec's resources.
        let reported =
            statuses.iter().find(|reported| reported.name == container.name && Some(reported.restart_count) == current);
        if let Some(resources) = reported.and_then(|reported| reported.resources.clone()) {
            container.resources = Some(resources);
        }
    }
    Pod { spec: Some(spec), ..Pod::default() }
}

/// Rebuilds a container's state from the runtime, or from its reported status if the runtime has no attempt of it.
fn view(
    pod_container: PodContainer<'_>,
    reported: Option<&ContainerStatus>,
    runtime_pod: &RuntimePod,
    now: Timestamp,
) -> ContainerView {
    let mut states: Vec<&ContainerState> =
        runtime_pod.containers.iter().filter(|c| c.id.name == pod_container.name()).collect();
    states.sort_by_key(|state| std::cmp::Reverse(state.id.attempt));
    let attempt = reported.and_then(|s| u32::try_from(s.restart_count).ok()).unwrap_or(0);
    let last = reported.and_then(|s| s.last_state.as_ref()?.terminated.as_ref());
    let last = last.map(|terminated| exit_from_status(terminated, attempt.saturating_sub(1), now));
    let mut view = ContainerView { attempt, previous_exit: last, ..ContainerView::default() };
    view.user = reported.and_then(|s| s.user.as_ref()?.linux.clone());
    view.reported_image = reported
        .filter(|reported| !reported.image_id.is_empty())
        .map(|reported| ReportedImage { name: reported.image.clone(), image_id: reported.image_id.clone() });
    let mut states = states.into_iter();
    let Some(current) = states.next() else {
        view.run_state = reported.map(|s| state_from_status(s, attempt, now)).unwrap_or_default();
        if runtime_pod.is_sandbox_alive {
            // If the status says that it runs, the previous agent removed it and died before it saved the exit.
            view.assume_lost("The container could not be located when the node agent restarted", now);
        }
        return view;
    };
    if let Some((RunState::Exited(exit), state)) = states.next().map(|s| (&s.state, s)) {
        view.previous_exit = Some(exit_from_runtime(state, exit, None));
    }
    view.attempt = current.id.attempt;
    // The saved status may predate the container and have no image ID. Use the runtime's then.
    let reference =
        reported.map(|s| &s.image_id).filter(|reported| !reported.is_empty()).unwrap_or(&current.image).clone();
    view.image = ImageStep::Present { id: current.image.clone(), record: None, reference };
    match &current.state {
        // It was never started; the worker removes it and starts the same attempt again.
        RunState::Created => {}
        RunState::Running { started_at } => {
            view.run_state = ContainerRunState::Running { id: current.id.hex(), started_at: *started_at };
            let same_attempt = reported.filter(|s| u32::try_from(s.restart_count).ok() == Some(current.id.attempt));
            // A container is reported running only after its postStart hook, so rerun a hook that the previous agent
            // did not finish.
            let reported_running = same_attempt.and_then(|s| s.state.as_ref()?.running.as_ref()).is_some();
            let hook = pod_container.spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
            view.start = if hook.is_some() && !reported_running { Step::Idle } else { Step::Done };
            // Keep the last probe results until new ones arrive, so an agent restart removes no endpoints.
            view.probes = ProbeView {
                startup: same_attempt.and_then(|s| s.started).filter(|started| *started),
                readiness: same_attempt.map(|s| s.ready),
            };
        }
        RunState::Exited(exit) => {
            let message = reported.and_then(|s| s.state.as_ref()?.terminated.as_ref()?.message.clone());
            let exit = exit_from_runtime(current, exit, message);
            match reported.and_then(|s| u32::try_from(s.restart_count).ok()).filter(|next| *next > current.id.attempt) {
                // The status already counts the next attempt, which was not created yet. Start that attempt, whatever
                // the restart policy.
                Some(next) => (view.attempt, view.previous_exit) = (next, Some(exit)),
                None => (view.run_state, view.start) = (ContainerRunState::Exited(exit), Step::Done),
            }
        }
    }
    view
}

/// Converts an exit reported by the runtime.
pub fn exit_from_runtime(state: &ContainerState, exit: &runtime::Exit, message: Option<String>) -> Exit {
    let reason = match (exit.oom_killed, exit.code) {
        (true, _) => "OOMKilled",
        (false, 0) => "Completed",
        (false, _) => "Error",
    };
    Exit {
        id: state.id.hex(),
        attempt: state.id.attempt,
        code: exit.code,
        signal: exit.signal,
        reason: reason.to_owned(),
        message,
        started_at: exit.started_at,
        finished_at: exit.finished_at,
    }
}

fn state_from_status(status: &ContainerStatus, attempt: u32, now: Timestamp) -> ContainerRunState {
    let state = status.state.clone().unwrap_or_default();
    let id = status.container_id.as_deref().unwrap_or_default().trim_start_matches(ID_SCHEME).to_owned();
    match (state.running, state.terminated) {
        (Some(running), _) => {
            ContainerRunState::Running { id, started_at: running.started_at.map_or(now, |time| time.0) }
        }
        // The pod ended before this attempt was created.
        (None, Some(ended)) if ended.container_id.is_none() && ended.reason.as_deref() == Some(STATUS_UNKNOWN) => {
            ContainerRunState::Absent
        }
        (None, Some(terminated)) => ContainerRunState::Exited(exit_from_status(&terminated, attempt, now)),
        (None, None) => {
            // During back-off, the restart count is that of the exited attempt.
            let backs_off = state.waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some(CRASH_LOOP_BACK_OFF));
            let last_termination = status.last_state.as_ref().and_then(|s| s.terminated.as_ref()).filter(|_| backs_off);
            last_termination.map_or(ContainerRunState::Absent, |ended| {
                ContainerRunState::Exited(exit_from_status(ended, attempt, now))
            })
        }
    }
}

fn exit_from_status(terminated: &ContainerStateTerminated, attempt: u32, now: Timestamp) -> Exit {
    Exit {
        id: terminated.container_id.as_deref().unwrap_or_default().trim_start_matches(ID_SCHEME).to_owned(),
        attempt,
        code: terminated.exit_code,
        signal: terminated.signal,
        reason: terminated.reason.clone().unwrap_or_default(),
        message: terminated.message.clone(),
        started_at: terminated.started_at.as_ref().map(|t| t.0),
        finished_at: terminated.finished_at.as_ref().map_or(now, |t| t.0),
    }
}

#[cfg(test)]
mod tests {
    use runtime::ContainerId;
    use serde_json::{Value, json};

    use super::*;

    fn second(n: i64) -> Timestamp {
        Timestamp::from_second(n).expect("a time")
    }

    fn pod(container: Value, phase: &str) -> Pod {
        let mut status = container;
        status["name"] = json!("c");
        status["image"] = json!("x");
        status["imageID"] = json!("x@1");
        serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
        "spec": {"containers": [{"name": "c", "image": "x"}]},
        "status": {"phase": phase, "podIPs": [{"ip": "10.244.0.2"}], "startTime": "1970-01-01T00:00:01Z", "containerStatuses": [status]},
    }))
    .expect("a pod")
    }

    fn state(attempt: u32, state: RunState) -> ContainerState {
        let id = ContainerId { pod_uid: "u".into(), name: "c".into(), attempt };
        ContainerState { id, pid: None, image: "sha256:1".into(), state }
    }

    fn running_status(count: i32) -> Value {
        json!({"ready": true, "started": true, "restartCount": count, "state": {"running": {"startedAt": "1970-01-01T00:00:02Z"}}, "containerID": "minik8s://old"})
    }

    fn exit(code: i32) -> runtime::Exit {
        runtime::Exit { code, signal: None, oom_killed: code == 137, started_at: None, finished_at: second(9) }
    }

    #[test]
    fn restores_only_the_nodes_own_disruption() {
        for (reason, expected) in [("TerminationByKubelet", true), ("EvictionByEvictionAPI", false)] {
            let mut pod = pod(running_status(0), "Failed");
            let conditions = json!([{"type": "DisruptionTarget", "status": "True", "reason": reason}]);
            pod.status.as_mut().expect("a status").conditions = serde_json::from_value(conditions).expect("conditions");
            let pod_state = restore_state(&pod, None, &RuntimePod::default(), second(10));
            assert_eq!(pod_state.terminal.map(|terminal| terminal.is_disruption), Some(expected), "{reason}");
        }
    }

    #[test]
    fn adopts_running_containers() {
        let runtime_pod = RuntimePod {
            is_sandbox_alive: true,
            containers: vec![
                state(1, RunState::Exited(exit(137))),
                state(2, RunState::Running { started_at: second(5) }),
            ],
        };
        let pod = pod(running_status(2), "Running");
        let pod_state = restore_state(&pod, Some(&pod), &runtime_pod, second(10));
        let view = pod_state.view("c");
        assert_eq!((&pod_state.sandbox, pod_state.ips.len(), pod_state.started_at), (&Step::Done, 1, Some(second(1))));
        assert!(view.running() && view.start == Step::Done && view.attempt == 2);
        assert_eq!(view.previous_exit.as_ref().map(|e| (e.code, e.reason.as_str())), Some((137, "OOMKilled")));
        assert_eq!((view.probes.readiness, view.image_name.as_deref()), (Some(true), Some("x")));
        let plan = crate::pod::plan::plan(&pod, &pod_state, second(10));
        let actions = plan.actions;
        assert_eq!(actions, [crate::pod::plan::Action::PrepareVolumes], "nothing that runs is touched");
    }

    #[test]
    fn running_container_that_the_shim_lacks_has_exited() {
        let (pod, runtime_pod) =
            (pod(running_status(0), "Running"), RuntimePod { is_sandbox_alive: true, containers: vec![] });
        let view = restore_state(&pod, Some(&pod), &runtime_pod, second(10)).view("c");
        assert_eq!(view.exit().map(|exit| (exit.code, exit.reason.as_str())), Some((137, "ContainerStatusUnknown")));
    }

    #[test]
    fn probe_kill_is_not_treated_as_success() {
        let status = json!({"ready": false, "restartCount": 2, "state": {"waiting": {"reason": CRASH_LOOP_BACK_OFF}},
            "lastState": {"terminated": {"exitCode": 0}}});
        let mut pod = pod(status, "Running");
        pod.spec.as_mut().expect("a spec").restart_policy = Some("OnFailure".to_owned());
        // (the attempt that has exited with 0, whether the pod is done). Only attempt 2 was reported in back-off.
        for (attempt, is_done) in [(2, false), (3, true)] {
            let runtime_pod =
                RuntimePod { is_sandbox_alive: true, containers: vec![state(attempt, RunState::Exited(exit(0)))] };
            let actions =
                crate::pod::plan::plan(&pod, &restore_state(&pod, Some(&pod), &runtime_pod, second(10)), second(10))
                    .actions;
            assert_eq!(matches!(actions[0], crate::pod::plan::Action::Finish(_)), is_done, "{actions:?}");
        }
    }

    #[test]
    fn reruns_interrupted_post_start_hook() {
        use crate::pod::plan::{Action, plan};
        let runtime_pod = RuntimePod {
            is_sandbox_alive: true,
            containers: vec![state(0, RunState::Running { started_at: second(5) })],
        };
        let waiting = json!({"ready": false, "restartCount": 0, "state": {"waiting": {"reason": "ContainerCreating"}}});
        for (status, reruns_hook) in [(waiting, true), (running_status(0), false)] {
            let mut pod = pod(status, "Pending");
            let hook = json!({"postStart": {"exec": {"command": ["x"]}}});
            let spec = pod.spec.as_mut().expect("a spec");
            spec.containers[0].lifecycle = serde_json::from_value(hook).expect("a hook");
            let actions = plan(&pod, &restore_state(&pod, None, &runtime_pod, second(10)), second(10)).actions;
            assert_eq!(actions.contains(&Action::PostStart { container: "c".to_owned() }), reruns_hook, "{actions:?}");
        }
    }

    #[test]
    fn resumes_resize_in_progress() {
        let runtime_pod = RuntimePod {
            is_sandbox_alive: true,
            containers: vec![state(1, RunState::Running { started_at: second(5) })],
        };
        let limits = |cpu: &str| json!({"limits": {"cpu": cpu}});
        // (the reported attempt, whether a resize is needed)
        for (reported, is_changed) in [(1, true), (0, false)] {
            let mut status = running_status(reported);
            status["resources"] = limits("1");
            let mut pod = pod(status, "Running");
            let spec = pod.spec.as_mut().expect("a spec");
            spec.containers[0].resources = serde_json::from_value(limits("2")).expect("resources");
            let pod_state = restore_state(&pod, Some(&pod), &runtime_pod, second(10));
            assert_eq!(crate::pod::resize::next_change(&pod, &pod_state).is_some(), is_changed, "{reported}");
        }
    }

    #[test]
    fn observes_exit_during_downtime() {
        let runtime_pod = RuntimePod { is_sandbox_alive: true, containers: vec![state(0, RunState::Exited(exit(3)))] };
        let pod_state = restore_state(&pod(running_status(0), "Running"), None, &runtime_pod, second(10));
        assert_eq!(pod_state.view("c").exit().map(|e| e.code), Some(3));
    }

    #[test]
    fn keeps_reported_next_attempt() {
        let runtime_pod = RuntimePod { is_sandbox_alive: true, containers: vec![state(0, RunState::Exited(exit(0)))] };
        let waiting = json!({"ready": false, "restartCount": 1, "state": {"waiting": {"reason": "PodInitializing"}}});
        let view = restore_state(&pod(waiting, "Running"), None, &runtime_pod, second(10)).view("c");
        assert_eq!(
            (view.attempt, view.run_state, view.previous_exit.map(|exit| exit.code)),
            (1, ContainerRunState::Absent, Some(0))
        );
    }

    #[test]
    fn keeps_restart_count_of_failing_starts() {
        use crate::pod::plan::{Action, plan};
        let terminated = json!({"terminated": {"exitCode": 128, "reason": "StartError"}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        // (the state at the seventh restart, the next attempt)
        for (state, next) in
            [(terminated.clone(), 8), (waiting(CRASH_LOOP_BACK_OFF), 8), (waiting("ContainerCreating"), 7)]
        {
            for sandbox in [true, false] {
                let status = json!({"ready": false, "restartCount": 7, "state": state, "lastState": terminated});
                let pod = pod(status, "Running");
                // A failed create leaves nothing in the runtime.
                let runtime_pod = RuntimePod { is_sandbox_alive: sandbox, containers: Vec::new() };
                let mut pod_state = restore_state(&pod, Some(&pod), &runtime_pod, second(10));
                (pod_state.volumes, pod_state.sandbox) = (Step::Done, Step::Done);
                pod_state.view_mut("c").image =
                    ImageStep::Present { id: "sha256:1".into(), record: None, reference: "x@1".into() };
                let start = Action::StartContainer { container: "c".to_owned(), attempt: next };
                assert_eq!(plan(&pod, &pod_state, second(10)).actions, [start], "{state} {sandbox}");
            }
        }
    }

    #[test]
    fn reboot_restarts_and_counts() {
        let pod_state = restore_state(&pod(running_status(4), "Running"), None, &RuntimePod::default(), second(10));
        let view = pod_state.view("c");
        assert_eq!((&pod_state.sandbox, pod_state.ips.is_empty(), view.attempt), (&Step::Idle, true, 5));
        assert_eq!(view.run_state, ContainerRunState::Absent);
        assert_eq!(view.previous_exit.as_ref().map(|e| e.reason.clone()), Some("ContainerStatusUnknown".to_owned()));
    }

    #[test]
    fn new_pod_has_empty_state() {
        let status = json!({"ready": false, "restartCount": 0, "state": {"waiting": {"reason": "ContainerCreating"}}});
        let pod_state = restore_state(&pod(status, "Pending"), None, &RuntimePod::default(), second(10));
        let view = pod_state.view("c");
        assert_eq!(
            (view.attempt, view.previous_exit.clone(), view.run_state.clone()),
            (0, None, ContainerRunState::Absent)
        );
    }

    #[test]
    fn terminal_pod_stays_terminal() {
        let status =
            json!({"ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": 0, "reason": "Completed"}}});
        let pod = pod(status, "Succeeded");
        let pod_state = restore_state(&pod, None, &RuntimePod::default(), second(10));
        assert_eq!(pod_state.terminal.as_ref().map(|t| t.phase), Some(Phase::Succeeded));
        assert_eq!(pod_state.view("c").exit().map(|e| e.code), Some(0));
        assert!(!crate::pod::plan::plan(&pod, &pod_state, second(10)).actions.iter().any(|a| {
            matches!(a, crate::pod::plan::Action::StartContainer { .. } | crate::pod::plan::Action::CreateSandbox)
        }));
    }

    #[test]
    fn recreates_sandbox_without_ip() {
        let mut without_ip = pod(running_status(0), "Running");
        without_ip.status.as_mut().expect("a status").pod_ips = None;
        let runtime_pod = RuntimePod { is_sandbox_alive: true, containers: Vec::new() };
        assert_eq!(restore_state(&without_ip, None, &runtime_pod, second(10)).sandbox, Step::Idle);
    }
}
