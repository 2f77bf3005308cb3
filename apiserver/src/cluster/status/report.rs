//! What each server reports about itself in the cluster status: its version, and the virtual IPs that it holds.
//!
//! Peers are asked on every request. A stored report would go stale when a server is rolled back to a release that does
//! not update it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::OnceLock,
    time::Duration,
};

use api::cluster_api::{ClusterStatus, Member, Vip, paths};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, Method};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use crate::{
    Server,
    cluster::{ClusterState, peers::is_from_peer, raft_transport::call_peer},
};

/// A peer that has just failed still counts as reachable, and delays the status by this much.
const PEER_TIMEOUT: Duration = Duration::from_millis(750);
/// The version of every release that does not report one.
const UNREPORTED_VERSION: &str = "0.1.0";

/// The fields of a [`Member`] that only that server knows.
#[derive(Clone, Default)]
pub struct Report {
    pub version: Option<String>,
    pub api_vips: Option<Vec<Vip>>,
}

/// What only the process around the API server knows.
#[derive(Default)]
pub struct LocalReport {
    version: OnceLock<&'static str>,
    vips: OnceLock<Vec<VipState>>,
    pub vips_registered: Notify,
}

/// An address of `--api-vip`.
pub struct VipState {
    pub ip: IpAddr,
    pub is_held: watch::Receiver<bool>,
}

impl Server {
    /// Sets the version for the cluster status. Only the first call has an effect.
    pub fn register_version(&self, version: &'static str) {
        let _ = self.app.cluster.report.version.set(version);
    }

    /// Sets the virtual IPs for the cluster status and join commands. Only the first call has an effect.
    pub fn register_vips(&self, vips: Vec<VipState>) {
        let _ = self.app.cluster.report.vips.set(vips);
        self.app.cluster.report.vips_registered.notify_one();
    }

    /// The URL for join commands.
    pub fn join_url(&self) -> String {
        self.app.cluster.join_url()
    }
}

impl ClusterState {
    /// The URL of the first virtual IP, or else of this server.
    pub fn join_url(&self) -> String {
        match self.report.vips().first() {
            Some(vip) => format!("https://{}", SocketAddr::new(vip.ip, self.network.advertised.port)),
            None => self.url(),
        }
    }
}

impl LocalReport {
    /// Returns the virtual IPs, separated by commas, or `None` until they are registered.
    pub fn vip_list(&self) -> Option<String> {
        Some(self.vips.get()?.iter().map(|vip| vip.ip.to_string()).collect::<Vec<_>>().join(","))
    }

    fn vips(&self) -> &[VipState] {
        self.vips.get().map(Vec::as_slice).unwrap_or_default()
    }

    fn current(&self) -> Report {
        let vips = self.vips().iter().map(|vip| Vip { ip: vip.ip, held: *vip.is_held.borrow() });
        Report { version: self.version.get().map(|version| (*version).to_owned()), api_vips: Some(vips.collect()) }
    }
}

/// Returns the reports of this server and of the `active` peers that respond, by member ID.
pub async fn collect(
    cluster: &ClusterState,
    headers: &HeaderMap,
    active: Option<&BTreeSet<String>>,
) -> BTreeMap<u64, Report> {
    let local_id = cluster.store.raw().status().member_id;
    // A request from a peer is not fanned out again.
    let active = active.filter(|_| !is_from_peer(headers));
    let mut requests = Vec::new();
    for (id, url) in cluster.peers.addresses(&cluster.store.raw().snapshot().members()) {
        if id != local_id && active.is_some_and(|active| active.contains(&format!("{id:016x}"))) {
            requests.push(ask(cluster, id, url));
        }
    }
    let responses = join_all(requests).await;
    responses.into_iter().flatten().chain([(local_id, cluster.report.current())]).collect()
}

async fn ask(cluster: &ClusterState, id: u64, url: String) -> Option<(u64, Report)> {
    let response = timeout(PEER_TIMEOUT, call_peer(cluster, &url, Method::GET, paths::STATUS, Bytes::new())).await;
    let status: ClusterStatus = serde_json::from_slice(&response.ok()?.ok()?).ok()?;
    let Member { mut version, api_vips, .. } = status.members.into_iter().find(|member| member.id == status.id)?;
    // A release that reports versions always lists its own virtual IPs, even before its version is registered.
    if version.is_none() && api_vips.is_none() {
        version = Some(UNREPORTED_VERSION.to_owned());
    }
    Some((id, Report { version, api_vips }))
}
