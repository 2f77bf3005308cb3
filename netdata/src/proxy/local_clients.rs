//! Keeps other machines from the Services and host ports of root's development cluster. Pure.
//!
//! Their packets are not translated, so they reach whatever the machine itself has at that port. No list of ports has
//! to follow the Services, and no port of another program is touched.

use api::net::ip_family::{Family, HasIpFamily};
use shared::local_only::{LocalOnly, OpenedPort};

use crate::{
    names::{BRIDGE_PREFIX, DEV_LINK_PREFIX},
    nft::{
        batch::{KNOWN_CLIENTS_SET, LISTENED_PORTS_SET, keyword},
        frontend::FrontendKind,
        text::lookup,
    },
    proxy::base_chains::{BaseChains, WSL_LOOPBACK},
};

pub(super) const CHAIN: &str = "local-clients";

/// Returns rules that give `verdict` to what arrives from this machine, or from the pods and nodes of its clusters.
pub(crate) fn interface_rules(verdict: &str) -> String {
    let names = ["lo".to_owned(), WSL_LOOPBACK.to_owned(), format!("{BRIDGE_PREFIX}*"), format!("{DEV_LINK_PREFIX}*")];
    names.map(|name| format!("    iifname \"{name}\" {verdict}\n")).concat()
}

/// Declares the chain that `prerouting` runs in place of `services`.
pub(super) fn declare(base: &BaseChains, policy: &LocalOnly) -> String {
    let family = base.cluster_cidr.family();
    let ip = keyword(family);
    let mut rules = interface_rules("goto services");
    for range in [&base.cluster_cidr].into_iter().chain(&base.routed_clients) {
        rules += &format!("    {ip} saddr {range} goto services\n");
    }
    rules += &format!("    {ip} saddr @{KNOWN_CLIENTS_SET} goto services\n");
    for port in policy.opened.iter().filter(|port| port.address.ip().family() == family) {
        let opened = destination(*port);
        rules += &format!("    {opened} jump services\n");
        // Load balancers and the ingress are then only at the bridge's address. The relay at localhost leads there.
        if policy.has_node_bridge && family == Family::V4 {
            rules += &format!("    {opened} dnat to 127.0.0.1\n");
        }
        rules += &format!("    {opened} return\n");
    }
    let port = lookup(family, FrontendKind::NodePort);
    format!("  chain {CHAIN} {{\n{rules}    fib daddr type local {port} @{LISTENED_PORTS_SET} drop\n  }}\n")
}

fn destination(OpenedPort { address, is_udp }: OpenedPort) -> String {
    let ip = address.ip();
    let at = match ip.is_unspecified() {
        true => "fib daddr type local".to_owned(),
        false => format!("{} daddr {ip}", keyword(ip.family())),
    };
    format!("{at} {} dport {}", if is_udp { "udp" } else { "tcp" }, address.port())
}
