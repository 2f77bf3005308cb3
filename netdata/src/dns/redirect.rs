//! Redirects port 53 of the cluster DNS address to the port that the server listens on. Pure.
//!
//! A TCP listener on port 53 would conflict with a name server of the host that binds `0.0.0.0:53`, as dnsmasq does,
//! and whichever started second would fail.
//!
//! The chains are in the Service table, so that whatever replaces that table replaces them too.

use std::net::{IpAddr, SocketAddr};

use api::net::ip_family::Family;

use super::{LISTEN_PORT, PORT};
use crate::{
    nft::{
        batch::{Table, keyword},
        frontend::Protocol,
    },
    proxy::ruleset::EndpointsByFrontend,
};

/// How queries reach the listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedirectMode {
    /// Stateless NAT between the filter chains and the socket. Conntrack, host firewalls and the policies of CNI
    /// plugins see only port 53.
    Stateless,
    /// DNAT, which precedes the filter chains, so that they see [`LISTEN_PORT`]. For user namespaces, in which newer
    /// kernels reject rules that set header fields.
    Dnat,
}

/// Just before `dstnat`, so that a container that publishes port 53 on all addresses does not get the queries.
const DNAT_PRIORITY: i32 = -110;

/// After all standard priorities of the input hook, of which the last is 300.
const QUERY_PRIORITY: i32 = 1000;

/// Before `raw` (-300) and conntrack (-200).
const RESPONSE_PRIORITY: i32 = -350;

/// Returns the commands that add the redirection to the table of this name, replacing an existing one. They leave
/// its other contents alone.
pub fn rules(table_name: &str, cluster_dns: IpAddr, mode: RedirectMode) -> String {
    let table = Table { family: Family::of(cluster_dns), name: table_name };
    let ip = keyword(table.family);
    let (to_dns, from_dns) = (format!("{ip} daddr {cluster_dns}"), format!("{ip} saddr {cluster_dns}"));
    let target = dnat_target(cluster_dns, mode);
    let dnat = [format!("{to_dns} meta l4proto {{ tcp, udp }} th dport {PORT} dnat to {target}")];
    let (mut queries, mut responses) = (Vec::new(), Vec::new());
    if mode == RedirectMode::Stateless {
        // Zero means that the datagram has no checksum, but setting the port would adjust it.
        queries
            .push(format!("{to_dns} udp dport {PORT} udp checksum 0 udp dport set {LISTEN_PORT} udp checksum set 0"));
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            queries.push(format!("{to_dns} {protocol} dport {PORT} {protocol} dport set {LISTEN_PORT}"));
            responses.push(format!("{from_dns} {protocol} sport {LISTEN_PORT} {protocol} sport set {PORT}"));
        }
    }
    let chain = |name: &str, hook: &str, priority: i32, rules: &[String]| {
        let rules: String = rules.iter().map(|rule| format!("add rule {table} {name} {rule}\n")).collect();
        format!(
            "add chain {table} {name} {{ type {hook} priority {priority}; policy accept; }}
flush chain {table} {name}
{rules}"
        )
    };
    [
        format!("add table {table}\n"),
        chain("dns-prerouting", "nat hook prerouting", DNAT_PRIORITY, &dnat),
        chain("dns-output", "nat hook output", DNAT_PRIORITY, &dnat),
        chain("dns-queries", "filter hook input", QUERY_PRIORITY, &queries),
        chain("dns-responses", "filter hook output", RESPONSE_PRIORITY, &responses),
    ]
    .concat()
}

/// Returns the only valid endpoint of cluster DNS, for the deletion of stale conntrack entries. A client that sent a
/// query before the rules of this mode existed, and keeps its socket, has an entry that bypasses them.
pub fn flows(cluster_dns: IpAddr, mode: RedirectMode) -> EndpointsByFrontend {
    let (address, target) = (SocketAddr::new(cluster_dns, PORT), dnat_target(cluster_dns, mode));
    let protocols: &[Protocol] = match mode {
        // A TCP flow counts as stale if conntrack does not translate it, which would be all of them.
        RedirectMode::Stateless => &[Protocol::Udp],
        RedirectMode::Dnat => &[Protocol::Udp, Protocol::Tcp],
    };
    protocols.iter().map(|protocol| ((*protocol, address), [target].into())).collect()
}

/// Returns where a packet to `to` arrives.
pub fn destination(cluster_dns: IpAddr, to: SocketAddr) -> SocketAddr {
    if to == SocketAddr::new(cluster_dns, PORT) { SocketAddr::new(cluster_dns, LISTEN_PORT) } else { to }
}

fn dnat_target(cluster_dns: IpAddr, mode: RedirectMode) -> SocketAddr {
    match mode {
        // Changes nothing, but keeps later NAT chains from translating the query.
        RedirectMode::Stateless => SocketAddr::new(cluster_dns, PORT),
        RedirectMode::Dnat => SocketAddr::new(cluster_dns, LISTEN_PORT),
    }
}
