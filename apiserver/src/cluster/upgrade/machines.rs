//! The cluster's machines: its members and Nodes, joined with their reports.

use std::collections::BTreeSet;

use api::{
    cluster_api::upgrade::{Action, Machine, MachineProgress, Phase, Report, State, Upgrade, UpgradeProgress},
    conditions,
    util::hollow,
};
use bytes::Bytes;
use kinds::{catalog::core, status::Status};
use store::Revision;

use super::records;
use crate::storage::{Storage, keys};

pub fn server_id(member: u64) -> String {
    format!("server/{member:016x}")
}

pub fn node_id(name: &str) -> String {
    format!("node/{name}")
}

/// Lists the servers, then the agents, each by name. Decodes no Node, and so leaves `ready` unset.
///
/// Servers that share a host name have their member ID added to it.
pub fn list(storage: &Storage) -> Vec<Machine> {
    let snapshot = storage.store.raw().snapshot();
    let membership = storage.store.raw().membership().borrow().clone();
    let machine = |id: String, name: &str| Machine {
        report: records::report(&snapshot, &id),
        id,
        name: name.to_owned(),
        ..Machine::default()
    };
    let members = snapshot.members();
    let mut machines = Vec::new();
    for id in membership.ids() {
        let member = format!("{id:016x}");
        let name = match members.get(&id).map(|info| &info.name).filter(|name| !name.is_empty()) {
            Some(name) if members.values().filter(|info| info.name == *name).count() > 1 => format!("{name}/{member}"),
            Some(name) => name.clone(),
            None => member.clone(),
        };
        machines.push(Machine { member: Some(member), ..machine(server_id(id), &name) });
    }
    machines.sort_by(|a, b| a.name.cmp(&b.name));

    let embedded: BTreeSet<String> = machines.iter().filter_map(node_name).map(str::to_owned).collect();
    let range = keys::collection(core("nodes"), "");
    for kv in snapshot.range(&range.start..&range.end) {
        let (_, name) = keys::names(core("nodes"), &kv.key);
        if !embedded.contains(name) && hollow::parse_name(name).is_none() {
            machines.push(machine(node_id(name), name));
        }
    }
    machines
}

pub fn list_with_readiness(storage: &Storage) -> Vec<Machine> {
    let is_ready =
        |name: &str| matches!(storage.find(core("nodes"), "", name), Ok(Some(node)) if conditions::is_ready(&node));
    list(storage).into_iter().map(|machine| Machine { ready: node_name(&machine).map(is_ready), ..machine }).collect()
}

/// Deletes the reports of removed machines. Those written after `revision` stay: an agent may report before it has
/// registered its Node.
pub async fn delete_orphaned_reports(storage: &Storage, revision: Revision) -> Result<(), Status> {
    let current: BTreeSet<Bytes> = list(storage).iter().map(|machine| keys::upgrade_report(&machine.id)).collect();
    let range = keys::Range::prefix(keys::UPGRADE_REPORTS.into());
    let reports: Vec<_> = storage.store.raw().snapshot().range(&range.start..&range.end).cloned().collect();
    for kv in reports {
        if kv.mod_revision <= revision && !current.contains(&kv.key) {
            records::delete(storage, kv.key.clone(), kv.mod_revision).await?;
        }
    }
    Ok(())
}

pub fn progress(upgrade: &Upgrade, machines: Vec<Machine>) -> UpgradeProgress {
    let describe = |machine: Machine| {
        let report = machine.report.unwrap_or_default();
        let state = state_in(upgrade, &report);
        MachineProgress {
            name: machine.name,
            server: machine.member.is_some(),
            version: report.version,
            state,
            late: upgrade.late.contains(&machine.id),
            message: if state == State::Failed { report.message } else { report.unmanaged.unwrap_or_default() },
        }
    };
    UpgradeProgress {
        version: upgrade.version.clone(),
        phase: upgrade.phase,
        message: upgrade.message.clone(),
        machines: machines.into_iter().map(describe).collect(),
    }
}

/// Ignores a report about another upgrade or direction, and the failure of an earlier attempt.
fn state_in(upgrade: &Upgrade, report: &Report) -> State {
    let is_rollback = matches!(upgrade.phase, Phase::RollingBack | Phase::RollbackStopped | Phase::RolledBack);
    let is_current = report.order.as_ref().is_some_and(|order| {
        order.upgrade == upgrade.id
            && (order.action == Action::RollBack) == is_rollback
            && (order.attempt == upgrade.attempt || report.state != State::Failed)
    });
    if is_current { report.state } else { State::Idle }
}

fn node_name(machine: &Machine) -> Option<&str> {
    match machine.member {
        Some(_) => machine.report.as_ref()?.node.as_deref(),
        None => Some(&machine.name),
    }
}

#[cfg(test)]
mod tests {
    use api::cluster_api::upgrade::OrderKey;

    use super::*;

    #[test]
    fn progress_ignores_outdated_reports() {
        for (phase, id, attempt, action, state, expected) in [
            (Phase::Stopped, "u", 2, Action::Install, State::Failed, State::Failed),
            (Phase::Upgrading, "u", 1, Action::Install, State::Failed, State::Idle),
            (Phase::Upgrading, "u", 1, Action::Install, State::Done, State::Done),
            (Phase::Upgrading, "other", 2, Action::Install, State::Done, State::Idle),
            (Phase::RollingBack, "u", 1, Action::Install, State::Done, State::Idle),
            (Phase::RolledBack, "u", 2, Action::RollBack, State::Done, State::Done),
        ] {
            let upgrade = Upgrade { id: "u".into(), attempt: 2, phase, ..Upgrade::default() };
            let report =
                Report { order: Some(OrderKey { upgrade: id.into(), attempt, action }), state, ..Report::default() };
            assert_eq!(state_in(&upgrade, &report), expected, "{phase:?} {report:?}");
        }
    }
}
