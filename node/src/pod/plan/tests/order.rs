//! What waits for hooks, probes and registries, and what does not.

use super::*;

#[test]
fn a_sidecars_hook_runs_at_once_and_its_signal_waits() {
    let hook = json!({"preStop": {"sleep": {"seconds": 1}}});
    let mut life = Life::new(json!({
        "initContainers": [{"name": "s", "image": "x", "restartPolicy": "Always", "lifecycle": hook}],
        "containers": [{"name": "a", "image": "x"}],
    }));
    life.ready().image("s").runs("s").image("a").runs("a");
    assert_eq!(life.stop(30).plan(), ["event Killing", "term a", "event Killing", "prestop s"]);
    life.world.view_mut("s").stopping.as_mut().expect("it stops").stage = StopStage::PreStopDone;
    assert_eq!(life.plan(), Vec::<String>::new());
    assert_eq!(life.exits("a", 0).plan(), ["term s"]);
}

#[test]
fn a_container_waits_for_the_post_start_hook_of_the_one_before() {
    let proxy = json!({"name": "proxy", "image": "x", "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}});
    let spec = json!({"containers": [proxy, {"name": "app", "image": "y"}]});
    let mut life = Life::new(spec.clone());
    assert_eq!(life.ready().image("app").plan(), ["pull proxy"]);
    assert_eq!(life.image("proxy").plan(), ["start proxy 0"]);
    assert_eq!(life.runs("proxy").plan(), ["start app 0"]);

    let mut life = Life::new(spec);
    life.world.view_mut("proxy").image = ImageStep::Failed(Failure::pull("ErrImagePull", String::new(), 0, second(0)));
    assert_eq!(life.ready().image("app").plan(), ["start app 0"], "but not for one that cannot begin");
}

#[test]
fn who_is_killed_for_a_probe_has_failed_whatever_its_exit_code() {
    for (policy, expected) in [("OnFailure", ["start c 1"].as_slice()), ("Never", &["finish Succeeded", "teardown"])] {
        let mut life = Life::new(json!({"containers": [{"name": "c", "image": "x"}], "restartPolicy": policy}));
        life.ready().image("c").runs("c");
        life.world.view_mut("c").kill = Some(KillWish { message: String::new(), grace_seconds: None });
        life.world.view_mut("c").is_unwell = true;
        assert_eq!(life.plan(), ["event Killing", "term c"]);
        assert_eq!(life.exits("c", 0).plan(), expected, "{policy}");
    }
}

#[test]
fn a_tag_is_looked_up_again_for_each_attempt_if_the_policy_is_always() {
    let mut life = Life::new(json!({"containers": [{"name": "c", "image": "x", "imagePullPolicy": "Always"}]}));
    assert_eq!(life.ready().plan(), ["pull c"]);
    assert_eq!(life.image("c").plan(), ["start c 0"]);
    for (at, start) in [(0, "start c 1"), (1000, "start c 2")] {
        assert_eq!(life.at(at).runs("c").exits("c", 1).plan(), ["pull c"]);
        assert!(matches!(life.world.view("c").image, ImageStep::Present { .. }), "it will do if there is no answer");
        life.world.view_mut("c").recheck = Step::Done;
        assert_eq!(life.plan(), [start]);
    }
}
