//! The parts of the status that age: backups, snapshots and certificates. Times are Unix seconds.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::backup_status::{LAST_BACKUP, NAMESPACE};
use crate::meta::time;

/// Two clocks may differ by this much before one counts as wrong.
const MAX_CLOCK_SKEW_SECONDS: i64 = 300;

/// Whether a past event was dated by a wrong clock, or `now` is wrong. Its age is then unknown.
pub fn is_in_future(time: i64, now: i64) -> bool {
    time.saturating_sub(now) > MAX_CLOCK_SKEW_SECONDS
}

/// The complete backup that finished last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LastBackup {
    /// When it began. 0 in the ConfigMap once no recorded backup is left.
    pub time: i64,
    /// Empty, like `repository`, if only the schedule's status records the backup.
    pub id: String,
    pub repository: String,
    /// Set if the repository is on the file system of a server's store or a node's volumes, such as `node a`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_file_system_as: Option<String>,
    /// When the last complete backup on another file system began, or 0. `None` in the record of a backup that did
    /// not compare file systems, and saved only the volumes of the local provisioner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected_until: Option<i64>,
    /// The repository of that backup, if `same_file_system_as` is set. Only the ConfigMap has it.
    #[serde(skip)]
    pub protected_in: Option<String>,
}

impl LastBackup {
    pub fn from_config_map(object: &Value) -> Option<LastBackup> {
        let text = |key: &str| object["data"][key].as_str().map(str::to_owned);
        Some(LastBackup {
            time: time::parse(&text("time")?)?,
            id: text("id")?,
            repository: text("repository")?,
            same_file_system_as: text("sameFileSystemAs"),
            protected_until: text("protectedUntil").map(|text| time::parse(&text).unwrap_or(0)),
            protected_in: text("protectedIn"),
        })
    }

    pub fn to_config_map(&self) -> Value {
        let mut data = json!({"time": time::rfc3339(self.time), "id": self.id, "repository": self.repository});
        if let Some(owner) = &self.same_file_system_as {
            data["sameFileSystemAs"] = owner.as_str().into();
        }
        if let Some(until) = self.protected_until {
            data["protectedUntil"] = if until == 0 { "never".into() } else { time::rfc3339(until).into() };
        }
        if let Some(repository) = &self.protected_in {
            data["protectedIn"] = repository.as_str().into();
        }
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"namespace": NAMESPACE, "name": LAST_BACKUP},
            "data": data,
        })
    }
}

/// A schedule of backups or snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScheduleStatus {
    /// 0 if the schedule is disabled.
    pub interval_seconds: i64,
    pub last_success: Option<i64>,
    /// Failed, interrupted or incomplete runs since then. Absent for a server's local snapshots if there are none.
    pub failures: Option<i64>,
    /// Also true if `last_success` is in the future.
    pub overdue: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateExpiry {
    pub role: CertificateRole,
    /// The server, the node, or the Secret as `NAMESPACE/NAME`. Empty for the cluster CA.
    pub name: String,
    /// Unknown for nodes.
    pub not_before: Option<i64>,
    pub not_after: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateRole {
    Ca,
    Serving,
    /// A server's client certificate for kubelets and its peers.
    ServerClient,
    Admin,
    /// For clients of a server's etcd API.
    EtcdClient,
    DatastoreCa,
    DatastoreClient,
    Node,
    Acme,
    /// A role of a later release.
    #[serde(other)]
    Other,
}

impl CertificateRole {
    /// The name in JSON and in metrics.
    pub fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }
}
