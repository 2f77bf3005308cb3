//! Turns an administrator's request into a trial. Pure.

use api::cluster_api::cluster_settings::{ChangeRequest, Difference, Phase};

use crate::{
    Values,
    plan::{self, Cluster, Server, Trial},
    record::{Record, Turn},
    table::{self, Effect},
    values::{self, Changes},
};

pub struct Proposal {
    /// Only those that make a difference.
    pub changes: Changes,
    pub differences: Vec<Difference>,
    pub needs_restart: bool,
    /// What the server would run with.
    pub values: Values,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the servers' settings have not been adopted yet: start and upgrade {0}, or remove it")]
    NotAdopted(String),
    #[error("{0} runs a release that would not enforce the change: upgrade it, or remove it")]
    OldServer(String),
    #[error("another change of the settings is under way: try again when it has ended")]
    Busy,
    #[error("{0}")]
    Invalid(String),
}

/// Compares a request, whose values have been checked, with the settings.
pub fn propose(
    record: &Record,
    server: &Server,
    cluster: &Cluster,
    request: &ChangeRequest,
) -> Result<Proposal, Refusal> {
    let settings = &record.settings;
    if !settings.is_adopted() {
        let silent = cluster.labels().into_iter().find(|(id, _)| !record.reports.contains_key(id));
        return Err(silent.map_or(Refusal::Busy, |(_, name)| Refusal::NotAdopted(name)));
    }
    let held = server.local.values_with(settings, &server.sources);
    let mut changes = chosen_values(record, cluster, request)?;
    changes.extend(request.settings.clone());
    changes.retain(|name, value| value.as_ref() != held.get(name) || settings.undecided.contains(name));
    let mut values = held.clone();
    values::apply(&mut values, &changes);
    if let Some(name) = values::changes_between(&held, &values).keys().find(|name| is_fixed(name)) {
        return Err(Refusal::Invalid(format!(
            "{name} cannot be changed, because addresses and names in use depend on it. To add a second IP family, \
             give --cluster-cidr and --service-cidr to `minik8s install` on one server"
        )));
    }
    let restarts = |own: &Values| values::needs_restart(&settings.effective(own), &values);
    let decides = changes.keys().any(|name| settings.undecided.contains(name));
    let needs_restart =
        values::needs_restart(&held, &values) || decides && record.reports.values().any(|report| restarts(&report.own));
    Ok(Proposal { differences: values::differences(&held, &changes), changes, needs_restart, values })
}

impl Proposal {
    /// Returns the record in which the server has the turn, and the trial that it holds once that is written.
    pub fn begin(
        &self,
        record: &Record,
        server: &Server,
        cluster: &Cluster,
        user: &str,
    ) -> Result<(Record, Trial), Refusal> {
        if let Some((_, name)) = cluster.labels().into_iter().find(|(id, _)| cluster.old_members.contains(id)) {
            return Err(Refusal::OldServer(name));
        }
        let mut next = plan::repair(record, server, cluster);
        if next.turn.is_some() || next.rollout.is_some() || server.target(&next).values != server.running {
            return Err(Refusal::Busy);
        }
        let id = next.log(&cluster.author(Some(user)), self.differences.clone(), Phase::Trying);
        next.turn = Some(Turn { member: cluster.member, trial: Some(id) });
        Ok((next, Trial { id, changes: self.changes.clone(), verdict: None }))
    }
}

fn is_fixed(name: &str) -> bool {
    table::effect(name) == Some(Effect::Fixed)
}

/// Looks up the values that the request takes from servers.
fn chosen_values(record: &Record, cluster: &Cluster, request: &ChangeRequest) -> Result<Changes, Refusal> {
    let labels = cluster.labels();
    let mut changes = Changes::new();
    for (name, server) in &request.from_servers {
        let invalid = |problem: &str| Refusal::Invalid(format!("cannot take {name} from {server}: {problem}"));
        if !record.settings.undecided.contains(name) {
            return Err(invalid("the servers do not differ in that setting"));
        }
        let report = labels.iter().find(|(_, label)| *label == server).and_then(|(id, _)| record.reports.get(id));
        let value = report.ok_or_else(|| invalid("no server of that name has reported its settings"))?.own.get(name);
        if value.is_some_and(|value| values::is_sealed(name, value)) {
            return Err(invalid("it does not respond, and no other server has that passphrase"));
        }
        changes.insert(name.clone(), value.cloned());
    }
    Ok(changes)
}
