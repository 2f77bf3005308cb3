//! Removes a node's kernel objects. Each function continues after failures and returns the first.

use std::net::IpAddr;

use api::net::ip_family::Family;

use crate::{
    error::Result,
    names::Names,
    nft::{self, netlink::AddressFamily},
    podnet::{
        links::Links,
        policy_rules,
        route_sync::{self, FamilyNetwork},
        tc, wireguard,
    },
    proxy::host_firewall,
};

/// Removes the objects that have the node's ID in their name.
pub async fn remove_named_objects(links: &Links, names: &Names, families: impl Iterator<Item = Family>) -> Result<()> {
    let families: Vec<Family> = families.collect();
    let mut results = vec![host_firewall::remove_rules(names).await];
    for &family in &families {
        results.push(nft::delete_table(AddressFamily::Ip(family), &names.table).await);
        results.push(nft::delete_table(AddressFamily::Ip(family), &names.policy_table()).await);
    }
    results.push(remove_bridge(links, names).await);
    results.push(remove_wireguard(links, names, families.into_iter()).await);
    results.into_iter().collect()
}

/// Removes the bridge, its rules, pod links and tunnels. The bridge goes last, since its absence marks completion.
pub async fn remove_bridge(links: &Links, names: &Names) -> Result<()> {
    let Names { table, bridge, .. } = names;
    // The table does not exist on kernels without bridge rules.
    let _ = nft::delete_table(AddressFamily::Bridge, table).await;
    let mut results = vec![remove_tunnels(links, names).await];
    results.push(links.delete_ports_of(bridge).await);
    results.push(tc::remove(links, names).await);
    results.push(links.delete(bridge).await);
    results.into_iter().collect()
}

/// Removes the VXLAN devices.
pub async fn remove_tunnels(links: &Links, names: &Names) -> Result<()> {
    links.delete(&names.vxlan).await.and(links.delete(&names.vxlan6).await)
}

/// Removes the WireGuard interface, routes and rules.
pub async fn remove_wireguard(links: &Links, names: &Names, families: impl Iterator<Item = Family>) -> Result<()> {
    let mut results = vec![links.delete(&names.wireguard).await];
    for family in families {
        results.push(nft::delete_table(AddressFamily::Ip(family), &names.wireguard_table()).await);
        results.push(policy_rules::remove_for_mark(links, family, wireguard::rules::mark(names)).await);
    }
    results.into_iter().collect()
}

/// Removes the cluster's routes and the cluster DNS address from the host. They carry no node ID, so call this only if
/// no other node on this machine has taken over these CIDRs.
pub async fn remove_routes_and_dns_address(
    links: &Links,
    networks: &[FamilyNetwork],
    cluster_dns: IpAddr,
) -> Result<()> {
    let mut results = vec![links.remove_host_address(cluster_dns).await];
    for network in networks {
        results.push(route_sync::remove_all_routes(links, network).await);
    }
    results.into_iter().collect()
}
