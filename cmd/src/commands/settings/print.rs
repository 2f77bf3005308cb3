//! Formats the cluster's settings. Pure.

use api::cluster_api::cluster_settings::{Change, Phase, ServerSettings, SettingsStatus, ShownValue};
use serde_json::Value;
use similar::TextDiff;
use utils::text::escape;

use crate::cli::{output, parse::setting_changes::KEEP};

/// The unchanged lines to show around a change in a file.
const CONTEXT_LINES: usize = 2;

pub fn text(status: &SettingsStatus) -> String {
    let mut out = if !status.settings.is_empty() {
        let row = |(name, value): (&String, &ShownValue)| [name.clone(), ShownValue::describe(Some(value))];
        output::table(["SETTING", "VALUE"], status.settings.iter().map(row))
    } else if status.undecided.is_empty() {
        "all settings have their defaults\n".to_owned()
    } else {
        "all settings in which the servers agree have their defaults\n".to_owned()
    };
    if !status.undecided.is_empty() {
        let mut rows = Vec::new();
        for (name, by_server) in &status.undecided {
            for (server, value) in by_server {
                rows.push([name.clone(), server.clone(), ShownValue::describe(value.as_ref())]);
            }
        }
        out += &format!("\n{}", output::table(["UNDECIDED", "SERVER", "VALUE"], rows));
        out +=
            "ERROR: each server enforces its own value. To decide, run:  minik8s settings adopt SERVER [SETTING...]\n";
    }
    let pending = String::from_iter(status.changes.iter().filter_map(pending));
    if !pending.is_empty() {
        out += &format!("\n{pending}");
    }
    let notes = String::from_iter(status.servers.iter().flat_map(|server| notes(server, status.version)));
    if !notes.is_empty() {
        out += &format!("\n{notes}");
    }
    out
}

/// Describes a change that has not ended.
fn pending(change: &Change) -> Option<String> {
    let progress = match change.phase {
        Phase::Trying => format!("{} tries it", change.server),
        Phase::RollingOut => "the servers take it in turn".to_owned(),
        Phase::Applied | Phase::TakenBack => return None,
    };
    let differences = Vec::from_iter(change.differences.iter().map(ToString::to_string));
    Some(output::line(&format!("a change is under way ({progress}): {}", differences.join(", "))))
}

fn notes(server: &ServerSettings, version: u64) -> Vec<String> {
    let mut notes = server.problems.clone();
    match server.version {
        None => notes.push("has not reported its settings".to_owned()),
        Some(own) if own < version => notes.push(format!("has version {own} of the settings, not {version}")),
        Some(_) => {}
    }
    if !server.overridden.is_empty() {
        notes.push(format!("the cluster's settings replace these of its own: {}", server.overridden.join(", ")));
    }
    notes.iter().map(|note| output::line(&format!("{}: {note}", server.name))).collect()
}

/// Formats a file that `settings apply` accepts, and with which it changes nothing.
pub fn yaml(status: &SettingsStatus) -> String {
    let mut out = format!("# For `minik8s settings apply`. Replace {KEEP} with a path or a value to change it.\n");
    for (name, value) in &status.settings {
        let value = match value {
            ShownValue::Texts(texts) if texts.len() == 1 => scalar(&texts[0]),
            ShownValue::Texts(texts) => format!("[{}]", Vec::from_iter(texts.iter().map(|it| scalar(it))).join(", ")),
            ShownValue::File { .. } | ShownValue::Credential => KEEP.to_owned(),
        };
        out += &format!("{}: {value}\n", escape(name));
    }
    for name in status.undecided.keys() {
        out += &format!("# {}: the servers differ\n", escape(name));
    }
    out
}

fn scalar(text: &str) -> String {
    if matches!(text, "true" | "false") { text.to_owned() } else { Value::from(text).to_string() }
}

pub fn file_diff(old: &str, new: &str) -> String {
    let diff = TextDiff::from_lines(old, new).unified_diff().context_radius(CONTEXT_LINES).to_string();
    diff.lines().map(|line| output::line(&format!("    {line}"))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_a_change_until_it_has_ended() {
        for (phase, is_shown) in [("Trying", true), ("RollingOut", true), ("Applied", false), ("TakenBack", false)] {
            let differences = json!([{"name": "snapshot-keep", "to": {"texts": ["9"]}}]);
            let change = json!({"id": 1, "time": "", "server": "a", "differences": differences, "phase": phase});
            let shown = text(&serde_json::from_value(json!({"changes": [change]})).unwrap());
            assert_eq!(shown.contains("snapshot-keep: (default) -> 9"), is_shown, "{shown}");
        }
    }
}
