//! The rules that keep pod traffic on the WireGuard interface. Pure.

use std::net::IpAddr;

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, HasIpFamily},
};
use utils::fnv;

use super::selection::{Scope, Selection};
use crate::{
    names::Names,
    nft::{batch::keyword, text::address_type},
    podnet::routes,
};

/// Counts the packets to a node IP that were dropped because they had no route into the interface.
pub const COUNTER: &str = "unrouted";

/// Returns the mark of a pod's packets to a node IP, which is also the number of their routing table. It avoids the
/// bits of kube-proxy (0xc000) and Tailscale (0xff0000), and differs between the nodes of one machine.
pub fn mark(names: &Names) -> u32 {
    0x6d00_0000 | (fnv(names.id.as_bytes()) & 0x3fff) as u32
}

/// Returns a transaction that replaces the encryption tables.
///
/// Packets with the IP of an encrypted pod may use only loopback, the pod bridge and the WireGuard interface. They are
/// checked before DNAT and after SNAT, as they appear on the wire. A peer accepts only this node's addresses as
/// sources, so packets that enter the WireGuard interface with a source outside the cluster CIDR are masqueraded.
///
/// A route to a node IP would also capture the tunnel's own packets, so a pod's connections to one are marked, after
/// DNAT. The replies to a node's connections are not: they must return the way that those came.
pub fn replace(names: &Names, cluster_cidr: Dual<Cidr>, selection: &Selection) -> String {
    let Names { bridge, wireguard, .. } = names;
    // The chain `clear` drops cleartext pod packets. `arriving` and `leaving` are the inbound and outbound hooks.
    let allowed_links = format!("{{ \"lo\", \"{bridge}\", \"{wireguard}\" }}");
    let mark = mark(names);
    let family_rules = |cidr: Cidr| {
        let family = cidr.family();
        let (ip, address) = (keyword(family), address_type(family));
        let table = format!("{ip} {}", names.wireguard_table());
        let pods = match selection.scope {
            Scope::AllNodes => elements([cidr].into_iter()),
            Scope::PublicAddresses | Scope::NoNodes => {
                elements(selection.nodes.iter().filter_map(|node| routes::pod_cidrs(node)?.get(family)))
            }
        };
        let nodes = elements(selection.node_ips.verified.keys().filter(|ip: &&IpAddr| ip.family() == family));
        let blocked = elements(selection.node_ips.blocked.iter().filter(|ip| ip.family() == family));
        format!(
            "add table {table}
delete table {table}
table {table} {{
  set pods {{ type {address}; flags interval; auto-merge; {pods}}}
  set nodes {{ type {address}; {nodes}}}
  set blocked {{ type {address}; {blocked}}}
  counter {COUNTER} {{ }}
  chain clear {{
    {ip} saddr @pods counter drop
    {ip} daddr @pods counter drop
  }}
  chain arriving {{
    type filter hook prerouting priority raw; policy accept;
    iifname != {allowed_links} goto clear
  }}
  chain to-nodes {{
    type filter hook prerouting priority dstnat + 10; policy accept;
    {ip} daddr @nodes iifname {{ \"{bridge}\", \"{wireguard}\" }} ct direction original meta mark set {mark}
    {ip} daddr @blocked iifname {{ \"{bridge}\", \"{wireguard}\" }} ct direction original counter drop
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    meta mark {mark} oifname != \"{wireguard}\" counter name {COUNTER} drop
    oifname \"{wireguard}\" tcp flags syn / syn,rst tcp option maxseg size set rt mtu
    iifname \"{wireguard}\" tcp flags syn / syn,rst tcp option maxseg size set rt mtu
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat + 1; policy accept;
    oifname \"{wireguard}\" {ip} saddr != {cidr} masquerade fully-random
  }}
  chain leaving {{
    type filter hook postrouting priority srcnat + 10; policy accept;
    oifname != {allowed_links} goto clear
  }}
}}
"
        )
    };
    cluster_cidr.iter().map(family_rules).collect()
}

/// nft rejects an empty list.
fn elements(items: impl Iterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    if items.is_empty() { String::new() } else { format!("elements = {{ {} }}; ", items.join(", ")) }
}
