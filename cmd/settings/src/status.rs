//! What an administrator sees of the settings. Pure.

use std::collections::BTreeMap;

use api::cluster_api::cluster_settings::{ServerSettings, SettingsStatus, ShownValue};

use crate::{
    Values,
    plan::{Cluster, Server},
    record::Record,
    values,
};

const OLD_RELEASE: &str = "its release enforces only its own flags, and not the cluster's settings: upgrade it";

/// Before the adoption, the settings are those of the server that reports this.
pub fn describe(record: &Record, server: &Server, cluster: &Cluster) -> SettingsStatus {
    let local = &server.local.settings;
    let settings = if local.stamp > record.settings.stamp { local } else { &record.settings };
    let labels = cluster.labels();
    let by_server = |name: &String| {
        let reports = labels.iter().filter_map(|(id, label)| Some((label, record.reports.get(id)?)));
        let shown =
            reports.map(|(label, report)| (label.clone(), report.own.get(name).map(|it| values::show(name, it))));
        (name.clone(), BTreeMap::from_iter(shown))
    };
    let of_server = |(id, name): (&u64, &String)| match record.reports.get(id) {
        report if cluster.old_members.contains(id) && record.is_behind(*id) => ServerSettings {
            name: name.clone(),
            version: report.map(|report| report.stamp.version),
            overridden: Vec::new(),
            problems: vec![OLD_RELEASE.to_owned()],
        },
        Some(report) => ServerSettings {
            name: name.clone(),
            version: Some(report.stamp.version),
            overridden: report.overridden.clone(),
            problems: report.problems.clone(),
        },
        None => ServerSettings { name: name.clone(), ..ServerSettings::default() },
    };
    SettingsStatus {
        version: settings.stamp.version,
        settings: show_all(if settings.is_adopted() { &settings.values } else { &server.running }),
        undecided: settings.undecided.iter().map(by_server).collect(),
        servers: labels.iter().map(of_server).collect(),
        changes: record.changes.clone(),
        rolling_out: record.rollout.is_some() || record.turn.is_some(),
    }
}

pub(crate) fn show_all(values: &Values) -> BTreeMap<String, ShownValue> {
    values.iter().map(|(name, value)| (name.clone(), values::show(name, value))).collect()
}
