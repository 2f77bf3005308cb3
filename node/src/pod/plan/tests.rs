//! Scripted pod lifecycles against the planner, with a simulated clock.

use serde_json::{Value, json};

use super::*;
use crate::{
    eviction::Eviction,
    pod::state::{Exit, Failure, KillRequest},
};

mod order;
mod restart;

struct Scenario {
    pod: Pod,
    state: PodState,
    now: Timestamp,
}

fn second(n: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + n).expect("a time")
}

impl Scenario {
    fn new(spec: Value) -> Scenario {
        let meta = json!({"name": "p", "namespace": "ns", "uid": "u"});
        let pod = serde_json::from_value(json!({"metadata": meta, "spec": spec})).expect("a pod");
        Scenario { pod, state: PodState { started_at: Some(second(0)), ..PodState::default() }, now: second(0) }
    }

    /// Plans until quiescent, marking each action as started.
    fn plan(&mut self) -> Vec<String> {
        let mut out = Vec::new();
        for _ in 0..20 {
            let plan = plan(&self.pod, &self.state, self.now);
            if plan.actions.is_empty() {
                return out;
            }
            for action in plan.actions {
                self.state.mark_started(&self.pod, &action, self.now);
                out.push(show(&action));
            }
        }
        panic!("the plan does not converge: {out:?}");
    }

    /// Returns the second at which the plan wants to wake up, counted from the scenario's start.
    fn wake(&self) -> Option<i64> {
        plan(&self.pod, &self.state, self.now).wake_time.map(|at| at.as_second() - 1_000_000)
    }

    fn at(&mut self, n: i64) -> &mut Scenario {
        self.now = second(n);
        self
    }

    /// Marks the volumes and the sandbox as done.
    fn ready(&mut self) -> &mut Scenario {
        self.state.volumes = Step::Done;
        self.state.sandbox = Step::Done;
        self
    }

    /// Marks a container's image as pulled.
    fn image(&mut self, name: &str) -> &mut Scenario {
        self.state.view_mut(name).image =
            ImageStep::Present { id: "sha256:1".into(), record: None, reference: "r".into() };
        self
    }

    fn runs(&mut self, name: &str) -> &mut Scenario {
        let now = self.now;
        let view = self.state.view_mut(name);
        view.start = Step::Done;
        view.run_state = ContainerRunState::Running { id: "id".into(), started_at: now };
        self
    }

    fn exits(&mut self, name: &str, code: i32) -> &mut Scenario {
        let now = self.now;
        let view = self.state.view_mut(name);
        let attempt = view.attempt;
        view.stopping = None;
        view.kill = None;
        view.run_state = ContainerRunState::Exited(Exit {
            id: "id".into(),
            attempt,
            code,
            signal: None,
            reason: "Error".into(),
            message: None,
            started_at: None,
            finished_at: now,
        });
        self
    }

    fn stop(&mut self, grace_seconds: i64) -> &mut Scenario {
        self.state.desired = DesiredState::Stop { since: self.now, grace_seconds };
        self
    }
}

/// Abbreviates an action: `start c 1` is attempt 1 of container `c`, and `resize ` alone changes only the pod's cgroup.
fn show(action: &Action) -> String {
    match action {
        Action::PrepareVolumes => "volumes".into(),
        Action::RefreshVolumes => "refresh".into(),
        Action::CreateSandbox => "sandbox".into(),
        Action::PullImage { container } => format!("pull {container}"),
        Action::StartContainer { container, attempt } => format!("start {container} {attempt}"),
        Action::PostStart { container } => format!("hook {container}"),
        Action::Resize(change) => {
            let names: Vec<&str> =
                change.containers.iter().map(|container_resize| container_resize.container.as_str()).collect();
            format!("resize {}", names.join(" "))
        }
        Action::PreStop { container, .. } => format!("prestop {container}"),
        Action::Terminate { container, .. } => format!("term {container}"),
        Action::Kill { container } => format!("kill {container}"),
        Action::Finish(terminal) => format!("finish {}", terminal.phase.name()),
        Action::Teardown => "teardown".into(),
        Action::Suspend => "suspend".into(),
        Action::ScheduleMeasurement(_) => "schedule measurement".into(),
        Action::MeasureDiskUsage => "measure".into(),
        Action::RestartAll => "restart all".into(),
        Action::MarkBackoffEventRecorded { container } => format!("announce {container}"),
        Action::RecordEvent { note, .. } => format!("event {}", note.reason),
    }
}

#[test]
fn starts_volumes_sandbox_and_pulls_concurrently() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]}));
    assert_eq!(sim.plan(), ["volumes", "sandbox", "pull a", "pull b"]);
    assert_eq!(sim.image("a").plan(), Vec::<String>::new());
    assert_eq!(sim.ready().plan(), ["start a 0"]);
    assert_eq!(sim.image("b").plan(), ["start b 0"]);
    assert_eq!(sim.runs("a").runs("b").plan(), Vec::<String>::new());
    assert_eq!(sim.wake(), None);
}

#[test]
fn node_shutdown_suspends_instead_of_tearing_down() {
    for (node_shutdown, expected) in [(false, "teardown"), (true, "suspend")] {
        let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}]}));
        sim.state.node_shutdown = node_shutdown;
        assert_eq!(sim.ready().stop(30).plan(), [expected]);
    }
}

#[test]
fn disk_usage_is_measured_once_per_interval() {
    let resources = json!({"limits": {"ephemeral-storage": "1Mi"}});
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x", "resources": resources}]}));
    assert_eq!(sim.plan(), ["volumes", "sandbox", "pull a"]);
    assert_eq!(sim.ready().image("a").plan(), ["start a 0"]);
    assert_eq!(sim.runs("a").plan(), ["schedule measurement"]);
    assert_eq!(sim.wake(), Some(10));
    assert_eq!(sim.at(10).plan(), ["measure"]);
    assert_eq!(sim.wake(), None);
}

/// A running pod with two containers; the first has the given memory limit.
fn resizable(policy: &str, restart_policy: &str, memory: &str) -> Scenario {
    let container = |name: &str, memory: &str| {
        let policy = json!([{"resourceName": "memory", "restartPolicy": policy}]);
        json!({"name": name, "image": "x", "resizePolicy": policy, "resources": {"limits": {"memory": memory}}})
    };
    let containers = json!([container("a", memory), container("b", "1Gi")]);
    let mut sim = Scenario::new(json!({"containers": containers, "restartPolicy": restart_policy}));
    sim.plan();
    sim.ready().image("a").image("b").plan();
    sim.runs("a").runs("b");
    sim
}

fn set_memory(sim: &mut Scenario, memory: &str) {
    let spec = sim.pod.spec.as_mut().expect("a spec");
    spec.containers[0].resources = serde_json::from_value(json!({"limits": {"memory": memory}})).expect("resources");
}

/// Applies a finished resize, as the worker does.
fn resized(sim: &mut Scenario) {
    let change = resize::next_change(&sim.pod, &sim.state).expect("a change");
    for container_resize in change.containers {
        sim.state.view_mut(&container_resize.container).applied_resources = Some(container_resize.resources);
    }
    (sim.state.cgroup, sim.state.resize) = (Some(change.pod), Step::Idle);
}

#[test]
fn resizes_running_container_in_place() {
    let mut sim = resizable("NotRequired", "Always", "1Gi");
    set_memory(&mut sim, "2Gi");
    assert_eq!(sim.plan(), ["resize a"]);
    resized(&mut sim);
    assert_eq!(sim.plan(), Vec::<String>::new());
    set_memory(&mut sim, "1Gi");
    assert_eq!(sim.plan(), ["resize a"]);
    sim.state.resize = Step::Failed(Failure::new("Error", "it uses more".into(), 1, sim.now));
    assert_eq!((sim.plan(), sim.wake()), (Vec::new(), Some(1)), "retried, since usage may drop");
    assert_eq!(sim.at(1).plan(), ["resize a"]);
}

#[test]
fn resize_restart_skips_backoff() {
    let mut sim = resizable("RestartContainer", "OnFailure", "1Gi");
    set_memory(&mut sim, "2Gi");
    assert_eq!(
        sim.plan(),
        ["resize ", "event Killing", "term a"],
        "the pod cgroup grows before the container restarts"
    );
    // Reverting the resize does not cancel a stop in progress.
    set_memory(&mut sim, "1Gi");
    assert_eq!(sim.at(30).plan(), ["kill a"]);
    assert_eq!(sim.exits("a", 0).plan(), Vec::<String>::new(), "the pod's limits are being changed");
    sim.state.resize = Step::Idle;
    assert_eq!(sim.plan(), ["start a 1"]);
    sim.runs("a");
    assert_eq!(sim.exits("a", 0).plan(), Vec::<String>::new(), "the restart policy applies again");
}

#[test]
fn oom_killed_container_restarts_after_pod_resize() {
    let mut sim = resizable("NotRequired", "Always", "1Gi");
    sim.exits("a", 137);
    set_memory(&mut sim, "2Gi");
    assert_eq!(sim.plan(), ["resize "]);
    resized(&mut sim);
    assert_eq!(sim.plan(), ["start a 1"]);
    assert_eq!(sim.runs("a").plan(), Vec::<String>::new(), "it started with its allocated resources");
}

#[test]
fn init_containers_go_one_by_one_and_sidecars_stay() {
    let mut sim = Scenario::new(json!({
        "initContainers": [
            {"name": "i1", "image": "x"},
            {"name": "side", "image": "x", "restartPolicy": "Always"},
            {"name": "i2", "image": "x"},
        ],
        "containers": [{"name": "main", "image": "x"}],
        "restartPolicy": "Never",
    }));
    assert_eq!(sim.plan(), ["volumes", "sandbox", "pull i1"]);
    assert_eq!(sim.ready().image("i1").plan(), ["start i1 0"]);
    assert_eq!(sim.runs("i1").plan(), Vec::<String>::new());
    assert_eq!(sim.exits("i1", 0).plan(), ["pull side"]);
    assert_eq!(sim.image("side").plan(), ["start side 0"]);
    assert_eq!(sim.runs("side").plan(), ["pull i2"]);
    sim.image("i2").plan();
    assert_eq!(sim.runs("i2").exits("i2", 0).plan(), ["pull main"]);
    sim.image("main").plan();
    // A sidecar that dies comes back at once, whatever the pod's policy.
    assert_eq!(sim.runs("main").exits("side", 1).plan(), ["start side 1"]);
    sim.runs("side");
    // When the main container has ended, the pod has: the sidecar is stopped, then all is torn down.
    assert_eq!(sim.exits("main", 0).plan(), ["finish Succeeded", "event Killing", "term side"]);
    assert_eq!(sim.exits("side", 143).plan(), ["teardown"]);
}

#[test]
fn failed_init_container_follows_restart_policy() {
    let spec = |policy: &str| json!({"initContainers": [{"name": "i", "image": "x"}], "containers": [{"name": "c", "image": "x"}], "restartPolicy": policy});
    let mut sim = Scenario::new(spec("Never"));
    sim.plan();
    sim.ready().image("i").plan();
    assert_eq!(sim.runs("i").exits("i", 1).plan(), ["finish Failed", "teardown"]);
    let mut sim = Scenario::new(spec("Always"));
    sim.plan();
    sim.ready().image("i").plan();
    assert_eq!(sim.runs("i").exits("i", 1).plan(), ["start i 1"]);
}

#[test]
fn restart_backoff_grows_and_resets() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    assert_eq!(sim.ready().image("c").plan(), ["start c 0"]);
    assert_eq!(sim.runs("c").at(1).exits("c", 1).plan(), ["start c 1"], "the first restart is at once");
    assert_eq!(sim.runs("c").at(2).exits("c", 1).plan(), ["announce c", "event BackOff"]);
    assert_eq!(sim.wake(), Some(12));
    assert_eq!(sim.at(11).plan(), Vec::<String>::new());
    assert_eq!(sim.at(12).plan(), ["start c 2"]);
    sim.runs("c").at(13).exits("c", 0).plan();
    assert_eq!(sim.wake(), Some(33), "the delay doubles, also after success");
    sim.at(33).plan();
    for _ in 0..10 {
        sim.runs("c").exits("c", 1).plan();
        let at = sim.wake().expect("a wait");
        sim.at(at).plan();
    }
    let from = sim.now.as_second() - 1_000_000;
    sim.runs("c").exits("c", 1).plan();
    assert_eq!(sim.wake(), Some(from + 300), "the delay has a limit");
    sim.at(from + 300).plan();
    // A run of more than ten minutes resets the back-off, so the restart is at once.
    assert_eq!(sim.runs("c").at(from + 1000).exits("c", 1).plan().last().map(String::as_str), Some("start c 15"));
}

#[test]
fn restart_policy_decides_after_exit() {
    // (policy, exit code, what is planned)
    let table = [
        ("Always", 0, vec!["start c 1"]),
        ("Always", 1, vec!["start c 1"]),
        ("OnFailure", 0, vec!["finish Succeeded", "teardown"]),
        ("OnFailure", 1, vec!["start c 1"]),
        ("Never", 0, vec!["finish Succeeded", "teardown"]),
        ("Never", 1, vec!["finish Failed", "teardown"]),
    ];
    for (policy, code, expected) in table {
        let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}], "restartPolicy": policy}));
        sim.plan();
        sim.ready().image("c").plan();
        assert_eq!(sim.runs("c").exits("c", code).plan(), expected, "{policy} {code}");
    }
}

#[test]
fn failures_are_retried_when_due() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    sim.ready();
    let now = sim.now;
    sim.state.view_mut("c").image = ImageStep::Failed(Failure::pull("ErrImagePull", "no".into(), 0, now));
    assert_eq!((sim.plan(), sim.wake()), (Vec::new(), Some(3)), "woken to show the back-off");
    assert_eq!((sim.at(3).plan(), sim.wake()), (Vec::new(), Some(10)));
    assert_eq!(sim.at(10).plan(), ["pull c"]);
    let pull_failures = |sim: &Scenario| sim.state.view("c").image.failure().map(|failure| failure.tries);
    assert_eq!(pull_failures(&sim), Some(1), "the last failure is reported during the retry");
    sim.state.view_mut("c").image = ImageStep::Failed(Failure::pull("ErrImagePull", "no".into(), 1, second(10)));
    sim.pod.spec.as_mut().expect("a spec").containers[0].image = Some("y".into());
    assert_eq!(sim.plan(), ["pull c"]);
    assert_eq!(pull_failures(&sim), None, "another image has not failed yet");
    sim.image("c").plan();
    // After five earlier failures, the delay is 16 seconds.
    let failure = Failure::new("CreateContainerConfigError", "no such map".into(), 5, second(10));
    sim.state.view_mut("c").start = Step::Failed(failure);
    assert_eq!((sim.plan(), sim.wake()), (Vec::new(), Some(26)));
    assert_eq!(sim.at(26).plan(), ["start c 0"]);
}

#[test]
fn deletion_terminates_then_kills() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    sim.ready().image("c").plan();
    sim.runs("c");
    assert_eq!(sim.stop(30).plan(), ["event Killing", "term c"]);
    assert_eq!((sim.at(29).plan(), sim.wake()), (Vec::new(), Some(30)));
    assert_eq!(sim.at(30).plan(), ["kill c"]);
    assert_eq!(sim.at(35).plan(), ["kill c"], "a signal may have got lost");
    assert_eq!(sim.exits("c", 137).plan(), ["teardown"]);
    let done = plan(&sim.pod, &sim.state, sim.now);
    assert!(done.stopped && !done.clean);
    sim.state.teardown = Step::Done;
    assert!(plan(&sim.pod, &sim.state, sim.now).clean);

    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    sim.ready().image("c").plan();
    assert_eq!(sim.runs("c").stop(0).plan(), ["event Killing", "term c"]);
    assert_eq!((sim.at(1).plan(), sim.wake()), (Vec::new(), Some(2)));
    assert_eq!(sim.at(2).plan(), ["kill c"]);
}

#[test]
fn second_delete_shortens_grace_period() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    sim.ready().image("c").plan();
    sim.runs("c").stop(30).plan();
    sim.state.desired = DesiredState::Stop { since: second(0), grace_seconds: 5 };
    assert_eq!((sim.at(4).plan(), sim.wake()), (Vec::new(), Some(5)));
    assert_eq!(sim.at(5).plan(), ["kill c"]);
}

#[test]
fn pre_stop_comes_before_the_signal() {
    let hook = json!({"preStop": {"exec": {"command": ["x"]}}});
    let spec = json!({"containers": [{"name": "c", "image": "x", "lifecycle": hook}]});
    let start = || {
        let mut sim = Scenario::new(spec.clone());
        sim.plan();
        sim.ready().image("c").plan();
        sim.runs("c").stop(10);
        assert_eq!(sim.plan(), ["event Killing", "prestop c"]);
        sim
    };
    let mut sim = start();
    sim.state.view_mut("c").stopping.as_mut().expect("stopping").stage = StopStage::PreStopDone;
    assert_eq!(sim.at(1).plan(), ["term c"]);
    assert_eq!(sim.at(10).plan(), ["kill c"]);

    let mut sim = start();
    assert_eq!(sim.at(10).plan(), ["term c"], "a hook that takes too long is not waited for");
    assert_eq!(sim.at(11).plan(), Vec::<String>::new());
    assert_eq!(sim.at(12).plan(), ["kill c"]);
}

#[test]
fn sidecars_end_after_the_others_and_in_reverse() {
    let mut sim = Scenario::new(json!({
        "initContainers": [
            {"name": "s1", "image": "x", "restartPolicy": "Always"},
            {"name": "s2", "image": "x", "restartPolicy": "Always"},
        ],
        "containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "x"}],
    }));
    sim.plan();
    sim.ready();
    for name in ["s1", "s2", "a", "b"] {
        sim.image(name).plan();
        sim.runs(name).plan();
    }
    assert_eq!(sim.stop(30).plan(), ["event Killing", "term a", "event Killing", "term b"]);
    assert_eq!(sim.exits("a", 0).plan(), Vec::<String>::new());
    assert_eq!(sim.exits("b", 0).plan(), ["event Killing", "term s2"]);
    assert_eq!(sim.exits("s2", 0).plan(), ["event Killing", "term s1"]);
    assert_eq!(sim.exits("s1", 0).plan(), ["teardown"]);
}

#[test]
fn sidecars_get_sigterm_after_grace_expires() {
    let mut sim = Scenario::new(json!({
        "initContainers": [
            {"name": "s1", "image": "x", "restartPolicy": "Always"},
            {"name": "s2", "image": "x", "restartPolicy": "Always"},
        ],
        "containers": [{"name": "a", "image": "x"}],
    }));
    sim.plan();
    sim.ready();
    for name in ["s1", "s2", "a"] {
        sim.image(name).plan();
        sim.runs(name).plan();
    }
    assert_eq!(sim.stop(10).plan(), ["event Killing", "term a"]);
    assert_eq!(sim.at(10).plan(), ["kill a"]);
    assert_eq!(sim.exits("a", 137).plan(), ["event Killing", "term s2"]);
    assert_eq!((sim.at(11).plan(), sim.wake()), (Vec::new(), Some(12)));
    assert_eq!(sim.at(12).plan(), ["kill s2"]);
    assert_eq!(sim.exits("s2", 137).plan(), ["event Killing", "term s1"]);
    assert_eq!(sim.exits("s1", 0).plan(), ["teardown"]);
}

#[test]
fn stop_waits_for_creation_in_progress() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    assert_eq!(sim.stop(30).plan(), Vec::<String>::new(), "sandbox and volumes are under way");
    assert_eq!(sim.ready().plan(), ["teardown"]);

    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    assert_eq!(sim.ready().image("c").plan(), ["start c 0"]);
    assert_eq!(sim.stop(30).plan(), Vec::<String>::new(), "the container is being created");
    assert_eq!(sim.runs("c").plan(), ["event Killing", "term c"]);
}

#[test]
fn active_deadline_fails_pod() {
    let mut sim = Scenario::new(json!({
        "containers": [{"name": "c", "image": "x"}], "activeDeadlineSeconds": 60, "terminationGracePeriodSeconds": 5,
    }));
    sim.plan();
    sim.ready().image("c").plan();
    assert_eq!((sim.runs("c").plan(), sim.wake()), (Vec::new(), Some(60)));
    assert_eq!(sim.at(60).plan(), ["event DeadlineExceeded", "finish Failed", "event Killing", "term c"]);
    assert_eq!(sim.at(65).plan(), ["kill c"]);
    assert_eq!(sim.exits("c", 137).plan(), ["teardown"], "a terminal pod restarts nothing");
    assert_eq!(sim.state.terminal.as_ref().and_then(|t| t.reason.as_deref()), Some("DeadlineExceeded"));
}

#[test]
fn unhealthy_and_changed_containers_are_replaced() {
    let mut sim =
        Scenario::new(json!({"containers": [{"name": "c", "image": "x"}], "terminationGracePeriodSeconds": 30}));
    sim.plan();
    sim.ready().image("c").plan();
    sim.runs("c").plan();
    sim.state.view_mut("c").kill = Some(KillRequest { message: "liveness".into(), grace_seconds: Some(1) });
    assert_eq!(sim.plan(), ["event Killing", "term c"]);
    assert_eq!(sim.at(2).plan(), ["kill c"]);
    assert_eq!(sim.exits("c", 137).plan(), ["start c 1"]);
    sim.runs("c").plan();

    sim.pod.spec.as_mut().expect("a spec").containers[0].image = Some("y".into());
    assert_eq!(sim.plan(), ["event Killing", "term c"]);
    assert_eq!(sim.at(900).exits("c", 143).plan(), ["pull c"], "the new image is fetched first");
    assert_eq!(sim.image("c").plan(), ["start c 2"]);
    assert_eq!(sim.runs("c").plan(), Vec::<String>::new());
}

#[test]
fn huge_grace_period_does_not_overflow() {
    let hook = json!({"preStop": {"exec": {"command": ["x"]}}});
    type Trigger = fn(&mut Scenario) -> &mut Scenario;
    // (what happens to the pod, what is planned)
    let table: [(&str, Trigger, &[&str]); 5] = [
        ("it is deleted", |sim| sim.stop(i64::MAX), &["event Killing", "prestop c", "event Killing", "term d"]),
        (
            "a probe fails",
            |sim| {
                let grace_seconds = Some(i64::MAX);
                sim.state.view_mut("d").kill = Some(KillRequest { message: "liveness".into(), grace_seconds });
                sim
            },
            &["event Killing", "term d"],
        ),
        (
            "its image changes",
            |sim| {
                sim.pod.spec.as_mut().expect("a spec").containers[1].image = Some("y".into());
                sim
            },
            &["event Killing", "term d"],
        ),
        (
            "its active deadline passes",
            |sim| sim.at(60),
            &["event DeadlineExceeded", "finish Failed", "event Killing", "prestop c", "event Killing", "term d"],
        ),
        ("it ends", |sim| sim.exits("c", 0).exits("d", 0), &["finish Succeeded", "teardown"]),
    ];
    for (case, trigger, expected) in table {
        let mut sim = Scenario::new(json!({
            "containers": [{"name": "c", "image": "x", "lifecycle": hook}, {"name": "d", "image": "x"}],
            "restartPolicy": "Never", "activeDeadlineSeconds": 60, "terminationGracePeriodSeconds": i64::MAX,
        }));
        sim.plan();
        sim.ready().image("c").image("d").plan();
        sim.runs("c").runs("d");
        trigger(&mut sim);
        assert_eq!(sim.plan(), expected, "{case}");
    }
}

#[test]
fn lost_sandbox_reruns_init_containers() {
    let mut sim = Scenario::new(json!({
        "initContainers": [{"name": "i", "image": "x"}], "containers": [{"name": "c", "image": "x"}],
    }));
    sim.plan();
    sim.ready().image("i").plan();
    sim.runs("i").exits("i", 0).image("c").plan();
    sim.runs("c").plan();
    let now = sim.now;
    let pod = sim.pod.clone();
    sim.state.lose_sandbox(&pod, now);
    assert_eq!(sim.plan(), ["sandbox"]);
    assert_eq!(sim.ready().plan(), ["start i 1"]);
    sim.runs("i");
    assert_eq!(sim.exits("i", 0).plan(), ["start c 1"]);
}

#[test]
fn lost_sandbox_honors_restart_policy() {
    for (policy, code, plan) in
        [("Never", None, "finish Failed"), ("OnFailure", Some(0), "finish Succeeded"), ("OnFailure", None, "sandbox")]
    {
        let mut sim = Scenario::new(json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "x"}]}));
        sim.plan();
        sim.ready().image("c").plan();
        sim.runs("c");
        if let Some(code) = code {
            sim.exits("c", code);
        }
        let (pod, now) = (sim.pod.clone(), sim.now);
        sim.state.lose_sandbox(&pod, now);
        assert_eq!(sim.plan()[0], plan, "{policy} {code:?}");
    }
}

#[test]
fn rejected_pod_never_starts() {
    let containers = json!([{"name": "a", "image": "x"}]);
    let profile = |kind: &str| json!({"appArmorProfile": {"type": kind, "localhostProfile": "p"}});
    let confined = json!([{"name": "a", "image": "x", "securityContext": profile("Localhost")}]);
    let unconfined = json!([{"name": "a", "image": "x", "securityContext": profile("Unconfined")}]);
    for (spec, rejection) in [
        (
            json!({"containers": containers, "securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}}),
            Some(("SysctlForbidden", "forbidden sysctl: \"kernel.msgmax\" not allowlisted")),
        ),
        (
            json!({"containers": containers, "os": {"name": "windows"}}),
            Some(("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS")),
        ),
        (
            json!({"containers": containers, "securityContext": profile("Localhost")}),
            Some(("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host")),
        ),
        (
            json!({"containers": confined}),
            Some(("AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host")),
        ),
        (json!({"containers": unconfined, "os": {"name": "linux"}}), None),
    ] {
        let mut sim = Scenario::new(spec);
        let Some((reason, message)) = rejection else {
            assert_eq!(sim.plan(), ["volumes", "sandbox", "pull a"]);
            continue;
        };
        assert_eq!(sim.plan(), [format!("event {reason}").as_str(), "finish Failed", "teardown"]);
        let terminal = sim.state.terminal.clone().expect("a terminal state");
        assert_eq!(terminal.reason.as_deref(), Some(reason));
        assert_eq!(terminal.message, Some(format!("Pod was rejected: {message}")));
    }
    let mut sim = Scenario::new(json!({"containers": unconfined}));
    sim.state.rejection = Some(("OutOfcpu", "too little".to_owned()));
    assert_eq!(sim.plan(), ["event OutOfcpu", "finish Failed", "teardown"]);
}

#[test]
fn evicted_pod_gets_two_seconds() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}]}));
    sim.plan();
    sim.image("a").ready().plan();
    assert_eq!(sim.runs("a").plan(), Vec::<String>::new());
    sim.state.eviction = Some(Eviction::immediate("emptydirfs.limit", "too much".into()));
    assert_eq!(sim.plan(), ["event Evicted", "finish Failed", "event Killing", "term a"]);
    assert_eq!(sim.at(2).plan(), ["kill a"]);
    assert_eq!(sim.exits("a", 137).plan(), ["teardown"]);
    let terminal = sim.state.terminal.clone().expect("a terminal state");
    assert_eq!((terminal.reason.as_deref(), terminal.message.as_deref()), (Some("Evicted"), Some("too much")));
    assert!(!terminal.is_disruption);

    // A long grace period does not delay eviction.
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}]}));
    sim.plan();
    sim.image("a").ready().plan();
    assert_eq!(sim.runs("a").stop(9999).plan(), ["event Killing", "term a"]);
    sim.state.eviction = Some(Eviction::immediate("emptydirfs.limit", "too much".into()));
    assert_eq!(sim.at(2).plan(), ["kill a"]);
}

#[test]
fn soft_eviction_grants_its_grace_period() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "a", "image": "x"}]}));
    sim.plan();
    sim.image("a").ready().plan();
    sim.runs("a").state.eviction = Some(Eviction {
        reason: EVICTED,
        message: "too much".into(),
        grace_seconds: 7,
        is_disruption: true,
        signal: None,
    });
    assert_eq!(sim.plan(), ["event Evicted", "finish Failed", "event Killing", "term a"]);
    assert_eq!((sim.at(6).plan(), sim.wake()), (Vec::new(), Some(7)));
    assert_eq!(sim.at(7).plan(), ["kill a"]);
    assert!(sim.state.terminal.as_ref().is_some_and(|terminal| terminal.is_disruption));
}

#[test]
fn refreshes_volumes_until_pod_has_stopped() {
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}]}));
    sim.plan();
    sim.ready().image("c").plan();
    sim.runs("c").state.refresh_at = Some(second(60));
    assert_eq!((sim.plan(), sim.wake()), (Vec::new(), Some(60)));
    assert_eq!((sim.at(60).plan(), sim.wake()), (vec!["refresh".to_owned()], None));
    sim.state.refresh_at = Some(second(61));
    assert_eq!(
        sim.at(61).stop(30).plan(),
        ["event Killing", "term c", "refresh"],
        "a terminating container still reads its volumes"
    );
    sim.state.refresh_at = Some(second(62));
    assert_eq!(sim.at(62).exits("c", 143).plan(), ["teardown"]);
    assert_eq!(sim.wake(), None);
}

#[test]
fn idle_pod_has_no_timer_and_misses_no_change_during_a_refresh() {
    let volumes = json!([{"name": "v", "secret": {"secretName": "s"}}]);
    let mut sim = Scenario::new(json!({"containers": [{"name": "c", "image": "x"}], "volumes": volumes}));
    let secret = serde_json::from_value(json!({"data": {"k": "AA=="}})).expect("a Secret");
    let mut sources = crate::podenv::env::Sources::default();
    sources.secrets.insert("s".to_owned(), Some(std::sync::Arc::new(secret)));
    sim.plan();
    sim.state.apply_volumes_ready(&sim.pod, &sources, sim.now);
    sim.ready().image("c").plan();
    assert_eq!((sim.runs("c").at(86_400).plan(), sim.wake()), (Vec::new(), None));
    sim.state.is_refresh_requested = true;
    assert_eq!(sim.plan(), ["refresh"]);
    sim.state.is_refresh_requested = true;
    assert!(sim.plan().is_empty());
    sim.state.apply_volumes_ready(&sim.pod, &sources, sim.now);
    assert_eq!(sim.plan(), ["refresh"]);
    sim.state.apply_volumes_ready(&sim.pod, &sources, sim.now);
    assert_eq!((sim.plan(), sim.wake()), (Vec::new(), None));
}

#[test]
fn probes_follow_container_state() {
    let probe = json!({"exec": {"command": ["x"]}});
    let mut sim = Scenario::new(json!({
        "initContainers": [{"name": "i", "image": "x"}],
        "containers": [
            {"name": "c", "image": "x", "startupProbe": probe, "livenessProbe": probe, "readinessProbe": probe},
        ],
    }));
    let active_probes =
        |sim: &Scenario| -> Vec<ProbeKind> { probes(&sim.pod, &sim.state).iter().map(|p| p.kind).collect() };
    sim.plan();
    sim.ready().image("i").plan();
    assert_eq!(active_probes(sim.runs("i")), [], "an init container has none");
    sim.exits("i", 0).image("c").plan();
    assert_eq!(active_probes(&sim), [], "it is being started");
    assert_eq!(active_probes(sim.runs("c")), [ProbeKind::Startup]);
    sim.state.view_mut("c").probes.startup = Some(true);
    assert_eq!(active_probes(&sim), [ProbeKind::Liveness, ProbeKind::Readiness]);
    sim.state.view_mut("c").kill = Some(KillRequest { message: "liveness".into(), grace_seconds: None });
    assert_eq!(active_probes(&sim), [ProbeKind::Readiness]);
    sim.state.view_mut("c").kill = None;
    assert_eq!(active_probes(sim.stop(30)), [ProbeKind::Readiness], "no liveness probe while terminating");
}
