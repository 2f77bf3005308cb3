//! Tests of ordering around hooks, probes and image pulls.

use super::*;

#[test]
fn sidecar_pre_stop_runs_early_and_signal_waits() {
    let hook = json!({"preStop": {"sleep": {"seconds": 1}}});
    let mut sim = Scenario::new(json!({
        "initContainers": [{"name": "s", "image": "x", "restartPolicy": "Always", "lifecycle": hook}],
        "containers": [{"name": "a", "image": "x"}],
    }));
    sim.ready().image("s").runs("s").image("a").runs("a");
    assert_eq!(sim.stop(30).plan(), ["event Killing", "term a", "event Killing", "prestop s"]);
    sim.state.view_mut("s").stopping.as_mut().expect("it stops").stage = StopStage::PreStopDone;
    assert_eq!(sim.plan(), Vec::<String>::new());
    assert_eq!(sim.exits("a", 0).plan(), ["term s"]);
}

#[test]
fn container_waits_for_previous_post_start_hook() {
    let proxy = json!({"name": "proxy", "image": "x", "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}});
    let spec = json!({"containers": [proxy, {"name": "app", "image": "y"}]});
    let mut sim = Scenario::new(spec.clone());
    assert_eq!(sim.ready().image("app").plan(), ["pull proxy"]);
    assert_eq!(sim.image("proxy").plan(), ["start proxy 0"]);
    assert_eq!(sim.runs("proxy").plan(), ["start app 0"]);

    let mut sim = Scenario::new(spec);
    sim.state.view_mut("proxy").image = ImageStep::Failed(Failure::pull("ErrImagePull", String::new(), 0, second(0)));
    assert_eq!(sim.ready().image("app").plan(), ["start app 0"], "a container that cannot start blocks nothing");
}

#[test]
fn probe_kill_counts_as_failure() {
    for (policy, expected) in [("OnFailure", ["start c 1"].as_slice()), ("Never", &["finish Succeeded", "teardown"])] {
        let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}], "restartPolicy": policy}));
        sim.ready().image("c").runs("c");
        sim.state.view_mut("c").kill = Some(KillRequest { message: String::new(), grace_seconds: None });
        sim.state.view_mut("c").probe_failed = true;
        assert_eq!(sim.plan(), ["event Killing", "term c"]);
        assert_eq!(sim.exits("c", 0).plan(), expected, "{policy}");
    }
}

#[test]
fn pull_policy_always_pulls_before_each_restart() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x", "imagePullPolicy": "Always"}]}));
    assert_eq!(sim.ready().plan(), ["pull c"]);
    assert_eq!(sim.image("c").plan(), ["start c 0"]);
    for (at, start) in [(0, "start c 1"), (1000, "start c 2")] {
        assert_eq!(sim.at(at).runs("c").exits("c", 1).plan(), ["pull c"]);
        assert!(
            matches!(sim.state.view("c").image, ImageStep::Present { .. }),
            "the cached image is used if the registry is unreachable"
        );
        sim.state.view_mut("c").recheck = Step::Done;
        assert_eq!(sim.plan(), [start]);
    }
}
