//! The settings that a cluster keeps in its store: `docs/design/settings.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Values by the long name of their flag.
pub type Values = BTreeMap<String, Value>;

/// The value of one setting. It may hold credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Value {
    /// The flag's arguments: `true` or `false` for a switch, and a key of `files` for a file.
    pub texts: Vec<String>,
    /// The content of the file that the flag names, and of those which that file names, in base64. The keys are plain
    /// file names that do not depend on the machine, and the files refer to each other by them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
}

/// What an administrator sees of the settings. It holds no credential and no file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SettingsStatus {
    /// Counts the changes. 0 until the servers' settings have been adopted.
    pub version: u64,
    /// The settings that have a value, and are not undecided.
    pub settings: BTreeMap<String, ShownValue>,
    /// For each setting in which the servers differ, each server's value. `None` is the default.
    pub undecided: BTreeMap<String, BTreeMap<String, Option<ShownValue>>>,
    /// One for each member, also if it has not reported.
    pub servers: Vec<ServerSettings>,
    /// The last changes, oldest first.
    pub changes: Vec<Change>,
    /// Whether servers may be restarting in turn, also to return from a change that is taken back.
    pub rolling_out: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ShownValue {
    Texts(Vec<String>),
    /// A file without credentials. `digest` is short, and only tells values apart.
    File {
        digest: String,
    },
    Credential,
}

impl ShownValue {
    /// Describes a value in a few words. `None` is the default.
    pub fn describe(value: Option<&ShownValue>) -> String {
        match value {
            None => "(default)".to_owned(),
            Some(ShownValue::Texts(texts)) if texts.iter().all(String::is_empty) => "(empty)".to_owned(),
            Some(ShownValue::Texts(texts)) => texts.join(","),
            Some(ShownValue::File { digest }) => format!("(file {digest})"),
            Some(ShownValue::Credential) => "(credential)".to_owned(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServerSettings {
    pub name: String,
    /// The version that it runs with. `None` if it has never reported.
    pub version: Option<u64>,
    /// The settings for which its flags or config files have a value that is not used, because the cluster's differs.
    pub overridden: Vec<String>,
    /// What keeps it from using a setting, such as a passphrase that it cannot open.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// Increases with each change, also with one that is taken back.
    pub id: u64,
    /// RFC 3339.
    pub time: String,
    /// `None` for a change of a server's flags or config files.
    pub user: Option<String>,
    /// The server that tried it first.
    pub server: String,
    pub differences: Vec<Difference>,
    pub phase: Phase,
    /// Why it was taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Change {
    pub fn unix_time(&self) -> i64 {
        crate::meta::time::parse(&self.time).unwrap_or(0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Only the first server has it.
    Trying,
    /// It is in the record, and the other servers take their turns.
    RollingOut,
    Applied,
    TakenBack,
}

/// `None` is the default. For an undecided setting, `from` is the value of the server that responds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Difference {
    pub name: String,
    pub from: Option<ShownValue>,
    pub to: Option<ShownValue>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [from, to] = [self.from.as_ref(), self.to.as_ref()].map(ShownValue::describe);
        write!(f, "{}: {from} -> {to}", self.name)
    }
}

/// Changes the settings that it names, and keeps the others.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeRequest {
    /// `None` returns a setting to its default.
    pub settings: BTreeMap<String, Option<Value>>,
    /// For undecided settings: the name of the server whose value the cluster takes.
    pub from_servers: BTreeMap<String, String>,
    /// Only validates and compares.
    pub dry_run: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeResponse {
    /// Empty if the cluster has these settings already.
    pub differences: Vec<Difference>,
    pub needs_restart: bool,
    /// The ID of the [`Change`] to follow in [`SettingsStatus::changes`]. `None` if nothing is changed.
    pub change: Option<u64>,
}
