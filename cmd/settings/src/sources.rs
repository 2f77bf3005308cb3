//! What a server's own flags, variables and config files say, and what that changes in the cluster. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::cluster_settings::ShownValue;
use serde::{Deserialize, Serialize};

use crate::{
    Value, Values, files,
    record::Settings,
    table::{self, Effect},
    values::{self, Changes},
};

/// By name, the settings of the cluster that a server names itself.
pub type Sources = BTreeMap<String, Own>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Own {
    /// For a file, its path.
    pub texts: Vec<String>,
    /// `None` if it is the default.
    pub value: Option<Value>,
    /// That of the file which the flag names.
    pub digest: String,
    /// How many of the files which that file names could not be read.
    pub missing_files: usize,
}

impl Own {
    /// Whether this differs from `earlier` only by files that have gone missing, which is no change of the setting.
    pub fn has_lost_files_of(&self, earlier: &Own) -> bool {
        self.texts == earlier.texts && self.digest == earlier.digest && self.missing_files > earlier.missing_files
    }
}

/// Returns what a server changes in `held` if its sources were `seen` and are `now`. One that has never looked brings
/// back no value that the cluster has had.
pub fn changes(settings: &Settings, held: &Values, seen: Option<&Sources>, now: &Sources) -> Changes {
    let is_arriving = seen.is_none();
    let mut changes = Changes::new();
    for name in BTreeSet::from_iter(seen.into_iter().flat_map(BTreeMap::keys).chain(now.keys())) {
        let before = seen.and_then(|seen| seen.get(name)).map(|own| own.value.as_ref());
        let after = now.get(name).map(|own| own.value.as_ref());
        let held = held.get(name);
        let wanted = match after {
            _ if before == after => continue,
            _ if values::is_set(name) => {
                let (before, after) = (values::items(before.flatten()), values::items(after.flatten()));
                let mut items = values::items(held);
                items.retain(|item| after.contains(item) || !before.contains(item));
                let added = after.difference(&before).copied();
                items.extend(added.filter(|item| !(is_arriving && settings.has_had_item(name, item))));
                values::of_items(items)
            }
            Some(value) if is_arriving && settings.has_had(name, value) => continue,
            Some(Some(value))
                if seen.is_some_and(|seen| is_renewal(name, seen, now))
                    && !held.is_some_and(|held| files::is_same_configuration(name, held, value)) =>
            {
                continue;
            }
            Some(value) => value.cloned(),
            // There would be no way back. To return to the default, a server must name it.
            None if table::effect(name) == Some(Effect::Fixed) => continue,
            None if held.is_some() && before.flatten() == held => None,
            None => continue,
        };
        if wanted.as_ref() != held || settings.undecided.contains(name) {
            changes.insert(name.clone(), wanted);
        }
    }
    changes
}

/// Whether at most a certificate, key or token of a setting has changed. Programs renew those, so that is no choice of
/// the administrator's between this server's configuration and another.
pub(crate) fn is_renewal(name: &str, seen: &Sources, now: &Sources) -> bool {
    let [before, after] = [seen, now].map(|sources| sources.get(name).and_then(|own| own.value.as_ref()));
    before.zip(after).is_some_and(|(before, after)| files::is_same_configuration(name, before, after))
}

/// Returns the settings for which a joining server names a value that the cluster neither has nor had, though it has
/// or had one.
pub fn conflicts(settings: &Settings, sources: &Sources) -> Vec<String> {
    let is_taken = |name: &String| settings.values.contains_key(name) || settings.former.contains_key(name);
    let names = changes(settings, &settings.values, None, sources).into_keys();
    names.filter(|name| is_taken(name) && !values::is_set(name)).collect()
}

/// Names the flag of one of the [`conflicts`], with both values unless they are files or credentials.
pub fn describe_conflict(name: &str, settings: &Settings, sources: &Sources) -> String {
    if table::is_credential(name) || table::format(name).is_some() {
        return format!("--{name}");
    }
    let describe = |value: Option<&Value>| ShownValue::describe(value.map(|value| values::show(name, value)).as_ref());
    let own = describe(sources.get(name).and_then(|own| own.value.as_ref()));
    format!("--{name} ({own} here, {} in the cluster)", describe(settings.values.get(name)))
}

/// Returns the settings for which a server names a value that it does not run with.
pub fn overridden(sources: &Sources, running: &Values) -> Vec<String> {
    let is_used = |name: &str, own: Option<&Value>| match values::is_set(name) {
        true => values::items(own).is_subset(&values::items(running.get(name))),
        false => own == running.get(name),
    };
    sources.iter().filter(|(name, own)| !is_used(name, own.value.as_ref())).map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::values::tests::parse;

    /// Like [`parse`]. `-` is the default, given explicitly.
    pub fn sources(text: &str) -> Sources {
        let own = |value: Value| Own { value: Some(value).filter(|value| value.texts != ["-"]), ..Own::default() };
        parse(text).into_iter().map(|(name, value)| (name, own(value))).collect()
    }

    /// The settings of a cluster that has had each of these in turn.
    fn settings(history: &[&str]) -> Settings {
        let mut settings = Settings { values: parse(history[0]), ..Settings::default() };
        for text in &history[1..] {
            let changes = values::changes_between(&settings.values, &parse(text));
            settings.change(&changes, 0);
        }
        settings
    }

    #[test]
    fn only_a_difference_from_the_last_look_is_a_change() {
        for (history, seen, now, expected) in [
            (&["encrypt=b"][..], Some("encrypt=a"), "encrypt=a", "encrypt=b"),
            (&[""], Some("encrypt=a"), "encrypt=a", ""),
            (&["encrypt=b"], Some("encrypt=a"), "encrypt=c", "encrypt=c"),
            (&["encrypt=a", "encrypt=b"], Some(""), "encrypt=a", "encrypt=a"),
            (&["encrypt=b"], Some(""), "encrypt=-", ""),
            (&["encrypt=a"], Some("encrypt=a"), "", ""),
            (&["encrypt=b"], Some("encrypt=a"), "", "encrypt=b"),
            (&["encrypt=b"], Some("encrypt=-"), "", "encrypt=b"),
            (&["cluster-cidr=a"], Some("cluster-cidr=a"), "", "cluster-cidr=a"),
            (&["cluster-cidr=a"], Some("cluster-cidr=a"), "cluster-cidr=-", ""),
            (&["tls-san=a,b"], Some("tls-san=b"), "tls-san=c", "tls-san=a,c"),
            (&["tls-san=a"], Some("tls-san=b"), "tls-san=b,c", "tls-san=a,c"),
            (&[""], None, "encrypt=a", "encrypt=a"),
            (&["encrypt=a", "encrypt=b"], None, "encrypt=a", "encrypt=b"),
            (&["", "encrypt=b"], None, "encrypt=-", "encrypt=b"),
            (&["audit-policy-file=a", ""], None, "audit-policy-file=a", ""),
            (&["tls-san=a,b", "tls-san=a"], None, "tls-san=b,c", "tls-san=a,c"),
        ] {
            let settings = settings(history);
            let mut values = settings.values.clone();
            let seen_sources = seen.map(sources);
            values::apply(&mut values, &changes(&settings, &settings.values, seen_sources.as_ref(), &sources(now)));
            assert!(values == parse(expected), "{history:?}, {seen:?} to {now}");
        }
    }

    #[test]
    fn joining_server_cannot_replace_a_value() {
        let settings = settings(&["encrypt=a tls-san=a", "encrypt=b tls-san=a"]);
        for (own, is_refused) in
            [("encrypt=a", false), ("encrypt=b", false), ("encrypt=c", true), ("tls-san=b api-vip=a", false)]
        {
            assert_eq!(!conflicts(&settings, &sources(own)).is_empty(), is_refused, "{own}");
        }
    }

    #[test]
    fn conflict_shows_both_values_but_no_file_or_credential() {
        let settings = settings(&["encrypt=a etcd-s3-secret-key=a audit-policy-file=a"]);
        let own = sources("encrypt=b etcd-s3-secret-key=b audit-policy-file=b");
        let shown = Vec::from_iter(conflicts(&settings, &own).iter().map(|it| describe_conflict(it, &settings, &own)));
        assert_eq!(shown, ["--audit-policy-file", "--encrypt (b here, a in the cluster)", "--etcd-s3-secret-key"]);
    }
}
