//! Decides what other machines reach of root's cluster, whose first node is in the machine's network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result};
use dev_cluster::ports::Ports;
use netdata::{Cidr, Dual, dev::bridge::NodeBridge};
use shared::local_only::LocalOnly;

use crate::cli::flags::Dev;

/// Returns the API server's port if it is for this machine alone. The server then listens at all addresses, where pods
/// and further nodes reach it, behind the cluster's firewall. `file_address` is from a file of kind or k3d.
pub fn local_api_port(flags: &mut Dev, file_address: Option<IpAddr>) -> Option<u16> {
    let is_default = file_address.is_none() && flags.defaulted_flags.iter().any(|id| id == "bind");
    let is_localhost = flags.bind.ip() == Ipv4Addr::LOCALHOST || flags.bind.ip() == Ipv6Addr::LOCALHOST;
    let port = Some(flags.bind.port()).filter(|port| *port != 0 && (is_default || is_localhost))?;
    flags.bind.set_ip(Ipv4Addr::UNSPECIFIED.into());
    Some(port)
}

pub fn local_only(flags: &Dev, node: &node::Config, bridge: Option<&NodeBridge>, ports: &Ports) -> Result<LocalOnly> {
    let pods: Dual<Cidr> = flags.networks.cluster_cidr.parse().ok().context("--cluster-cidr is invalid")?;
    let nodes = bridge.into_iter().flat_map(|bridge| bridge.subnets.iter());
    Ok(LocalOnly {
        clients: pods.iter().chain(nodes).chain(node.network.routed_clients.iter().copied()).collect(),
        opened: ports.opened.clone(),
        has_node_bridge: bridge.is_some(),
    })
}
