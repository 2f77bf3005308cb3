//! A server's copy of the settings, from which it starts. Pure.

use serde::{Deserialize, Serialize};

use crate::{
    Values,
    record::Settings,
    sources::{self, Sources},
    values::{self, Changes},
};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Local {
    /// The record's, as the server last ran with them.
    pub settings: Settings,
    /// The server's values of the settings that are [left to it](Settings::is_left_to_servers).
    pub own: Values,
    /// Its sources, as far as the record has their changes. `None` until it has first been ready.
    pub seen: Option<Sources>,
    /// The changes that were made while it was stopped.
    pub pending: Changes,
}

/// What a server wants, given the cluster's settings.
pub struct Intent {
    /// Replaces [`Local::own`].
    pub own: Values,
    /// What the record lacks.
    pub changes: Changes,
}

impl Local {
    /// Whether the server has nothing but its own sources.
    pub fn is_blank(&self) -> bool {
        *self == Local::default()
    }

    /// Returns what the sources and the offline commands change in `settings`.
    pub fn changes(&self, settings: &Settings, sources: &Sources) -> Changes {
        let held = settings.effective(&self.own);
        let mut changes = sources::changes(settings, &held, self.seen.as_ref(), sources);
        changes.extend(self.pending.clone());
        changes.retain(|name, value| value.as_ref() != held.get(name) || settings.undecided.contains(name));
        changes
    }

    pub fn intent(&self, settings: &Settings, sources: &Sources) -> Intent {
        // The flags with which a server arrives decide nothing, and neither does a renewed credential.
        let decides = |name: &str| {
            let is_edit = self.seen.as_ref().is_some_and(|seen| !sources::is_renewal(name, seen, sources));
            let is_deliberate = is_edit || self.pending.contains_key(name);
            settings.is_adopted() && (is_deliberate || !settings.undecided.contains(name))
        };
        let all_changes = self.changes(settings, sources).into_iter();
        let (changes, own_changes): (Changes, Changes) = all_changes.partition(|(name, _)| decides(name));
        let mut own = self.own.clone();
        values::apply(&mut own, &own_changes);
        Intent { own, changes }
    }

    /// Returns the part of the step from `before` to `after` that the server's sources have caused.
    pub fn changes_by_sources(&self, before: &Settings, after: &Settings, sources: &Sources) -> Changes {
        let intended = self.intent(before, sources).changes;
        let mut changes = values::changes_between(&before.values, &after.values);
        changes.retain(|name, value| intended.get(name) == Some(&*value) && !self.pending.contains_key(name));
        changes
    }

    /// Returns what the server runs with if the cluster has `settings`.
    pub fn values_with(&self, settings: &Settings, sources: &Sources) -> Values {
        let Intent { own, changes } = self.intent(settings, sources);
        let mut values = settings.effective(&own);
        values::apply(&mut values, &changes);
        values
    }

    /// Returns what the server starts with.
    pub fn values(&self, sources: &Sources) -> Values {
        self.values_with(&self.settings, sources)
    }
}

/// What a server gives to one that joins, or that lacks a passphrase.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Export {
    pub settings: Settings,
    /// See [`Local::own`]. To a new server, another one's value is safer than the default.
    pub own: Values,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{record::Stamp, sources::tests::sources, values::tests::parse};

    #[test]
    fn only_changes_by_flags_are_attributed_to_them() {
        let stamp = Stamp { generation: 0, version: 1 };
        let settings = |text: &str| Settings { stamp, values: parse(text), ..Settings::default() };
        let before = settings("encrypt=a api-vip=a");
        let local = Local { seen: Some(sources("encrypt=a")), ..Local::default() };
        let now = sources("snapshot-keep=2");
        let changes = local.changes_by_sources(&before, &settings("snapshot-keep=2 api-vip=b"), &now);
        assert_eq!(Vec::from_iter(changes.into_keys()), ["encrypt", "snapshot-keep"]);
        assert!(local.changes_by_sources(&before, &before, &now).is_empty());
    }
}
