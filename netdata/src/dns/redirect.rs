//! Redirects port 53 of the cluster DNS address to the port that the server listens on. Pure.
//!
//! A socket on port 53 would conflict with a name server of the host that binds `0.0.0.0:53`, as dnsmasq does, and
//! whichever started second would fail.
//!
//! The chains are in the Service table, so that an earlier release, which listens on port 53, removes them when it
//! replaces that table.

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

/// Just before `dstnat`, so that a container that publishes port 53 on all addresses does not get the queries.
const PRIORITY: i32 = -110;

/// Returns the commands that add the redirection to the table of this name. They leave its other contents alone.
pub fn rules(table_name: &str, cluster_dns: IpAddr) -> String {
    let table = Table { family: Family::of(cluster_dns), name: table_name };
    let (ip, listener) = (keyword(table.family), SocketAddr::new(cluster_dns, LISTEN_PORT));
    let chain = |hook: &str| {
        format!(
            "add chain {table} dns-{hook} {{ type nat hook {hook} priority {PRIORITY}; policy accept; }}
flush chain {table} dns-{hook}
add rule {table} dns-{hook} {ip} daddr {cluster_dns} meta l4proto {{ tcp, udp }} th dport {PORT} dnat to {listener}
"
        )
    };
    format!("add table {table}\n{}{}", chain("prerouting"), chain("output"))
}

/// Returns the only valid endpoint of cluster DNS, its listener, for the deletion of stale conntrack entries. A client
/// that sent a query before the redirection existed, and keeps its socket, has an entry that bypasses it.
pub fn flows(cluster_dns: IpAddr) -> EndpointsByFrontend {
    let (address, listener) = (SocketAddr::new(cluster_dns, PORT), SocketAddr::new(cluster_dns, LISTEN_PORT));
    EndpointsByFrontend::from([Protocol::Udp, Protocol::Tcp].map(|protocol| ((protocol, address), [listener].into())))
}

/// Returns where a packet to `to` arrives.
pub fn destination(cluster_dns: IpAddr, to: SocketAddr) -> SocketAddr {
    if to == SocketAddr::new(cluster_dns, PORT) { SocketAddr::new(cluster_dns, LISTEN_PORT) } else { to }
}
