use api::cluster_api::{Member, upgrade::OrderKey};

use super::*;

/// Builds a cluster from words such as `s1:staged,turn`. Servers start with `s`, and `s1` is the leader.
pub fn cluster(phase: Phase, machines: &str) -> (Upgrade, View) {
    let mut upgrade = Upgrade { id: "u".into(), attempt: 1, phase, version: "0.4.0".into(), ..Upgrade::default() };
    let mut cluster = ClusterStatus { leader: "s1".into(), ready: true, ..ClusterStatus::default() };
    let mut status = UpgradeStatus::default();
    for word in machines.split(' ') {
        let (name, traits) = word.split_once(':').unwrap_or((word, ""));
        let has = |wanted: &str| traits.split(',').any(|it| it.eq_ignore_ascii_case(wanted));
        let states = [State::Staged, State::Restarting, State::Done, State::Failed];
        let action = if phase == Phase::RollingBack { Action::RollBack } else { Action::Install };
        let report = Report {
            version: if has("new") { "0.4.0" } else { "0.3.0" }.into(),
            kubernetes: if has("skewed") { "v1.19.0" } else { "v1.21.0" }.into(),
            data_format: 1,
            architecture: if has("arm") { "arm64" } else { "amd64" }.into(),
            keys: if has("keyless") { Vec::new() } else { vec!["KEY".into()] },
            unmanaged: has("package").then(|| "use apt".into()),
            installed_by: has("done").then(|| "u".into()),
            order: Some(OrderKey { upgrade: "u".into(), attempt: u32::from(!has("earlier")), action }),
            state: states.into_iter().find(|state| has(&format!("{state:?}"))).unwrap_or_default(),
            message: "exited".into(),
            ..Report::default()
        };
        if has("turn") {
            upgrade.turns.insert(name.into());
        }
        let member = name.starts_with('s').then(|| name.to_owned());
        if let Some(id) = member.clone() {
            let version = Some(report.version.clone());
            cluster.members.push(Member { id, version, reachable: Some(!has("down")), ..Member::default() });
        }
        let report = (!has("silent")).then_some(report);
        status.machines.push(Machine { id: name.into(), name: name.into(), member, ready: Some(!has("off")), report });
    }
    (upgrade, View { status, cluster })
}

fn assert_steps(phase: Phase, cases: &[(&str, &str)]) {
    for (machines, expected) in cases {
        let (upgrade, view) = cluster(phase, machines);
        let step = match next_step(&upgrade, &view) {
            Step::Wait(reason) => format!("wait: {reason}"),
            Step::Turn(machine) => format!("turn: {}", machine.name),
            Step::Stop(reason) => format!("stop: {reason}"),
            Step::Finish { late } => format!("finish: [{}]", Vec::from_iter(late).join(" ")),
        };
        assert!(step.starts_with(expected), "{machines}: {step}");
    }
}

#[test]
fn upgrades_followers_then_the_leader_then_agents() {
    let cases = [
        ("s1:staged", "turn: s1"),
        ("s1:staged s2:staged a", "wait: a has not downloaded"),
        ("s1:staged s2:staged a:staged", "turn: s2"),
        ("s1:staged s2:staged,turn a:staged", "wait: s2 is not healthy"),
        ("s1:staged s2:done,turn a:staged", "turn: s1"),
        ("s1:done s2:done a:staged b:staged", "turn: a"),
        ("s1:done a:restarting,turn b:staged", "wait: a is not healthy"),
        ("s1:done a:done", "finish: []"),
    ];
    assert_steps(Phase::Upgrading, &cases);
}

#[test]
fn failures_stop_and_unhealthy_servers_delay() {
    let cases = [
        ("s1:staged a:failed", "stop: a: exited"),
        ("s1:staged a:failed,off", "turn: s1"),
        ("s1:done a:failed,off,turn", "stop: a: exited"),
        ("s1:staged s2:failed,turn", "stop: s2: exited"),
        ("s1:staged s2:failed,earlier", "wait: s2 has not downloaded"),
        ("s1:staged s2:staged s3:done,down", "wait: the server s3 is unreachable"),
        ("s1:staged s2:done,off", "wait: the node of the server s2"),
        ("s1:done s2:staged,down,off a:staged", "wait: the server s2"),
        ("s1:done s2:done,down s3:done a:staged", "turn: a"),
    ];
    assert_steps(Phase::Upgrading, &cases);
}

#[test]
fn skips_offline_and_unmanaged_agents_but_no_server() {
    let cases = [
        ("s1:staged a:off b:package c:silent", "turn: s1"),
        ("s1:done a:off b:package,failed c:silent,off d:done,off", "finish: [a]"),
        ("s1:done a:restarting,turn,off b:staged", "wait: a is not healthy"),
        ("s1:done a:restarting,earlier,off b:staged", "turn: b"),
        ("s1:staged s2:package a:staged", "turn: s1"),
        ("s1:done s2:package a:staged", "stop: the server s2 must run 0.4.0"),
        ("s1:done s2:silent a:off", "stop: the server s2 must run 0.4.0"),
        ("s1:done s2:package,new a:staged", "turn: a"),
    ];
    assert_steps(Phase::Upgrading, &cases);
}

#[test]
fn rolls_agents_back_first() {
    let cases = [
        ("s1 s2 a:done,earlier", "turn: a"),
        ("s1 s2:restarting,earlier a", "wait: s2 is not healthy"),
        ("s1 s2:off a:done", "turn: s2"),
        ("s1 s2 s3:down", "wait: the server s3"),
        ("s1 a:failed,turn", "stop: a: exited"),
        ("s1:done s2:package a:off", "finish: [a]"),
    ];
    assert_steps(Phase::RollingBack, &cases);
}

#[test]
fn resuming_starts_an_attempt_unless_only_the_command_was_interrupted() {
    for (phase, machines, direction, attempt) in [
        (Phase::Upgrading, "s1:restarting,turn", Direction::Upgrade, 1),
        (Phase::Upgrading, "s1:failed,turn", Direction::Upgrade, 2),
        (Phase::Upgrading, "s1:done,turn", Direction::Rollback, 2),
        (Phase::Stopped, "s1:done,turn", Direction::Upgrade, 2),
        (Phase::RollingBack, "s1:turn", Direction::Rollback, 1),
    ] {
        let (upgrade, view) = cluster(phase, machines);
        let resumed = resume(&upgrade, direction, &view);
        assert_eq!((resumed.attempt, Direction::of(&resumed)), (attempt, direction), "{phase:?} {machines}");
        assert_eq!(resumed.turns.is_empty(), attempt == 2, "{phase:?} {machines}");
    }
}

#[test]
fn previous_upgrade_can_be_undone_only_while_every_machine_runs_it() {
    for (id, machines, expected) in
        [("later", "s1:done a:done", true), ("later", "s1 a:done", false), ("u", "s1:done a:done", false)]
    {
        let (upgrade, view) = cluster(Phase::RolledBack, machines);
        let found = previous(&Upgrade { id: id.into(), ..upgrade }, &view);
        assert_eq!(found.map(|it| it.id).as_deref(), expected.then_some("u"), "{id} {machines}");
    }
}
