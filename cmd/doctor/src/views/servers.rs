//! The state of the servers, which is not in any API object.

use api::cluster_api::{ClusterStatus, cluster_settings::SettingsStatus};

use crate::{LocalMachine, graph::Id};

#[derive(Default)]
pub struct Servers {
    /// The server that was queried.
    pub url: String,
    /// Why it did not respond.
    pub connection_error: Option<String>,
    pub is_leaderless: bool,
    /// Empty if the user may not read it.
    pub status: ClusterStatus,
    /// Empty if the user may not read it, or the cluster keeps no settings.
    pub settings: SettingsStatus,
    /// The certificates of the connection, as PEM or DER, by role: `cluster CA`, `client` or `serving`.
    pub certificates: Vec<(&'static str, Vec<u8>)>,
    pub local: LocalMachine,
}

impl Servers {
    pub(crate) fn id(&self) -> Id<'_> {
        Id::server(self.url.trim_start_matches("https://"))
    }
}
