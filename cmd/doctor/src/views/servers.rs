//! The state of the servers, which is not in any API object.

use serde::Deserialize;

use crate::graph::Id;

#[derive(Default)]
pub struct Servers {
    /// The server that was queried.
    pub url: String,
    /// Why it did not respond.
    pub connection_error: Option<String>,
    pub is_leaderless: bool,
    /// Empty if the user may not read it.
    pub status: ServerStatus,
    /// When its scheduled snapshots were written, in Unix seconds, oldest first.
    pub snapshot_times: Vec<i64>,
    /// The certificates of the connection, as PEM or DER, by role: `cluster CA`, `client` or `serving`.
    pub certificates: Vec<(&'static str, Vec<u8>)>,
}

impl Servers {
    pub(crate) fn id(&self) -> Id<'_> {
        Id::server(self.url.trim_start_matches("https://"))
    }
}

/// The response of `/minik8s/v1/status`, by the keys that every release sends.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServerStatus {
    pub members: Vec<Member>,
    pub bytes: u64,
    pub quota_bytes: u64,
    pub disk_full: bool,
    /// Set if the cluster is in an external etcd.
    pub datastore: Option<serde::de::IgnoredAny>,
    pub alarms: Vec<String>,
    #[serde(rename = "standingStill")]
    pub stalled: Vec<Stalled>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Member {
    pub id: String,
    pub name: Option<String>,
    pub url: Option<String>,
    pub voter: bool,
    #[serde(rename = "heard")]
    pub reachable: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Stalled {
    #[serde(rename = "part")]
    pub component: String,
    pub seconds: i64,
}
