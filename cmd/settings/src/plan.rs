//! Decides what a server does next about the settings. Pure.
//!
//! A server first comes to run with its target: the record's settings, with its own changes and its trial. Only then
//! does it write those changes and its report. So the record gets no setting that no server has run with.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::cluster_api::cluster_settings::Phase;

use crate::{
    Values,
    local::{Intent, Local},
    record::{Author, Record, Report, Stamp, Turn},
    sources::{self, Sources},
    values::{self, Changes},
};

/// A server that responds takes a free turn well within this time.
const FREE_TURN_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that keeps the turn for longer has stopped. Even a large store opens within this time.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for a restart with the change, its check, and a restart without it.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(150);

/// What a server's process knows of its settings.
#[derive(Clone, Default)]
pub struct Server {
    pub local: Local,
    pub sources: Sources,
    pub running: Values,
    /// False while it reads any file from its own path, and not from its copy.
    pub can_reload: bool,
    pub trial: Option<Trial>,
    /// Why it could not run with the settings of a stamp.
    pub failures: BTreeMap<Stamp, String>,
    /// Why it does without some settings. Each names its flag, by which `install` finds it.
    pub problems: Vec<String>,
    /// By setting, why an edit of the file that its own flag names is not used.
    pub invalid_edits: BTreeMap<String, String>,
}

/// An administrator's change, which only this server has.
#[derive(Clone)]
pub struct Trial {
    pub id: u64,
    pub changes: Changes,
    /// `None` until it has been checked, or has failed to start.
    pub verdict: Option<Result<(), String>>,
}

/// What a server observes besides the record.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The server's own ID.
    pub member: u64,
    /// Names by ID.
    pub members: BTreeMap<u64, String>,
    /// The members that are known to run a release which enforces only its own flags. See `api::release_0_3_0`.
    pub old_members: BTreeSet<u64>,
    pub generation: u64,
    /// See [`Record::copy_since`].
    pub copy_since: Option<u64>,
    /// For how long the server has seen neither the stamp nor the turn change, by its own clock.
    pub idle: Duration,
    /// RFC 3339, only for the history.
    pub time: String,
}

pub enum Step {
    Wait,
    Update(Box<Update>),
    Reload(Target),
    Restart(Target),
    /// Gives the trial its verdict.
    Check,
    /// The server cannot run with settings that it cannot take back.
    Exit(String),
}

/// Replaces the record, and only if that succeeds the local copy.
pub struct Update {
    pub record: Record,
    pub local: Local,
}

pub struct Target {
    pub values: Values,
    pub stamp: Stamp,
}

/// For a server that has caught up, and has not served yet: returns what it must start again with, if anything. It
/// needs no turn, because no client depends on it.
pub fn admit(record: &Record, server: &Server, cluster: &Cluster) -> Result<Option<Target>, String> {
    let target = server.target(&repair(record, server, cluster));
    match server.failures.get(&target.stamp) {
        _ if target.values == server.running => Ok(None),
        Some(reason) => Err(reason.clone()),
        None => Ok(Some(target)),
    }
}

/// For a server that serves.
pub fn step(record: &Record, server: &Server, cluster: &Cluster) -> Step {
    let mut next = repair(record, server, cluster);
    let target = server.target(&next);
    let local = if target.values == server.running {
        if server.trial_in(&next).is_some_and(|trial| trial.verdict.is_none()) {
            return Step::Check;
        }
        publish(&mut next, record, server, cluster)
    } else {
        if let Some(reason) = server.failures.get(&target.stamp) {
            return Step::Exit(reason.clone());
        }
        if server.can_reload && !values::needs_restart(&server.running, &target.values) {
            return Step::Reload(target);
        }
        // The others have the settings already, or this server returns to them. An edit may be on all servers at once.
        let is_alone = next.rollout.is_none() && server.local.changes(&next.settings, &server.sources).is_empty();
        if is_alone || next.turn.is_some_and(|turn| turn.member == cluster.member) {
            return Step::Restart(target);
        }
        next.turn.get_or_insert(Turn { member: cluster.member, trial: None });
        server.local.clone()
    };
    if next == *record && local == server.local {
        return Step::Wait;
    }
    Step::Update(Box::new(Update { record: next, local }))
}

/// Returns the record without what stopped servers, a restore or a failure of this server have made untrue.
pub(crate) fn repair(record: &Record, server: &Server, cluster: &Cluster) -> Record {
    let mut next = record.clone();
    let author = cluster.author(None);
    next.reports.retain(|id, _| cluster.members.contains_key(id));
    if let Some(turn) = next.turn.filter(|turn| is_abandoned(*turn, record, server, cluster)) {
        let name = cluster.members.get(&turn.member).map_or("its server", String::as_str);
        next.advance_changes(Phase::Trying, Phase::TakenBack, Some(&format!("{name} stopped while it tried it")));
        next.turn = None;
    }
    if next.copy_since != cluster.copy_since {
        next.copy_since = cluster.copy_since;
        if cluster.copy_since.is_some() {
            next.detach_copy(&author);
        }
    }
    if server.local.settings.stamp > next.settings.stamp {
        next.replace(server.local.settings.clone(), &author);
    }
    if let Some(reason) = server.failures.get(&next.settings.stamp) {
        next.take_back(&format!("{} cannot run with it: {reason}", author.server), cluster.generation);
    }
    next
}

fn is_abandoned(turn: Turn, record: &Record, server: &Server, cluster: &Cluster) -> bool {
    if turn.member == cluster.member {
        return turn.trial.is_some() && server.trial_in(record).is_none();
    }
    let timeout = if turn.trial.is_some() { TRIAL_TIMEOUT } else { TURN_TIMEOUT };
    !cluster.members.contains_key(&turn.member) || cluster.idle >= timeout
}

/// Adds to `next` what a server that runs with its target has to say. Returns its new local copy.
fn publish(next: &mut Record, record: &Record, server: &Server, cluster: &Cluster) -> Local {
    let author = cluster.author(None);
    let Intent { mut own, changes } = server.local.intent(&next.settings, &server.sources);
    if !changes.is_empty() {
        let differences = values::differences(&next.settings.effective(&own), &changes);
        next.log(&author, differences, Phase::RollingOut);
        next.commit(&changes, cluster.generation);
    }
    match server.trial_in(next) {
        Some(Trial { verdict: Some(Ok(())), changes, .. }) => {
            next.advance_changes(Phase::Trying, Phase::RollingOut, None);
            next.commit(changes, cluster.generation);
        }
        Some(Trial { verdict: Some(Err(reason)), .. }) => {
            next.advance_changes(Phase::Trying, Phase::TakenBack, Some(reason));
        }
        Some(Trial { verdict: None, .. }) | None => {}
    }
    next.turn.take_if(|turn| turn.member == cluster.member);

    let overridden = sources::overridden(&server.sources, &server.running);
    let mut problems = server.problems.clone();
    for (name, reason) in &server.invalid_edits {
        problems.push(format!("it does not use its edited file of --{name} until that is repaired: {reason}"));
    }
    let report = Report { stamp: next.settings.stamp, own: own.clone(), overridden, problems };
    next.reports.insert(cluster.member, report.clone());
    next.adopt(cluster.members.keys().copied(), &author);
    if next.settings.effective(&own) == server.running {
        next.reports.insert(cluster.member, Report { stamp: next.settings.stamp, ..report });
    }

    let stamp = next.settings.stamp;
    let is_complete = cluster.members.keys().all(|id| next.reports.get(id).is_some_and(|it| it.stamp == stamp));
    let is_idle = record.turn.is_none() && record.settings.stamp == stamp && cluster.idle >= FREE_TURN_TIMEOUT;
    if next.turn.is_none() && (is_complete || is_idle) {
        next.rollout = None;
        next.advance_changes(Phase::RollingOut, Phase::Applied, None);
    }
    // Until then, a setting may become undecided again.
    if next.rollout.is_none() {
        for values in next.reports.values_mut().map(|report| &mut report.own).chain([&mut own]) {
            values.retain(|name, _| next.settings.is_left_to_servers(name));
        }
    }
    Local { settings: next.settings.clone(), own, seen: Some(server.sources.clone()), pending: Changes::new() }
}

impl Server {
    /// The state at the start of a process.
    pub fn new(local: Local, sources: Sources) -> Server {
        Server { running: local.values(&sources), local, sources, ..Server::default() }
    }

    /// Returns the trial, unless the record has ended it.
    pub fn trial_in(&self, record: &Record) -> Option<&Trial> {
        self.trial.as_ref().filter(|trial| record.turn.is_some_and(|turn| turn.trial == Some(trial.id)))
    }

    pub fn target(&self, record: &Record) -> Target {
        let mut values = self.local.values_with(&record.settings, &self.sources);
        if let Some(trial) = self.trial_in(record).filter(|trial| !matches!(trial.verdict, Some(Err(_)))) {
            values::apply(&mut values, &trial.changes);
        }
        Target { values, stamp: record.settings.stamp }
    }

    /// Returns the settings whose values this server is the first to try.
    pub fn tried(&self) -> BTreeSet<String> {
        let trial = self.trial.iter().filter(|trial| trial.verdict.is_none());
        let own = self.local.changes(&self.local.settings, &self.sources);
        own.into_keys().chain(trial.flat_map(|trial| trial.changes.keys().cloned())).collect()
    }

    /// Notes that the server cannot run with a [`Target`].
    pub fn fail(&mut self, stamp: Stamp, reason: String) {
        match &mut self.trial {
            Some(Trial { verdict: verdict @ None, .. }) => *verdict = Some(Err(reason)),
            _ => drop(self.failures.insert(stamp, reason)),
        }
    }
}

impl Cluster {
    pub fn author<'a>(&'a self, user: Option<&'a str>) -> Author<'a> {
        let server = self.members.get(&self.member).map_or("", String::as_str);
        Author { user, server, time: &self.time, generation: self.generation }
    }

    /// Returns a name for each member that no other has. Servers on one machine have the same host name.
    pub fn labels(&self) -> BTreeMap<u64, String> {
        let label = |(&id, name): (&u64, &String)| {
            let is_unique = self.members.values().filter(|other| *other == name).count() == 1 && !name.is_empty();
            (id, if is_unique { name.clone() } else { format!("{id:016x}") })
        };
        self.members.iter().map(label).collect()
    }
}
