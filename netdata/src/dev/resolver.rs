//! Makes the host's loopback resolvers, such as systemd-resolved, answer at the same addresses in a node's network
//! namespace. The node's agent, cluster DNS and host network pods can then use the host's `resolv.conf` as it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use tokio::{task::JoinSet, time::sleep};

use super::{network::Network, relay::Relay};
use crate::{dns, nft::frontend::Protocol};

/// The files are polled, since network managers replace them and their symbolic links in many ways.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Relays to the loopback name servers that the `resolv.conf` files list. Runs until dropped.
pub async fn relay(node: Network, host: Network, files: Vec<PathBuf>) {
    let mut relays = BTreeMap::new();
    loop {
        let mut servers = name_servers(&files).await;
        servers.retain(|server| server.ip().is_loopback());
        relays.retain(|server, _| servers.contains(server));
        for server in servers {
            relays.entry(server).or_insert_with(|| start(&node, &host, server));
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn name_servers(files: &[PathBuf]) -> BTreeSet<SocketAddr> {
    let mut servers = BTreeSet::new();
    for file in files {
        servers.extend(parse(&tokio::fs::read_to_string(file).await.unwrap_or_default()));
    }
    servers
}

fn start(node: &Network, host: &Network, server: SocketAddr) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        match Relay::bind(node, protocol, server) {
            Ok(relay) => drop(tasks.spawn(relay.run(host.clone(), server))),
            Err(error) => tracing::warn!(%error, %server, %protocol, "a node cannot use the host's name server"),
        }
    }
    tasks
}

fn parse(resolv_conf: &str) -> Vec<SocketAddr> {
    let mut servers = dns::parse_resolv_conf(resolv_conf, Ipv4Addr::UNSPECIFIED.into());
    if servers.is_empty() {
        // The default of libc's resolver.
        servers.push((Ipv4Addr::LOCALHOST, dns::PORT).into());
    }
    servers
}
