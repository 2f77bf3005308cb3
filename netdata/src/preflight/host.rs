//! Reports other programs of the host that affect the pod network. Changes nothing.

use std::{collections::BTreeMap, net::IpAddr, thread};

use crate::{
    dns,
    host::listeners::listening_addresses,
    nft::frontend::Protocol,
    podnet::{links::Links, route_sync::VXLAN_PORT},
    proxy::host_firewall::survey::{self, BlocksBy, FilterChain},
};

/// A firewall that blocks packets by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFirewall {
    /// `firewalld`, `ufw`, `Docker`, or the name of a chain.
    pub name: String,
    /// What the administrator must allow. `None` if the node lets pod traffic through by itself.
    pub advice: Option<String>,
}

/// Lists the host's firewalls. Blocks while it reads their rules.
pub fn host_firewalls() -> Vec<HostFirewall> {
    summarize(&block_on(survey::filter_chains).unwrap_or_default())
}

/// Describes each port of the pod network that another program holds.
pub fn port_conflicts() -> Vec<String> {
    let mut conflicts = Vec::new();
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        let port = dns::LISTEN_PORT;
        if listening_addresses(None, protocol, port).unwrap_or_default().iter().any(IpAddr::is_unspecified) {
            conflicts.push(format!("another program listens on port {port}/{protocol}, which cluster DNS needs"));
        }
    }
    let is_taken = listening_addresses(None, Protocol::Udp, VXLAN_PORT).is_some_and(|ips| !ips.is_empty());
    // If the host has a VXLAN device, the listener is probably the kernel's own socket, which all VXLAN devices share.
    if is_taken && block_on(|| async { Links::open().ok()?.has_vxlan_device().await.ok() }).flatten() == Some(false) {
        conflicts.push(format!("another program listens on port {VXLAN_PORT}/udp, which VXLAN between nodes needs"));
    }
    conflicts
}

/// Whether the host has iptables chains of kube-proxy or of the CNI plugins. Blocks while it reads them.
pub fn has_kubernetes_chains() -> bool {
    block_on(survey::has_kubernetes_chains).unwrap_or_default()
}

/// Merges the chains of each firewall.
fn summarize(chains: &[FilterChain]) -> Vec<HostFirewall> {
    let mut firewalls: BTreeMap<&str, Option<String>> = BTreeMap::new();
    for chain in chains {
        let merged = firewalls.entry(chain.manager.unwrap_or(&chain.name)).or_default();
        *merged = merged.take().or_else(|| advice(chain));
    }
    firewalls.into_iter().map(|(name, advice)| HostFirewall { name: name.to_owned(), advice }).collect()
}

fn advice(chain: &FilterChain) -> Option<String> {
    let advice = match (chain.manager, chain.blocks_by) {
        (Some("firewalld"), _) => {
            "firewalld rejects pod traffic unless it trusts the pod CIDR: for the default, run `firewall-cmd \
             --permanent --zone=trusted --add-source=10.244.0.0/16 && firewall-cmd --reload`"
        }
        (_, BlocksBy::FinalRule) => {
            "the last rule of this firewall blocks everything: accept traffic from and to the pod CIDR before it"
        }
        (Some("ufw"), BlocksBy::Policy) => {
            "ufw must allow 6443/tcp on a server, even for its own pods, and 10250/tcp, 6443/udp and 8472/udp between \
             machines"
        }
        (_, BlocksBy::Policy) => return None,
    };
    Some(advice.to_owned())
}

/// Runs a future on its own thread, so that the caller may or may not be in a runtime.
fn block_on<T: Send, F: Future<Output = T>>(start: impl FnOnce() -> F + Send) -> Option<T> {
    let run = || Some(tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?.block_on(start()));
    thread::scope(|scope| thread::Builder::new().name("preflight".into()).spawn_scoped(scope, run).ok()?.join().ok()?)
}
