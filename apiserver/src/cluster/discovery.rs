//! How other machines find this server on its LAN after its address has changed.
//!
//! Invariant: a copy of a server has another ID than its original, so nothing that looks for the one finds the other.

use std::{net::IpAddr, os::unix::ffi::OsStrExt, path::Path, sync::Arc, time::Duration};

use sha2::{Digest, Sha256};
use store::MemberInfo;
use utils::{
    host_address::{self, LanAddress},
    lan_discovery::{self, DiscoveryId},
};

use crate::{
    app::App,
    cluster::ClusterState,
    config::Config,
    pki::{self, Pki},
    util::clock::LogThrottle,
};

/// Sending fails while the link is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(3600);

pub struct Discovery {
    /// A server that listens only on loopback looks for its peers only there.
    pub is_loopback: bool,
    /// `None` if this server neither answers nor sends queries.
    lan: Option<Lan>,
}

struct Lan {
    address: LanAddress,
    machine: u64,
}

impl Discovery {
    pub fn new(config: &Config, advertised: IpAddr, pki: &Pki) -> Discovery {
        let is_loopback = config.bind.ip().is_loopback();
        // A port that changes at each start cannot be queried.
        if is_loopback || config.is_development || config.bind.port() == 0 {
            return Discovery { is_loopback, lan: None };
        }
        let first_ca = pki.state.authorities.as_ref().map_or(&pki.ca_pem, |authorities| &authorities.first);
        let ca_hash = pki::fingerprint(first_ca).unwrap_or_default();
        let data_dir = config.data_dir.canonicalize().unwrap_or_else(|_| config.data_dir.clone());
        let address = host_address::lan_addresses().into_iter().find(|address| address.ip == advertised);
        let lan = address.map(|address| Lan { machine: machine(&ca_hash, address.mac, &data_dir), address });
        Discovery { is_loopback, lan }
    }
}

impl ClusterState {
    /// `None` if other machines cannot find this server on its LAN.
    pub fn discovery_id(&self) -> Option<DiscoveryId> {
        self.discovery.lan.as_ref().map(|lan| local_id(self, lan))
    }
}

/// Returns the ID that a member has announced, unless it has been removed.
pub fn id_of(member: &MemberInfo) -> Option<DiscoveryId> {
    member.discovery_id.as_deref().filter(|_| !member.removed).and_then(DiscoveryId::parse)
}

/// Answers the queries for this server until shutdown.
pub async fn respond(app: Arc<App>) {
    let cluster = &app.cluster;
    let Some(lan) = &cluster.discovery.lan else { return };
    let port = cluster.network.advertised.port;
    let mut log_throttle = LogThrottle::default();
    loop {
        let Err(error) = lan_discovery::respond(&lan.address, port, || local_id(cluster, lan)).await;
        if log_throttle.is_due(LOG_INTERVAL) {
            tracing::warn!(
                %error,
                "failed to answer queries on UDP port {port} of {}; retrying. Until that works, machines that have \
                 lost this server's address need --join",
                lan.address.interface
            );
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn local_id(cluster: &ClusterState, lan: &Lan) -> DiscoveryId {
    let state = cluster.store.raw().snapshot();
    DiscoveryId {
        // What was restored as a separate copy is never a member's machine, wherever it runs.
        machine: lan.machine ^ state.copy_since().unwrap_or(0),
        generation: state.generation(),
        port: cluster.network.advertised.port,
    }
}

/// A new DHCP lease changes none of these, and a clone cannot share a LAN with its original under one MAC address.
fn machine(ca_hash: &str, mac: [u8; 6], data_dir: &Path) -> u64 {
    let digest = Sha256::digest([ca_hash.as_bytes(), mac.as_slice(), data_dir.as_os_str().as_bytes()].concat());
    digest.iter().take(8).fold(0, |hash: u64, byte| hash << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_cluster_clone_and_copied_directory_are_other_machines() {
        let dir = Path::new("/var/lib/minik8s");
        let original = machine("ab", [2; 6], dir);
        for other in [machine("cd", [2; 6], dir), machine("ab", [4; 6], dir), machine("ab", [2; 6], Path::new("/a"))] {
            assert_ne!(other, original);
        }
    }
}
