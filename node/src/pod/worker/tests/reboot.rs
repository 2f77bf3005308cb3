//! Pods across a shutdown, and a start without their registry.

use super::*;
use crate::pod::node_shutdown;

fn spec(restart_policy: &str) -> Value {
    json!({"restartPolicy": restart_policy, "containers": [{"name": "c", "image": "x:1", "imagePullPolicy": "Always"}]})
}

fn saved_pod(fixture: &Fixture) -> Pod {
    checkpoint::load_all(&fixture.context.paths.pods()).expect("checkpoints").remove(0).1.expect("a pod")
}

/// Returns the checkpoint of a pod whose container exits with `code` when its node shuts down.
async fn shut_down(restart_policy: &str, code: i32) -> Pod {
    let fixture = Fixture::new(spec(restart_policy), |state, _| state.ignores_sigterm = true);
    fixture.ready().await;
    let exit = async {
        fixture.runtime.wait_for("signal c 15", 1).await;
        fixture.runtime.exit_container("c", code);
    };
    tokio::join!(fixture.context.shutdown.terminate_pods(), exit);
    saved_pod(&fixture)
}

fn private() -> Access {
    Access::Secrets(BTreeMap::new())
}

fn start_offline(pod: Pod, access: Access) -> Fixture {
    Fixture::with_pod(pod, |state, _| {
        state.image = Some(image_of(access));
        state.faults = [("pull", u32::MAX)].into();
    })
}

/// Waits until the container runs or its pull has failed.
async fn runs(fixture: &Fixture) -> bool {
    let is_decided = |status: &Value| {
        let container = &status["containerStatuses"][0];
        container["ready"] == true || container["state"]["waiting"]["reason"].to_string().contains("ImagePull")
    };
    fixture.status("the pull's outcome", is_decided).await["containerStatuses"][0]["ready"] == true
}

#[tokio::test]
async fn interrupted_container_restarts_from_its_private_image() {
    for (policy, code) in [("Always", 143), ("OnFailure", 0)] {
        let status = start_offline(shut_down(policy, code).await, private()).ready().await;
        let container = &status["containerStatuses"][0];
        assert_eq!(container["imageID"], format!("docker.io/library/x@{DIGEST}"));
        assert_eq!(container["restartCount"], 1);
        assert_eq!(container["lastState"]["terminated"]["exitCode"], code);
    }
}

#[tokio::test]
async fn silent_registry_does_not_hold_up_a_restart() {
    let fixture = Fixture::with_pod(shut_down("Always", 0).await, |state, _| {
        state.image = Some(image_of(private()));
        state.is_registry_silent = true;
    });
    fixture.ready().await;
    assert_eq!(fixture.runtime.count("pull x:1"), 1);
}

#[tokio::test]
async fn new_pod_and_changed_image_need_the_registry() {
    let mut changed = shut_down("Always", 0).await;
    changed.spec.as_mut().expect("a spec").containers[0].image = Some("x:2".to_owned());
    for pod in [pod(spec("Always")), changed] {
        assert!(!runs(&start_offline(pod, Access::Public)).await);
    }
}

#[tokio::test]
async fn shutdown_is_a_disruption_for_a_pod_that_cannot_restart() {
    for code in [0, 143] {
        let status = json!(shut_down("Never", code).await.status);
        assert_eq!([&status["phase"], &status["reason"]], ["Failed", "Terminated"]);
        assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], code);
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        assert!(conditions.any(|it| it["type"] == "DisruptionTarget" && it["reason"] == "TerminationByKubelet"));
    }
}

#[tokio::test]
async fn unfinished_shutdown_and_dev_stop_are_disruptions_but_power_loss_is_not() {
    let fixture = Fixture::new(spec("Never"), |state, _| state.ignores_sigterm = true);
    fixture.ready().await;
    let running = saved_pod(&fixture);
    assert_eq!(fixture.context.shutdown.terminate_pods().now_or_never(), None);
    fixture.status("the reason", |status| status["reason"] == "Terminated").await;
    let stopping = saved_pod(&fixture);
    for (pod, has_checkpoint, is_disruption) in
        [(&stopping, true, true), (&running, false, true), (&running, true, false)]
    {
        let state = restore_state(pod, has_checkpoint.then_some(pod), &RuntimePod::default(), Timestamp::now());
        assert_eq!(state.terminal, is_disruption.then(node_shutdown::disruption));
        assert!(!state.any_container_alive());
    }
}

#[tokio::test]
async fn replacement_pod_needs_the_same_controller_and_access_to_the_image() {
    let owners = |uid: &str| {
        let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true});
        serde_json::from_value(json!([owner])).expect("owners")
    };
    let mut failed = shut_down("Never", 143).await;
    failed.metadata.uid = Some("old".to_owned());
    failed.metadata.owner_references = owners("job");
    for (namespace, owner, access, expected) in [
        ("ns", "job", Access::Public, true),
        ("ns", "job", private(), false),
        ("ns", "other", Access::Public, false),
        ("other", "job", Access::Public, false),
    ] {
        let mut replacement = pod(spec("Never"));
        replacement.metadata.namespace = Some(namespace.to_owned());
        replacement.metadata.owner_references = owners(owner);
        let fixture = start_offline(replacement, access);
        checkpoint::save(&fixture.context.paths.pod("old").expect("a path"), &failed).expect("saved");
        assert_eq!(runs(&fixture).await, expected, "{namespace} {owner}");
    }
}

#[tokio::test]
async fn denied_pull_stops_a_restart() {
    let fixture = Fixture::with_pod(shut_down("Always", 0).await, |state, _| {
        state.image = Some(image_of(private()));
        state.is_pull_denied = true;
    });
    assert!(!runs(&fixture).await);
}

#[tokio::test]
async fn only_a_pod_that_has_run_starts_without_its_memory_limit() {
    let mut pod = shut_down("Always", 0).await;
    let limits = serde_json::from_value(json!({"limits": {"memory": "1Gi"}})).expect("limits");
    pod.spec.as_mut().expect("a spec").containers[0].resources = Some(limits);
    let fixture = Fixture::with_pod(pod.clone(), |state, _| state.lacks_memory_cgroup = true);
    fixture.ready().await;
    pod.status = None;
    let checked = crate::pod::start_check::run(&fixture.context, &pod).await;
    assert_eq!(checked, Err("no memory cgroup".to_owned()));
}
