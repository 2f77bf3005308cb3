//! The record in the store: the settings, the last changes, the turn, and each server's report. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::cluster_settings::{Change, Difference, Phase};
use serde::{Deserialize, Serialize};

use crate::{
    Value, Values,
    table::{self, Effect},
    values::{self, Changes},
};

/// These two bound the record, which is written whole.
const MAX_CHANGES: usize = 50;
const MAX_FORMER_VALUES: usize = 16;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    pub settings: Settings,
    /// Oldest first.
    pub changes: Vec<Change>,
    /// Set from a change of `settings` until every server that responds has it.
    pub rollout: Option<Rollout>,
    /// The one server that may restart.
    pub turn: Option<Turn>,
    /// By member ID.
    pub reports: BTreeMap<u64, Report>,
    /// If the store was a copy of another cluster at the last write: the generation with which that copy began.
    pub copy_since: Option<u64>,
}

/// Orders two states of the settings. A change after a restore is later than any before it, whatever its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The store's, at the last change.
    pub generation: u64,
    /// 0 until the adoption.
    pub version: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub stamp: Stamp,
    pub values: Values,
    /// The names for which each server keeps its own value. None of them is in `values`.
    pub undecided: BTreeSet<String>,
    /// The last values that each setting had, as [`stub`]s. `None` is the default.
    pub former: BTreeMap<String, Vec<Option<Value>>>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// What to return to if a server cannot follow. `None` if there is no way back.
    pub previous: Option<Settings>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub member: u64,
    /// The ID of the change that the member tries. `None` if it follows the record.
    pub trial: Option<u64>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// That of the settings which the server runs with.
    pub stamp: Stamp,
    /// Its values of the undecided settings, and before the adoption all of them.
    pub own: Values,
    pub overridden: Vec<String>,
    pub problems: Vec<String>,
}

/// Who makes a change, and when.
pub struct Author<'a> {
    pub user: Option<&'a str>,
    pub server: &'a str,
    /// RFC 3339.
    pub time: &'a str,
    /// The store's.
    pub generation: u64,
}

impl Settings {
    pub fn is_adopted(&self) -> bool {
        self.stamp.version > 0
    }

    /// Whether each server keeps its own value of this setting.
    pub fn is_left_to_servers(&self, name: &str) -> bool {
        !self.is_adopted() || self.undecided.contains(name)
    }

    /// Returns what a server with these values of its own runs with.
    pub fn effective(&self, own: &Values) -> Values {
        let own = own.iter().filter(|(name, _)| self.is_left_to_servers(name));
        self.values.iter().chain(own).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    pub fn has_had(&self, name: &str, value: Option<&Value>) -> bool {
        self.former.get(name).is_some_and(|former| former.contains(&value.map(|value| stub(name, value))))
    }

    pub fn has_had_item(&self, name: &str, item: &str) -> bool {
        self.former.get(name).into_iter().flatten().any(|value| values::items(value.as_ref()).contains(item))
    }

    /// Also decides the settings that it names.
    pub fn change(&mut self, changes: &Changes, generation: u64) {
        for name in changes.keys() {
            if !self.undecided.remove(name) {
                let held = self.values.get(name).cloned();
                self.remember(name, held.as_ref());
            }
        }
        values::apply(&mut self.values, changes);
        self.advance(generation);
    }

    fn advance(&mut self, generation: u64) {
        self.stamp = Stamp { generation: generation.max(self.stamp.generation), version: self.stamp.version + 1 };
    }

    fn remember(&mut self, name: &str, value: Option<&Value>) {
        let value = value.map(|value| stub(name, value));
        let former = self.former.entry(name.to_owned()).or_default();
        former.retain(|earlier| *earlier != value);
        former.push(value);
        if former.len() > MAX_FORMER_VALUES {
            former.remove(0);
        }
    }

    fn visit_values(&mut self, visit: &mut impl FnMut(&str, &mut Value)) {
        for (name, value) in &mut self.values {
            visit(name, value);
        }
        for (name, former) in &mut self.former {
            former.iter_mut().flatten().for_each(|value| visit(name, value));
        }
    }
}

/// Enough to recognize a value, without its files and credentials. A passphrase stays, because it is sealed.
fn stub(name: &str, value: &Value) -> Value {
    let is_kept = values::is_passphrase(name) || !table::is_credential(name) && value.files.is_empty();
    if is_kept { value.clone() } else { values::of_texts([values::digest_of(value)]) }
}

impl Record {
    /// Whether the cluster has settings that a member has not reported to run with.
    pub fn is_behind(&self, member: u64) -> bool {
        self.settings.is_adopted() && self.reports.get(&member).is_none_or(|report| report.stamp != self.settings.stamp)
    }

    /// Adds a change to the history, and returns its ID.
    pub fn log(&mut self, author: &Author<'_>, differences: Vec<Difference>, phase: Phase) -> u64 {
        let id = self.changes.last().map_or(1, |last| last.id + 1);
        let user = author.user.map(str::to_owned);
        let (time, server) = (author.time.to_owned(), author.server.to_owned());
        self.changes.push(Change { id, time, user, server, differences, phase, reason: None });
        if self.changes.len() > MAX_CHANGES {
            self.changes.remove(0);
        }
        id
    }

    /// Moves the changes in one phase to another.
    pub fn advance_changes(&mut self, from: Phase, to: Phase, reason: Option<&str>) {
        for change in self.changes.iter_mut().filter(|change| change.phase == from) {
            change.phase = to;
            change.reason = reason.map(str::to_owned);
        }
    }

    /// Changes the settings, and begins to roll them out. A rollout that is under way becomes a part of this one.
    pub fn commit(&mut self, changes: &Changes, generation: u64) {
        let is_reversible = changes.keys().all(|name| table::effect(name) != Some(Effect::Fixed));
        let previous = self.rollout.take().map_or_else(|| Some(self.settings.clone()), |rollout| rollout.previous);
        self.rollout = Some(Rollout { previous: previous.filter(|_| is_reversible) });
        for name in changes.keys() {
            if self.settings.undecided.contains(name) {
                self.reports.values().for_each(|report| self.settings.remember(name, report.own.get(name)));
            }
        }
        self.settings.change(changes, generation);
    }

    /// Returns to the settings from before the rollout, if there is a way back.
    pub fn take_back(&mut self, reason: &str, generation: u64) {
        let Some(previous) = self.rollout.as_mut().and_then(|rollout| rollout.previous.take()) else { return };
        let changes = values::changes_between(&self.settings.values, &previous.values);
        self.settings.change(&changes, generation);
        self.settings.undecided = previous.undecided;
        self.advance_changes(Phase::RollingOut, Phase::TakenBack, Some(reason));
    }

    /// Puts other settings in place of these, with no way back.
    pub fn replace(&mut self, settings: Settings, author: &Author<'_>) {
        let changes = values::changes_between(&self.settings.values, &settings.values);
        if !changes.is_empty() {
            let differences = values::differences(&self.settings.values, &changes);
            self.log(author, differences, Phase::RollingOut);
        }
        self.settings = settings;
        self.settings.advance(author.generation);
        self.rollout = Some(Rollout { previous: None });
    }

    /// Forgets the settings that a copy must leave to its original. The copy's own flags can then set them.
    pub fn detach_copy(&mut self, author: &Author<'_>) {
        let mut settings = self.settings.clone();
        settings.values.retain(|name, _| !table::is_exclusive(name));
        settings.undecided.retain(|name| !table::is_exclusive(name));
        settings.former.retain(|name, _| !table::is_exclusive(name));
        if settings != self.settings {
            self.replace(settings, author);
        }
    }

    /// Adopts the settings in which the servers agree, once all of `members` have reported on the current ones.
    pub fn adopt(&mut self, members: impl IntoIterator<Item = u64>, author: &Author<'_>) {
        let is_current = |id: u64| self.reports.get(&id).is_some_and(|report| report.stamp == self.settings.stamp);
        if !members.into_iter().all(is_current) || self.rollout.is_some() || self.turn.is_some() {
            return;
        }
        let mut settings = self.settings.clone();
        if !settings.is_adopted() {
            settings.undecided = self.reports.values().flat_map(|report| report.own.keys().cloned()).collect();
        }
        for name in settings.undecided.clone() {
            let own = Vec::from_iter(self.reports.values().map(|report| report.own.get(&name)));
            let agreed = if values::is_set(&name) {
                values::of_items(own.into_iter().flat_map(values::items).collect())
            } else if own.iter().all(|value| *value == own[0]) {
                own.first().copied().flatten().cloned()
            } else {
                continue;
            };
            settings.undecided.remove(&name);
            settings.values.extend(agreed.map(|value| (name, value)));
        }
        if !settings.is_adopted() || settings != self.settings {
            self.replace(settings, author);
        }
    }

    /// Calls `visit` with each value in the record, and the name of its setting.
    pub(crate) fn visit_values(&mut self, mut visit: impl FnMut(&str, &mut Value)) {
        self.settings.visit_values(&mut visit);
        if let Some(previous) = self.rollout.as_mut().and_then(|rollout| rollout.previous.as_mut()) {
            previous.visit_values(&mut visit);
        }
        for (name, value) in self.reports.values_mut().flat_map(|report| &mut report.own) {
            visit(name, value);
        }
    }
}
