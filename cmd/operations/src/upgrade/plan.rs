//! Decides the next step of an upgrade or a rollback. Pure.
//!
//! Invariant: at most one machine restarts at a time, and a server only while all servers respond. No agent is upgraded
//! before every server.

#[cfg(test)]
pub mod tests;

use std::collections::BTreeSet;

use api::cluster_api::{
    ClusterStatus,
    upgrade::{Action, Machine, Phase, Report, State, Upgrade, UpgradeStatus},
};

/// What the command observes.
pub struct View {
    pub status: UpgradeStatus,
    pub cluster: ClusterStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Upgrade,
    Rollback,
}

#[derive(Debug)]
pub enum Step<'a> {
    /// The reason stays the same text while its cause lasts, so that the caller can time it.
    Wait(String),
    Turn(&'a Machine),
    Stop(String),
    Finish {
        late: BTreeSet<String>,
    },
}

pub fn next_step<'a>(upgrade: &Upgrade, view: &'a View) -> Step<'a> {
    if let Some(failure) = first_failure(upgrade, view) {
        return Step::Stop(failure);
    }
    let direction = Direction::of(upgrade);
    let mut pending = view.in_order(direction);
    pending.retain(|machine| managed(machine).is_ok() && state(upgrade, machine) != State::Done);
    if let Some(machine) = pending.iter().find(|machine| is_restarting(upgrade, machine)) {
        return Step::Wait(format!("{} is not healthy yet after its restart", machine.name));
    }
    let (offline, online): (Vec<&Machine>, Vec<&Machine>) = pending.iter().partition(|machine| is_offline(machine));
    if direction == Direction::Upgrade {
        if let Some(machine) = online.iter().find(|machine| state(upgrade, machine) != State::Staged) {
            return Step::Wait(format!("{} has not downloaded the release yet", machine.name));
        }
        let only_agents_remain = !pending.is_empty() && pending.iter().all(|machine| machine.member.is_none());
        if only_agents_remain && let Some(reason) = outdated_server(upgrade, view) {
            return Step::Stop(reason);
        }
    }
    let Some(next) = online.first() else {
        return Step::Finish { late: offline.iter().map(|machine| machine.id.clone()).collect() };
    };
    match view.health_problem(direction) {
        Some(problem) if next.member.is_some() => Step::Wait(problem),
        _ => Step::Turn(next),
    }
}

/// Returns the upgrade to write in order to continue it or roll it back. If only the command was interrupted, the
/// current turn goes on.
pub fn resume(upgrade: &Upgrade, direction: Direction, view: &View) -> Upgrade {
    let phase = match direction {
        Direction::Upgrade => Phase::Upgrading,
        Direction::Rollback => Phase::RollingBack,
    };
    if upgrade.phase == phase && first_failure(upgrade, view).is_none() {
        return upgrade.clone();
    }
    Upgrade {
        attempt: upgrade.attempt.wrapping_add(1),
        phase,
        message: String::new(),
        turns: BTreeSet::new(),
        late: BTreeSet::new(),
        ..upgrade.clone()
    }
}

impl Direction {
    pub fn of(upgrade: &Upgrade) -> Direction {
        match upgrade.phase {
            Phase::Upgrading | Phase::Stopped | Phase::Completed => Direction::Upgrade,
            Phase::RollingBack | Phase::RollbackStopped | Phase::RolledBack => Direction::Rollback,
        }
    }
}

impl View {
    /// The order of turns. The leader is the last server in both directions.
    pub fn in_order(&self, direction: Direction) -> Vec<&Machine> {
        let mut machines: Vec<&Machine> = self.status.machines.iter().collect();
        machines.sort_by_key(|machine| {
            let is_second_group = match direction {
                Direction::Upgrade => machine.member.is_none(),
                Direction::Rollback => machine.member.is_some(),
            };
            (is_second_group, machine.member.as_ref() == Some(&self.cluster.leader))
        });
        machines
    }

    /// Why no server may restart now. A rollback needs only the quorum, since it may be the cure for the rest.
    pub fn health_problem(&self, direction: Direction) -> Option<String> {
        let cluster = &self.cluster;
        if !cluster.has_leader() {
            return Some("the servers have no leader".to_owned());
        }
        for member in &cluster.members {
            if member.reachable != Some(true) || member.version.is_none() {
                return Some(format!("the server {} is unreachable", member.name.as_ref().unwrap_or(&member.id)));
            }
        }
        if direction == Direction::Rollback {
            return None;
        }
        if cluster.disk_full || !cluster.alarms.is_empty() {
            return Some("the store or its disk is full".to_owned());
        }
        if let Some(alarm) = cluster.datastore.as_ref().and_then(|datastore| datastore.alarms.first()) {
            return Some(format!("etcd has the alarm {alarm}"));
        }
        if !cluster.ready {
            return Some("the API server is not ready".to_owned());
        }
        let server = self.status.machines.iter().find(|it| it.member.is_some() && it.ready == Some(false))?;
        Some(format!("the node of the server {} is not Ready", server.name))
    }

    /// Prefers what a server says now to its stored report.
    pub fn version<'a>(&'a self, machine: &'a Machine) -> Option<&'a str> {
        let member = self.cluster.members.iter().find(|member| machine.member.as_ref() == Some(&member.id));
        member.and_then(|member| member.version.as_deref()).or_else(|| Some(&machine.report.as_ref()?.version))
    }
}

/// Returns the report of a machine that takes orders, or why it takes none.
pub fn managed(machine: &Machine) -> Result<&Report, &str> {
    match &machine.report {
        None => Err("it runs `minik8s dev`, or has not reported yet: upgrade it by hand"),
        Some(Report { unmanaged: Some(reason), .. }) => Err(reason),
        Some(report) => Ok(report),
    }
}

/// Whether an agent is skipped for now. A server never is.
pub fn is_offline(machine: &Machine) -> bool {
    machine.member.is_none() && machine.ready != Some(true)
}

/// The machine's state in the current attempt.
pub fn state(upgrade: &Upgrade, machine: &Machine) -> State {
    let Ok(Report { order: Some(order), state, .. }) = managed(machine) else { return State::Idle };
    let is_same_direction = (order.action == Action::RollBack) == (Direction::of(upgrade) == Direction::Rollback);
    if order.upgrade == upgrade.id && order.attempt == upgrade.attempt && is_same_direction {
        *state
    } else {
        State::Idle
    }
}

/// Whether the machine runs a binary that this upgrade has installed.
pub fn is_changed(upgrade: &Upgrade, machine: &Machine) -> bool {
    machine.report.as_ref().is_some_and(|report| report.installed_by.as_ref() == Some(&upgrade.id))
}

/// Returns the upgrade before `upgrade`, if every machine still runs its binary, and so can undo it.
pub fn previous(upgrade: &Upgrade, view: &View) -> Option<Upgrade> {
    let mut reports = view.status.machines.iter().flat_map(managed);
    let first = reports.next()?;
    let id = first.installed_by.clone().filter(|id| *id != upgrade.id)?;
    reports.all(|report| report.installed_by == first.installed_by).then(|| Upgrade {
        id,
        phase: Phase::Completed,
        version: first.version.clone(),
        binaries: BTreeSet::new(),
        ..upgrade.clone()
    })
}

/// A restart of an earlier attempt or upgrade counts too.
fn is_restarting(upgrade: &Upgrade, machine: &Machine) -> bool {
    let reports_restart = machine.report.as_ref().is_some_and(|report| report.state == State::Restarting);
    upgrade.turns.contains(&machine.id) || (reports_restart && !is_offline(machine))
}

/// A NotReady agent that cannot stage the release does not hold up the others.
fn first_failure(upgrade: &Upgrade, view: &View) -> Option<String> {
    let mut involved = view.status.machines.iter().filter(|it| !is_offline(it) || upgrade.turns.contains(&it.id));
    let machine = involved.find(|machine| state(upgrade, machine) == State::Failed)?;
    Some(format!("{}: {}", machine.name, machine.report.as_ref()?.message))
}

fn outdated_server(upgrade: &Upgrade, view: &View) -> Option<String> {
    view.status.machines.iter().filter(|machine| machine.member.is_some()).find_map(|server| {
        let reason = managed(server).err().filter(|_| view.version(server) != Some(&upgrade.version))?;
        Some(format!("the server {} must run {} before the agents do: {reason}", server.name, upgrade.version))
    })
}
