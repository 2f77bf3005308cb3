//! Closes the API server, the kubelet and the VXLAN tunnels of root's cluster to other machines. Pods and nodes must
//! reach them, so they cannot listen on loopback alone. The rules have a table of their own, which exists before the
//! API server listens. WireGuard needs none, because it authenticates its peers.

use std::{convert::Infallible, net::IpAddr, time::Duration};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use shared::agent_ports::VXLAN_PORT;
use tokio::time::sleep;
use utils::with_causes;

use crate::{
    error::Result,
    host::monitor,
    names::{self, Names},
    nft::{self, batch::keyword, netlink::AddressFamily},
    podnet::links::mac_of,
    proxy::local_clients,
};

/// How soon the rules return if their deletion is not reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

pub struct Firewall {
    /// The cluster's ID.
    pub id: String,
    /// Closed at all addresses. `None` if the user has chosen where the API server listens.
    pub api_port: Option<u16>,
    pub kubelet_port: u16,
    /// `None` if the node detects its addresses.
    pub node_ips: Option<Dual<IpAddr>>,
    /// The sources that are admitted on every interface. They include the cluster CIDRs.
    pub clients: Vec<Cidr>,
    /// The cluster CIDRs, if there are further nodes. Only then can the node have a tunnel.
    pub tunneled_cidrs: Option<Dual<Cidr>>,
}

impl Firewall {
    pub async fn ensure(&self) -> Result<()> {
        let script: String = self.families().map(|family| self.script(family)).collect();
        nft::apply_text(&script).await
    }

    /// Restores the rules when another firewall has removed them. Runs until dropped.
    pub async fn maintain(&self) -> Infallible {
        let mut deletions = monitor::watch_table_deletion(table_name(&self.id));
        loop {
            tokio::select! {
                Some(()) = deletions.recv() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
            let tables = nft::tables().await.unwrap_or_default();
            let is_complete = self.families().all(|family| tables.contains(&self.table(family)));
            if !is_complete && let Err(error) = self.ensure().await {
                tracing::warn!(error = with_causes(&error), "failed to close the cluster to other machines again");
            }
        }
    }

    /// Removes the rules of the cluster `id`, if they exist.
    pub async fn remove(id: &str) -> Result<()> {
        for family in [Family::V4, Family::V6] {
            nft::delete_table(AddressFamily::Ip(family), &table_name(id)).await?;
        }
        Ok(())
    }

    /// The API server takes IPv4 clients in a cluster of either family.
    fn families(&self) -> impl Iterator<Item = Family> + use<> {
        let has_v6 = self.clients.iter().any(|range| range.family() == Family::V6);
        [Family::V4].into_iter().chain(has_v6.then_some(Family::V6))
    }

    fn table(&self, family: Family) -> String {
        format!("{} {}", keyword(family), table_name(&self.id))
    }

    fn script(&self, family: Family) -> String {
        let table = self.table(family);
        let ip = keyword(family);
        let interfaces = local_clients::interface_rules("accept");
        let mut clients = String::new();
        for range in self.clients.iter().filter(|range| range.family() == family) {
            clients += &format!("    {ip} saddr {range} accept\n");
        }
        let mut ports = self.api_port.map(|port| format!("    tcp dport {port} goto clients\n")).unwrap_or_default();
        let kubelet = format!("tcp dport {} goto clients", self.kubelet_port);
        match self.node_ips.map(|ips| ips.get(family)) {
            None => ports += &format!("    {kubelet}\n"),
            Some(Some(node_ip)) => ports += &format!("    {ip} daddr {node_ip} {kubelet}\n"),
            Some(None) => {}
        }
        if let Some(cluster_cidr) = self.tunneled_cidrs.and_then(|cidrs| cidrs.get(family))
            && let Some(node_ip) = self.node_ips.and_then(|ips| ips.get(family))
        {
            ports += &tunnel_rules(cluster_cidr, node_ip);
        }
        format!(
            "add table {table}
delete table {table}
table {table} {{
  chain local-links {{
{interfaces}    drop
  }}
  chain clients {{
{clients}    goto local-links
  }}
  chain input {{
    type filter hook input priority filter; policy accept;
{ports}  }}
}}
"
        )
    }
}

/// Matches the frames that the node's VXLAN device takes: those for its MAC address, and for groups. Another overlay,
/// such as flannel's, may have the same port and VNI. The source address can be forged, so only the interface counts.
fn tunnel_rules(cluster_cidr: Cidr, node_ip: IpAddr) -> String {
    // The offsets are in bits from the UDP header (RFC 7348).
    let tunnel = format!("udp dport {VXLAN_PORT} @th,96,24 {}", names::vni(cluster_cidr));
    let mac = mac_of(node_ip).map(|byte| format!("{byte:02x}")).concat();
    format!("    {tunnel} @th,128,48 0x{mac} goto local-links\n    {tunnel} @th,128,8 & 0x1 == 0x1 goto local-links\n")
}

fn table_name(id: &str) -> String {
    format!("{}-dev", Names::new(id).table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closes_only_the_tunnel_of_its_own_node() {
        let mut firewall = Firewall {
            id: "a".to_owned(),
            api_port: None,
            kubelet_port: 10250,
            node_ips: Some("192.0.2.1".parse().unwrap()),
            clients: Vec::new(),
            tunneled_cidrs: Some("10.244.0.0/16".parse().unwrap()),
        };
        let script = firewall.script(Family::V4);
        assert!(script.contains("udp dport 8472 @th,96,24 1 @th,128,48 0x026dc0000201 goto local-links"), "{script}");
        firewall.tunneled_cidrs = None;
        assert!(!firewall.script(Family::V4).contains("udp"));
    }
}
