use k8s_openapi::api::core::v1::PodCondition;
use serde_json::{Value, json};

use super::*;
use crate::pod::{
    allocation::{DEFERRED, RESIZE_PENDING},
    resize::RESIZE_ERROR_REASON,
    state::{Backoff, Failure, RESTART_ALL, TerminalStatus},
};

/// `n` seconds after 2026-01-01T00:00:00Z.
fn second(n: i64) -> Timestamp {
    Timestamp::from_second(1_767_225_600 + n).expect("a time")
}

fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "ns", "uid": "u", "generation": 3});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).expect("a pod")
}

fn pod_state() -> PodState {
    PodState {
        started_at: Some(second(0)),
        sandbox: Step::Done,
        ips: vec!["10.244.0.2".parse().expect("ip")],
        ..PodState::default()
    }
}

fn running() -> ContainerView {
    ContainerView {
        run_state: ContainerRunState::Running { id: "abc".into(), started_at: second(1) },
        start: Step::Done,
        image: ImageStep::Present { id: "sha256:1".into(), record: None, reference: "x@sha256:2".into() },
        ..ContainerView::default()
    }
}

fn exited(code: i32) -> ContainerView {
    let exit = Exit {
        id: "abc".into(),
        attempt: 0,
        code,
        signal: None,
        reason: if code == 0 { "Completed".into() } else { "Error".into() },
        message: None,
        started_at: Some(second(1)),
        finished_at: second(5),
    };
    ContainerView { run_state: ContainerRunState::Exited(exit), ..running() }
}

fn status_json(pod: &Pod, pod_state: &PodState, now: i64) -> Value {
    let hosts = ["192.0.2.1".to_owned()];
    serde_json::to_value(status(pod, pod_state, &hosts, &PodStatus::default(), second(now))).expect("JSON")
}

/// Formats the conditions, such as `Ready=False:ContainersNotReady`. The first five are always
/// `PodReadyToStartContainers`, `Initialized`, `Ready`, `ContainersReady` and `PodScheduled`.
fn conditions(status: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let show = |c: &Value| match c.get("reason") {
        Some(reason) => format!("{}={}:{}", text(&c["type"]), text(&c["status"]), text(reason)),
        None => format!("{}={}", text(&c["type"]), text(&c["status"])),
    };
    status["conditions"].as_array().expect("conditions").iter().map(show).collect()
}

#[test]
fn restart_is_counted_once_the_container_has_started() {
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    let mut pod_state = pod_state();
    let mut starting = ContainerView { attempt: 4, ..ContainerView::default() };
    starting.start.begin();
    // After its back-off, a container is terminated again while its image and volumes are refreshed.
    for state in [json!({"waiting": {"reason": CRASH_LOOP_BACK_OFF}}), json!({"terminated": {"exitCode": 1}})] {
        let previous = json!({"containerStatuses": [{"name": "c", "restartCount": 3, "state": state}]});
        let previous = serde_json::from_value(previous).expect("a status");
        for (view, expected) in [(starting.clone(), 3), (ContainerView { attempt: 4, ..running() }, 4)] {
            *pod_state.view_mut("c") = view;
            let statuses = status(&pod, &pod_state, &[], &previous, second(9)).container_statuses.expect("statuses");
            assert_eq!(statuses[0].restart_count, expected, "{state}");
        }
    }
}

#[test]
fn running_pod_is_ready() {
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    let mut pod_state = pod_state();
    *pod_state.view_mut("c") = running();
    let status = status_json(&pod, &pod_state, 9);
    assert_eq!(status["phase"], "Running");
    assert_eq!((&status["podIP"], &status["hostIP"]), (&json!("10.244.0.2"), &json!("192.0.2.1")));
    assert_eq!(status["observedGeneration"], 3);
    assert_eq!(
        conditions(&status),
        [
            "PodReadyToStartContainers=True",
            "Initialized=True",
            "Ready=True",
            "ContainersReady=True",
            "PodScheduled=True"
        ]
    );
    assert_eq!(
        status["containerStatuses"][0],
        json!({
            "name": "c", "image": "docker.io/library/x:latest", "imageID": "x@sha256:2", "containerID": "minik8s://abc",
            "ready": true, "started": true, "restartCount": 0, "lastState": {}, "state": {"running": {"startedAt": "2026-01-01T00:00:01Z"}},
            "resources": {},
        })
    );
}

#[test]
fn reports_all_containers_restarting() {
    let rules = json!([{"action": RESTART_ALL, "exitCodes": {"operator": "In", "values": [42]}}]);
    let container = json!({"name": "c", "image": "x", "restartPolicy": "Never", "restartPolicyRules": rules});
    let pod = pod(json!({"containers": [container]}));
    for (view, expected) in [
        (running(), "AllContainersRestarting=False"),
        (exited(42), "AllContainersRestarting=True:RestartAllContainersStarted"),
    ] {
        let mut pod_state = pod_state();
        *pod_state.view_mut("c") = view;
        assert_eq!(conditions(&status_json(&pod, &pod_state, 9))[5..], [expected]);
    }
}

#[test]
fn reports_applied_resources() {
    let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let mut pod = pod(json!({"containers": [{"name": "c", "image": "x", "resources": requests("2")}]}));
    let pending_status =
        json!({"conditions": [{"type": RESIZE_PENDING, "status": "True", "reason": DEFERRED, "message": "full"}]});
    let applied = serde_json::from_value(requests("1")).expect("resources");
    let mut pod_state = pod_state();
    *pod_state.view_mut("c") = ContainerView { applied_resources: Some(applied), ..running() };
    let failure = Failure::new(RESIZE_ERROR_REASON, "why".into(), 0, second(0));
    // (the resize step, whether another is pending, the expected conditions)
    let table = [
        (Step::InProgress { tries: 0 }, false, vec!["PodResizeInProgress=True"]),
        (Step::Failed(failure.clone()), false, vec!["PodResizeInProgress=True:Error"]),
        (Step::Failed(failure), true, vec!["PodResizePending=True:Deferred", "PodResizeInProgress=True:Error"]),
    ];
    for (resize, is_pending, expected) in table {
        pod_state.resize = resize;
        pod.status = is_pending.then(|| serde_json::from_value(pending_status.clone()).expect("a status"));
        let status = status_json(&pod, &pod_state, 9);
        assert_eq!(conditions(&status)[5..], expected);
        let container = &status["containerStatuses"][0];
        assert_eq!((&container["allocatedResources"]["cpu"], &container["resources"]), (&json!("2"), &requests("1")));
        assert_eq!((&status["allocatedResources"]["cpu"], &status["resources"]), (&json!("2"), &Value::Null));
    }
    pod_state.view_mut("c").applied_resources = serde_json::from_value(requests("2000m")).expect("resources");
    pod.status = None;
    let status = status_json(&pod, &pod_state, 9);
    assert_eq!((conditions(&status).len(), &status["resources"]), (5, &requests("2")));
}

#[test]
fn reports_waiting_reasons() {
    let failure = |reason: &str| Failure::new(reason, "why".into(), 0, second(0));
    let image = |reason: &str| ContainerView { image: ImageStep::Failed(failure(reason)), ..ContainerView::default() };
    let retrying = ContainerView {
        image: ImageStep::Pulling { previous_failure: Some(failure("ErrImagePull")) },
        ..ContainerView::default()
    };
    let create =
        ContainerView { start: Step::Failed(failure("CreateContainerConfigError")), ..ContainerView::default() };
    let backoff = ContainerView {
        backoff: Backoff { delay: jiff::SignedDuration::from_secs(80), updated: Some(second(1)), announced: true },
        attempt: 4,
        ..exited(1)
    };
    // (the container, the current time in seconds, reason, message). The failures happen at second 0.
    let table = [
        (ContainerView::default(), 1, "ContainerCreating", Value::Null),
        (image("ErrImagePull"), 1, "ErrImagePull", json!("why")),
        (image("ErrImagePull"), 4, "ImagePullBackOff", json!("Back-off pulling image \"x\": ErrImagePull: why")),
        (retrying, 11, "ImagePullBackOff", json!("Back-off pulling image \"x\": ErrImagePull: why")),
        (image("InvalidImageName"), 9, "InvalidImageName", json!("why")),
        (create, 1, "CreateContainerConfigError", json!("why")),
        (backoff, 6, "CrashLoopBackOff", json!("back-off 1m20s restarting failed container=c pod=p_ns(u)")),
    ];
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    for (view, now, reason, message) in table {
        let mut pod_state = pod_state();
        *pod_state.view_mut("c") = view;
        let status = status_json(&pod, &pod_state, now);
        let waiting = &status["containerStatuses"][0]["state"]["waiting"];
        assert_eq!((&waiting["reason"], &waiting["message"]), (&json!(reason), &message));
        let phase = if reason == "CrashLoopBackOff" { "Running" } else { "Pending" };
        assert_eq!(status["phase"], phase, "{reason}");
        let ready = conditions(&status)[2].clone();
        assert_eq!(ready, "Ready=False:ContainersNotReady");
    }
}

#[test]
fn crash_loop_reports_last_state() {
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    let mut pod_state = pod_state();
    let mut view = exited(3);
    view.backoff = Backoff { delay: jiff::SignedDuration::from_secs(10), updated: Some(second(1)), announced: true };
    *pod_state.view_mut("c") = view;
    let status = status_json(&pod, &pod_state, 6);
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
}

#[test]
fn init_containers_hold_the_pod_pending() {
    let pod = pod(json!({
        "initContainers": [{"name": "i", "image": "x"}], "containers": [{"name": "c", "image": "x"}],
    }));
    let mut pod_state = pod_state();
    *pod_state.view_mut("i") = running();
    let status = status_json(&pod, &pod_state, 2);
    assert_eq!(status["phase"], "Pending");
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(conditions(&status)[1], "Initialized=False:ContainersNotInitialized");
    *pod_state.view_mut("i") = exited(0);
    *pod_state.view_mut("c") = running();
    let status = status_json(&pod, &pod_state, 2);
    assert_eq!((&status["phase"], conditions(&status)[1].as_str()), (&json!("Running"), "Initialized=True"));
    assert_eq!(status["initContainerStatuses"][0]["ready"], true);
}

#[test]
fn probes_and_gates_decide_readiness() {
    let probe = json!({"exec": {"command": ["x"]}});
    let spec = json!({
        "containers": [{"name": "c", "image": "x", "readinessProbe": probe, "startupProbe": probe}],
        "readinessGates": [{"conditionType": "example.org/gate"}],
    });
    let mut pod = pod(spec);
    let mut pod_state = pod_state();
    let mut readiness_with = |startup: Option<bool>, readiness: Option<bool>, pod: &Pod| {
        let mut view = running();
        view.probes.startup = startup;
        view.probes.readiness = readiness;
        *pod_state.view_mut("c") = view;
        let status = status_json(pod, &pod_state, 2);
        let container = &status["containerStatuses"][0];
        (container["started"] == true, container["ready"] == true, conditions(&status)[2].clone())
    };
    let unready = || "Ready=False:ContainersNotReady".to_owned();
    assert_eq!(readiness_with(None, None, &pod), (false, false, unready()));
    assert_eq!(readiness_with(Some(true), None, &pod), (true, false, unready()));
    assert_eq!(readiness_with(Some(true), Some(false), &pod), (true, false, unready()));
    assert_eq!(
        readiness_with(Some(true), Some(true), &pod),
        (true, true, "Ready=False:ReadinessGatesNotReady".to_owned())
    );
    let gate = json!({"conditions": [{"type": "example.org/gate", "status": "True"}]});
    pod.status = Some(serde_json::from_value(gate).expect("a status"));
    assert_eq!(readiness_with(Some(true), Some(true), &pod), (true, true, "Ready=True".to_owned()));
}

#[test]
fn derives_terminal_phase() {
    let pod = pod(
        json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "x"}], "restartPolicy": "Never"}),
    );
    let terminal =
        |phase| Some(TerminalStatus { phase, reason: Some("Why".into()), message: None, is_disruption: false });
    let stop = DesiredState::Stop { since: second(0), grace_seconds: 30 };
    // (a, b, terminal, desired, phase, reason of Ready)
    let table = [
        (exited(0), running(), None, DesiredState::Run, "Running", "ContainersNotReady"),
        (exited(0), exited(0), terminal(Phase::Succeeded), DesiredState::Run, "Succeeded", "PodCompleted"),
        (exited(0), exited(1), terminal(Phase::Failed), DesiredState::Run, "Failed", "PodFailed"),
        (exited(0), running(), terminal(Phase::Failed), DesiredState::Run, "Running", "ContainersNotReady"),
        (exited(0), exited(137), None, stop.clone(), "Failed", "PodFailed"),
        (exited(0), exited(0), None, stop, "Succeeded", "PodCompleted"),
    ];
    for (a, b, terminal, desired, phase, reason) in table {
        let mut pod_state = PodState { terminal, desired, ..pod_state() };
        *pod_state.view_mut("a") = a;
        *pod_state.view_mut("b") = b;
        let status = status_json(&pod, &pod_state, 6);
        assert_eq!(status["phase"], phase);
        assert_eq!(conditions(&status)[2], format!("Ready=False:{reason}"));
    }
}

#[test]
fn terminal_phase_waits_for_claim_release() {
    let claims = json!([{"name": "gpu", "resourceClaimName": "gpu"}]);
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}], "resourceClaims": claims}));
    let terminal = Some(TerminalStatus { phase: Phase::Succeeded, reason: None, message: None, is_disruption: false });
    let mut pod_state = PodState { terminal, ..pod_state() };
    *pod_state.view_mut("c") = exited(0);
    for (teardown, before, expected) in [
        (Step::InProgress { tries: 0 }, "Running", "Running"),
        (Step::Done, "Running", "Succeeded"),
        (Step::Idle, "Succeeded", "Succeeded"),
    ] {
        pod_state.teardown = teardown;
        let previous = PodStatus { phase: Some(before.to_owned()), ..PodStatus::default() };
        let next = status(&pod, &pod_state, &[], &previous, second(6));
        assert_eq!(next.phase.as_deref(), Some(expected), "after {before}: {:?}", pod_state.teardown);
    }
}

#[test]
fn transitions_keep_their_times() {
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    let mut pod_state = pod_state();
    let first = status(&pod, &pod_state, &[], &PodStatus::default(), second(1));
    *pod_state.view_mut("c") = running();
    let next = status(&pod, &pod_state, &[], &first, second(2));
    let times = |status: &PodStatus| -> Vec<i64> {
        let second = |c: &PodCondition| c.last_transition_time.as_ref().map_or(0, |t| t.0.as_second() - 1_767_225_600);
        status.conditions.iter().flatten().map(second).collect()
    };
    assert_eq!(times(&first), [1, 1, 1, 1, 1]);
    assert_eq!(times(&next), [1, 1, 2, 2, 1]);
}

#[test]
fn termination_messages_share_twelve_kibibytes() {
    let names: Vec<String> = (0..7).map(|n| format!("c{n}")).collect();
    let pod = pod(json!({"containers": names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>()}));
    let (mut pod_state, mut view) = (pod_state(), exited(1));
    if let ContainerRunState::Exited(exit) = &mut view.run_state {
        exit.message = Some("é".repeat(2048));
        view.previous_exit = Some(exit.clone());
    }
    pod_state.containers.extend(names.into_iter().map(|name| (name, Box::new(view.clone()))));
    let status = status_json(&pod, &pod_state, 9);
    for state in ["state", "lastState"] {
        let message = status["containerStatuses"][6][state]["terminated"]["message"].as_str();
        // 12 KiB over 7 containers is 1755 bytes, cut back to a whole two-byte character.
        assert_eq!(message.map(str::len), Some(1754), "{state}");
    }
}

#[test]
fn only_node_pressure_makes_a_disruption_target() {
    let pod = pod(json!({"containers": [{"name": "c", "image": "x"}]}));
    for (is_disruption, view, expected) in
        [(true, exited(137), true), (true, running(), false), (false, exited(137), false)]
    {
        let reason = Some("Evicted".to_owned());
        let message = Some("why".to_owned());
        let terminal = Some(TerminalStatus { phase: Phase::Failed, reason, message, is_disruption });
        let state = PodState { terminal, containers: [("c".to_owned(), Box::new(view))].into(), ..pod_state() };
        let found = conditions(&status_json(&pod, &state, 9));
        assert_eq!(found.iter().any(|it| it == "DisruptionTarget=True:TerminationByKubelet"), expected, "{found:?}");
    }
}

#[test]
fn sorts_containers_and_reports_mounts_and_unmet_gates() {
    let mounts = json!([{"name": "v", "mountPath": "/v", "readOnly": true}]);
    let containers = json!([{"name": "zz"}, {"name": "aa", "volumeMounts": mounts}]);
    let pod = pod(json!({"containers": containers, "readinessGates": [{"conditionType": "example.org/gate"}]}));
    let containers = [("zz".into(), Box::new(running())), ("aa".into(), Box::new(running()))].into();
    let status = status_json(&pod, &PodState { containers, ..pod_state() }, 9);
    let expected = json!([{"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "Disabled"}]);
    assert_eq!(status["containerStatuses"][0]["volumeMounts"], expected);
    assert!(status["conditions"][2]["message"].to_string().contains("example.org/gate"), "{status}");
}

#[test]
fn failed_pull_of_a_new_image_is_the_waiting_reason() {
    let image = ImageStep::Failed(Failure::pull(ERR_IMAGE_PULL, "not found".into(), 0, second(5)));
    let containers = [("c".into(), Box::new(ContainerView { image, replacing: true, ..exited(143) }))].into();
    let status = status_json(&pod(json!({"containers": [{"name": "c"}]})), &PodState { containers, ..pod_state() }, 9);
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "ImagePullBackOff");
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 143);
}

#[test]
fn container_that_was_due_terminates_with_its_pod() {
    let pod = pod(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    let desired = DesiredState::Stop { since: second(1), grace_seconds: 30 };
    let status = status_json(&pod, &PodState { desired, ..pod_state() }, 9);
    assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["reason"], STATUS_UNKNOWN);
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
}
