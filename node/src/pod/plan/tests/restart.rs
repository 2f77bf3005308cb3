//! Tests of `RestartAllContainers`, and of the volume refresh before a restart.

use super::*;

/// A running pod with an init container and a sidecar. Exit code 42 of `cause` restarts all containers.
fn running(cause: &str) -> Scenario {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let container = |name: &str, policy: &str| {
        let rules = if name == cause { rules.clone() } else { json!(null) };
        json!({"name": name, "image": "x", "restartPolicy": policy, "restartPolicyRules": rules})
    };
    let mut sim = Scenario::new(json!({
        "restartPolicy": "Never",
        "initContainers": [container("i", "Never"), container("s", "Always")],
        "containers": [container("a", "Never"), container("b", "Never")],
    }));
    sim.plan();
    for name in ["i", "s", "a", "b"] {
        sim.ready().image(name).plan();
        sim.runs(name);
        if name == "i" {
            sim.exits("i", 0);
        }
    }
    assert_eq!(sim.plan(), Vec::<String>::new());
    sim
}

#[test]
fn rule_restarts_all_containers() {
    for (cause, others) in [("a", ["s", "b"]), ("s", ["a", "b"])] {
        let mut sim = running(cause);
        let kills = others.map(|name| ["event Killing".to_owned(), format!("term {name}")]).concat();
        assert_eq!(sim.exits(cause, 42).plan(), kills);
        assert_eq!(sim.exits(others[0], 137).plan(), Vec::<String>::new(), "one of them still runs");
        sim.exits(others[1], 137);
        // Simulate an agent restart, which forgets that they were killed to be restarted.
        sim.state.containers.values_mut().for_each(|view| view.replacing = false);
        assert_eq!(sim.plan(), ["restart all", "start i 1"]);
        assert_eq!(sim.runs("i").exits("i", 0).plan(), ["start s 1"]);
        assert_eq!(sim.runs("s").plan(), ["start a 1", "start b 1"]);
        sim.runs("a").runs("b");
        assert_eq!(sim.plan(), Vec::<String>::new());

        // Repeated restarts back off.
        sim.at(1).exits(cause, 42).plan();
        sim.exits(others[0], 137).exits(others[1], 137);
        assert_eq!(sim.plan(), [format!("announce {cause}"), "event BackOff".to_owned()]);
        assert_eq!(sim.wake(), Some(11));
        assert_eq!(sim.at(11).plan(), ["restart all", "start i 2"]);
    }
}

#[test]
fn other_exit_codes_follow_restart_policy() {
    let mut sim = running("a");
    assert_eq!(sim.exits("a", 1).plan(), Vec::<String>::new());
    assert_eq!(sim.exits("b", 0).plan(), ["finish Failed", "event Killing", "term s"]);
}

#[test]
fn refreshes_volumes_before_restart() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "x"}]}));
    sim.plan();
    sim.ready().image("a").image("b").plan();
    sim.runs("a").runs("b");
    // Applies a finished refresh, as the worker does.
    let refreshed = |sim: &mut Scenario| {
        (sim.state.refreshing, sim.state.refreshed_at) = (false, Some(sim.now));
        sim.state.refresh_at = Some(sim.now + SignedDuration::from_secs(60));
    };
    refreshed(&mut sim);
    assert_eq!(sim.at(20).exits("a", 1).exits("b", 1).plan(), ["refresh"]);
    refreshed(&mut sim);
    assert_eq!(sim.plan(), ["start a 1", "start b 1"]);
}

#[test]
fn new_image_ends_the_backoff() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.ready().image("c").plan();
    sim.runs("c").exits("c", 1).plan();
    assert_eq!(sim.runs("c").exits("c", 1).plan(), ["announce c", "event BackOff"]);
    let old = sim.pod.clone();
    sim.pod.spec.as_mut().expect("a spec").containers[0].image = Some("y".into());
    sim.state.apply_object(&old, &sim.pod);
    assert_eq!(sim.plan(), ["pull c"]);
}

#[test]
fn configured_maximum_caps_every_restart_delay() {
    for (max_seconds, restart_times) in [(2, [2, 4, 6]), (15, [10, 25, 40])] {
        let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
        sim.state.max_restart_delay = Some(jiff::SignedDuration::from_secs(max_seconds));
        sim.plan();
        sim.ready().image("c").plan();
        assert_eq!(sim.runs("c").exits("c", 1).plan(), ["start c 1"]);
        for time in restart_times {
            sim.runs("c").exits("c", 1).plan();
            assert_eq!(sim.wake(), Some(time));
            sim.at(time).plan();
        }
    }
}
