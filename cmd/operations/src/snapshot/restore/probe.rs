//! Finds the running servers of a cluster, for a machine whose own server is stopped or lost.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use admin_client::{AdminClient, KubeContext};
use api::cluster_api::{ClusterStatus, paths};
use futures_util::future::join_all;
use reqwest::Method;
use store::MemberInfo;
use tokio::{
    net::TcpListener,
    time::{Instant, sleep, timeout},
};
use utils::{
    host_address,
    lan_discovery::{self, DiscoveryId},
};

use super::keys::CA;

/// The server is most likely down.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Several election timeouts: the server that was just stopped may have been the leader.
const ELECTION_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Servers dial a missing peer ten times a second.
const LISTEN_TIME: Duration = Duration::from_secs(1);
/// Agents connect too, and each caller costs a few sockets.
const MAX_CALLERS: usize = 200;
/// Each costs a socket per port, and a node may hold hundreds of load balancer addresses.
const MAX_OWN_IPS: usize = 64;

pub struct RunningServer {
    pub url: String,
    pub has_leader: bool,
}

/// Has several clients, because any credential may be lost, expired, or of a CA that was rotated since.
pub struct Probe {
    clients: Vec<AdminClient>,
}

impl Probe {
    /// Accepts only servers that the data directory trusts.
    pub fn new(data_dir: &Path) -> Probe {
        let admin = AdminClient::of_server(data_dir).ok();
        let mut probe = Probe { clients: Vec::from_iter(admin) };
        if let Ok(ca_pem) = fs::read(data_dir.join(CA)) {
            probe.add(KubeContext { ca_pem: Some(ca_pem), ..KubeContext::default() });
        }
        probe
    }

    /// Also acts as an administrator of the snapshot's cluster.
    pub fn with_snapshot(mut self, snapshot: &apiserver::SnapshotKeys) -> Probe {
        let ca_pem = snapshot.file(CA).map(<[u8]>::to_vec);
        self.add(KubeContext { ca_pem, identity_pem: snapshot.admin_identity_pem(), ..KubeContext::default() });
        self
    }

    /// Also accepts a server that cannot be verified, as under a wrong clock. It is sent no credentials.
    pub fn with_unverified(mut self) -> Probe {
        self.add(KubeContext { skips_tls_verify: true, ..KubeContext::default() });
        self
    }

    /// Returns a server that has a leader, or else any that responds.
    pub async fn find(&self, urls: &BTreeSet<String>) -> Option<RunningServer> {
        let deadline = Instant::now() + ELECTION_WAIT;
        loop {
            let is_last = Instant::now() >= deadline;
            let checks = urls.iter().flat_map(|url| self.clients.iter().map(move |client| check(client, url)));
            let server = join_all(checks).await.into_iter().flatten().max_by_key(|server| server.has_leader)?;
            if server.has_leader || is_last {
                return Some(server);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns `None` if the server accepts none of the credentials.
    pub async fn status(&self, url: &str) -> Option<ClusterStatus> {
        for client in &self.clients {
            let client = client.with_server(url);
            let request = client.request_json(Method::GET, paths::STATUS, "list the servers");
            if let Ok(Ok(status)) = timeout(REQUEST_TIMEOUT, request).await {
                return Some(status);
            }
        }
        None
    }

    fn add(&mut self, context: KubeContext) {
        self.clients.extend(AdminClient::new(context).ok());
    }
}

/// Returns the stored URLs of the members, and those at which they answer on the LAN if they have moved.
pub async fn member_urls(members: &[MemberInfo]) -> BTreeSet<String> {
    let ids = Vec::from_iter(members.iter().filter_map(|member| DiscoveryId::parse(member.discovery_id.as_deref()?)));
    let mut urls = BTreeSet::from_iter(lan_discovery::locate(&ids).await);
    urls.extend(members.iter().flat_map(|member| member.peer_urls.clone()));
    urls
}

/// Listens at the members' URLs that are on this machine, and at their ports on `own_ips`. Returns the likely URLs of
/// those who connect. This finds the servers that joined or moved after a snapshot, when no store is left to list them.
pub async fn callers(member_urls: &BTreeSet<String>, own_ips: &[IpAddr]) -> BTreeSet<String> {
    let mut addresses = BTreeSet::new();
    for member in member_urls.iter().filter_map(|url| address(url)) {
        addresses.insert(member);
        addresses.extend(own_ips.iter().map(|ip| SocketAddr::new(*ip, member.port())));
    }
    join_all(addresses.into_iter().map(callers_at)).await.into_iter().flatten().collect()
}

/// Returns the addresses that a member on this machine may have moved to: those on LANs, then those of tunnels too.
pub fn own_ips() -> Vec<IpAddr> {
    let mut ips = host_address::candidates();
    for entry in nix::ifaddrs::getifaddrs().into_iter().flatten() {
        let ip = entry.address.and_then(host_address::ip_of).filter(|ip| !ip.is_loopback() && !ips.contains(ip));
        ips.extend(ip);
    }
    ips.truncate(MAX_OWN_IPS);
    ips
}

async fn callers_at(address: SocketAddr) -> BTreeSet<String> {
    let mut urls = BTreeSet::new();
    let Ok(listener) = TcpListener::bind(address).await else { return urls };
    let accept = async {
        while urls.len() < MAX_CALLERS
            && let Ok((_, caller)) = listener.accept().await
        {
            urls.insert(format!("https://{}", SocketAddr::new(caller.ip(), address.port())));
        }
    };
    let _ = timeout(LISTEN_TIME, accept).await;
    urls
}

/// Whether this machine has the IP address of a member's URL.
pub fn is_local(url: &str) -> bool {
    address(url).is_some_and(|address| std::net::UdpSocket::bind((address.ip(), 0)).is_ok())
}

fn address(url: &str) -> Option<SocketAddr> {
    url.strip_prefix("https://")?.parse().ok()
}

/// Reads the verbose `/readyz`, since `/readyz/etcd` is closed to anonymous clients.
async fn check(client: &AdminClient, url: &str) -> Option<RunningServer> {
    let request = client.with_server(url).request(Method::GET, "/readyz?verbose").timeout(REQUEST_TIMEOUT);
    let checks = request.send().await.ok()?.text().await.ok()?;
    let has_leader = checks.contains("[+]etcd ");
    (has_leader || checks.contains("[-]etcd ")).then(|| RunningServer { url: url.to_owned(), has_leader })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn finds_a_server_that_dials_this_machine_at_a_new_address() {
        let new_address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap().local_addr().unwrap();
        let stored = BTreeSet::from([format!("https://192.0.2.1:{}", new_address.port())]);
        let own_ips = [new_address.ip()];
        // The listener is bound at the first poll, which comes first.
        let (found, dialed) = tokio::join!(callers(&stored, &own_ips), TcpStream::connect(new_address));
        dialed.unwrap();
        assert_eq!(found, BTreeSet::from([format!("https://{new_address}")]));
    }
}
