//! The static part of the Service table: base chains, empty maps and masquerading. Pure.
//!
//! The whole first transaction is text, because JSON cannot declare the endpoint maps (see `json`), and the table must
//! be replaced atomically so that traffic never misses it.

use std::{fmt::Write, iter, net::IpAddr};

use api::{
    components::{Component, Disabled},
    net::{
        cidr::Cidr,
        ip_family::{Family, HasIpFamily},
    },
};
use shared::local_only::LocalOnly;

use crate::{
    dns,
    names::Names,
    nft::{
        batch::{
            CLOSED_IPS_SET, COUNT_CHAIN, DROP_CHAIN, EXTERNAL_ENDPOINTS_SET, HAIRPIN_SET, HOST_PORTS_SET,
            LISTENED_PORTS_SET, REJECT_CHAIN, RETRANSMITTED_SET, SOURCE_DENIED_CHAIN, Table, keyword,
        },
        frontend::FrontendKind,
        text::{self, address_type, key_type, lookup},
    },
    podnet::cni::NetworkMode,
    proxy::{local_clients, node_port_addresses::NodePortAddresses, routed_clients, ruleset::Ruleset},
};

/// The inputs of one IP family's base chains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseChains {
    pub names: Names,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    /// May belong to either family.
    pub cluster_dns: IpAddr,
    pub dns_redirect: dns::RedirectMode,
    pub network_mode: NetworkMode,
    pub disabled: Disabled,
    pub node_port_addresses: NodePortAddresses,
    /// The ranges of this family, besides pods and nodes, that may connect to pods and cluster IPs.
    pub routed_clients: Vec<Cidr>,
    /// Set if other machines are not served.
    pub local_only: Option<LocalOnly>,
}

impl BaseChains {
    pub fn table(&self) -> Table<'_> {
        Table { family: self.cluster_cidr.family(), name: &self.names.table }
    }

    /// The cluster DNS address, if this node serves it in this IP family.
    pub fn served_dns(&self) -> Option<IpAddr> {
        let is_served =
            self.cluster_dns.family() == self.cluster_cidr.family() && !self.disabled.contains(Component::Dns);
        is_served.then_some(self.cluster_dns)
    }
}

/// Destinations tracked per counter set; further ones are not counted.
const MAX_COUNTED_DESTINATIONS: u32 = 65_535;

/// Bounds the failure detector's work. The nodes of further destinations wait for their regular probes.
const MAX_RETRANSMITTED_DESTINATIONS: u32 = 256;

/// In WSL2's mirrored mode, TCP and UDP to 127.0.0.1 leave and return through this interface, even between two Linux
/// programs. Only Windows is at its other end.
pub(crate) const WSL_LOOPBACK: &str = "loopback0";

/// Returns the chunks of one transaction that replaces the table. It is added before it is deleted, because deleting a
/// missing table is an error.
pub fn replace(base: &BaseChains, ruleset: &Ruleset) -> impl Iterator<Item = String> {
    let table = base.table();
    let dns_rules =
        base.served_dns().map(|ip| dns::redirect::rules(table.name, ip, base.dns_redirect)).unwrap_or_default();
    let begin = format!("{}{}{dns_rules}", delete(table), declare(base));
    iter::once(begin).chain(ruleset.full().map(move |batch| text::encode(table, &batch)))
}

/// Returns the rules that give external clients the podCIDR's network address on their way into a tunnel. Masquerading
/// would give them the gateway address, by which NetworkPolicies recognize the ingress. No interface needs the address:
/// conntrack translates replies before they are routed.
///
/// So do the pods of other nodes that call a node port through WireGuard, if it leads to a third node. The replies
/// would otherwise bypass this one.
pub fn tunnel_snat(base: &BaseChains, pod_cidr: Cidr) -> String {
    let table = base.table();
    let (vxlan, wireguard) = (base.names.vxlan(table.family), &base.names.wireguard);
    let (ip, cluster_cidr, source) = (keyword(table.family), base.cluster_cidr, pod_cidr.base());
    let snat = format!("{ip} saddr != {cluster_cidr} snat to {source} fully-random");
    let from_remote_pod = format!("ct status dnat {ip} saddr {cluster_cidr} {ip} saddr != {pod_cidr}");
    let to_remote_pod = format!("{ip} daddr {cluster_cidr} {ip} daddr != {pod_cidr}");
    format!(
        "insert rule {table} postrouting {from_remote_pod} {to_remote_pod} snat to {source} fully-random\n\
         insert rule {table} postrouting oifname \"{wireguard}\" {from_remote_pod} snat to {source} fully-random\n\
         insert rule {table} postrouting oifname \"{vxlan}\" ct status dnat {snat}\n\
         insert rule {table} postrouting oifname \"{wireguard}\" {snat}\n"
    )
}

fn delete(table: Table<'_>) -> String {
    format!("add table {table}\ndelete table {table}\n")
}

/// Returns the rules that keep traffic to the addresses that `--nodeport-addresses` excludes from the node port maps.
/// Host ports are in the same maps, and pass.
fn excluded_address_rules(base: &BaseChains) -> String {
    let Some(ranges) = base.node_port_addresses.ranges() else { return String::new() };
    let family = base.table().family;
    let (ip, port) = (keyword(family), lookup(family, FrontendKind::NodePort));
    // One match per range, because the ranges of a set must not overlap.
    let outside_ranges: String = ranges.iter().map(|range| format!("{ip} daddr != {range} ")).collect();
    let excluded = format!("{outside_ranges}{port} != @{HOST_PORTS_SET}");
    format!("    {excluded} {port} @{LISTENED_PORTS_SET} fib daddr type local goto unanswered\n    {excluded} return\n")
}

/// Declares the table with its base chains.
///
/// Kernel-side names: the chain `unanswered` rejects a connection, and `nobody` counts and rejects one to an address
/// and port that no Service has. The counter `not_led` counts packets to a Service address that were not DNATed.
fn declare(base: &BaseChains) -> String {
    let BaseChains { names, cluster_cidr, service_cidr, network_mode, .. } = base;
    let (table, bridge, wireguard) = (base.table(), &names.bridge, &names.wireguard);
    let (ip, address, vxlan) = (keyword(table.family), address_type(table.family), names.vxlan(table.family));
    let (loopback, multicast, icmp) = match table.family {
        Family::V4 => ("127.0.0.0/8", "224.0.0.0/4", "icmp"),
        Family::V6 => ("::1", "ff00::/8", "icmpv6"),
    };
    let mut maps = String::new();
    for kind in FrontendKind::ALL {
        // Writing to a string cannot fail.
        let _ = writeln!(maps, "  map {} {{ type {} : verdict; }}", kind.name(), key_type(table.family, kind));
    }
    let vip = lookup(table.family, FrontendKind::Vip);
    let key = key_type(table.family, FrontendKind::Vip);
    for counted in [COUNT_CHAIN, REJECT_CHAIN, DROP_CHAIN, SOURCE_DENIED_CHAIN] {
        let _ = writeln!(maps, "  set {counted} {{ type {key}; size {MAX_COUNTED_DESTINATIONS}; flags dynamic; }}");
    }
    let count = |counted: &str| format!("update @{counted} {{ {vip} counter }}");
    let node_port = lookup(table.family, FrontendKind::NodePort);
    let node_port_key = key_type(table.family, FrontendKind::NodePort);
    let excluded_address_rules = excluded_address_rules(base);
    let from_outside = format!("{ip} saddr != {cluster_cidr} fib saddr type != local");
    // The `services` chain skips traffic to cluster DNS, which this host serves itself, and traffic from `::1`, for
    // which the kernel would accept no replies.
    let dns = base.served_dns();
    let loopback_match = (table.family == Family::V6).then(|| format!("saddr {loopback}"));
    let exemptions = loopback_match.into_iter().chain(dns.as_ref().map(|dns| format!("daddr {dns}")));
    let exemption_rules: String = exemptions.map(|exemption| format!("    {ip} {exemption} return\n")).collect();
    let except_dns = dns.as_ref().map_or_else(String::new, |dns| format!("{ip} daddr != {dns} "));
    let pod_egress_rules = match network_mode {
        NetworkMode::Bridge => format!(
            "oifname \"{bridge}\" return
    oifname \"{wireguard}\" {ip} saddr {cluster_cidr} return
    {ip} saddr {cluster_cidr} {ip} daddr != {cluster_cidr} {ip} daddr != {multicast} masquerade fully-random"
        ),
        // CNI interface names are unknown, so local endpoints are matched by IP. The plugins masquerade pod egress.
        NetworkMode::Plugins => format!("{ip} daddr . {ip} daddr @{HAIRPIN_SET} return"),
    };
    // These rules would interfere with another Service proxy. The others serve host ports and pod egress, or match
    // only by sets that are then empty.
    let proxy_rule = |rule: String| if base.disabled.contains(Component::KubeProxy) { String::new() } else { rule };
    let reject_unknown = proxy_rule(format!(
        "{ip} daddr {service_cidr} meta l4proto vmap {{ tcp : goto nobody, udp : goto nobody, sctp : goto nobody }}"
    ));
    let masquerade_to_pods = proxy_rule(format!(
        "ct status dnat {ip} saddr != {cluster_cidr} {ip} daddr {cluster_cidr} masquerade fully-random"
    ));
    let drop_output = proxy_rule(format!("{except_dns}{ip} daddr {service_cidr} counter name not_led drop"));
    let drop_forwarded = proxy_rule(format!("{ip} daddr {service_cidr} counter name not_led drop"));
    let drop_invalid = proxy_rule(format!("{ip} saddr {cluster_cidr} ct state invalid counter name invalid drop"));
    // A connection is confirmed after its first packet, and new until the first reply.
    let record_retransmission = format!(
        "ct state new ct status confirmed meta l4proto tcp {ip} daddr {cluster_cidr} \
         update @{RETRANSMITTED_SET} {{ {ip} daddr }}"
    );
    // `services` runs in both prerouting and output. Clients inside the cluster (pods and this host) are never subject
    // to `externalTrafficPolicy`. Addresses come before node ports under either policy, so that a node port takes
    // nothing from a load balancer at the node addresses.
    //
    // Unknown destinations in the service CIDR are rejected through a verdict map, not a set. While the table is being
    // replaced, a packet that is still traversing the old table sees its maps as empty, but not its sets. It then
    // misses its Service's entry, and a set would reject a valid connection. It misses the rejecting map too, so it is
    // only dropped, and the client retransmits. The IPs in `CLOSED_IPS_SET` are treated like the service CIDR; the host
    // would otherwise forward packets for them back to the link.
    //
    // `route_localnet` (see `sysctl`) lets this host use NodePorts on loopback. The `raw` chain blocks remote access to
    // loopback.
    //
    // Masqueraded, in order:
    // - host traffic from a loopback address;
    // - hairpin traffic, whose replies would bypass NAT;
    // - pod traffic leaving the cluster, or going to a node IP without WireGuard;
    // - external clients sent to another node, so that replies return through this one. Ports are random because two
    //   CPUs could otherwise pick the same one. Traffic to local pods keeps its source. The destination match excludes
    //   other clusters in this kernel.
    //
    // A packet in flight during a table replacement may miss the DNAT of both the old and the new table. The `not_led`
    // rules drop it, because conntrack would otherwise record the connection without NAT for all retransmissions.
    //
    // Packets from pods in conntrack state invalid are dropped. They are not un-NATed, and the client would reset the
    // connection on seeing the endpoint's address.
    //
    // New connections are counted by destination in dynamic sets, which gives per-Service metrics at constant cost.
    //
    // The TCP MSS is clamped on the VXLAN device, whose MTU is below the pods'.
    format!(
        "table {table} {{
{maps}  set {HAIRPIN_SET} {{ type {address} . {address}; }}
  set {EXTERNAL_ENDPOINTS_SET} {{ type {address}; }}
  set {CLOSED_IPS_SET} {{ type {address}; }}
  set {HOST_PORTS_SET} {{ type {node_port_key}; }}
  set {LISTENED_PORTS_SET} {{ type {node_port_key}; }}
  set {RETRANSMITTED_SET} {{ type {address}; size {MAX_RETRANSMITTED_DESTINATIONS}; flags dynamic,timeout; timeout 1s; }}
  counter no_such_service {{ }}
  counter not_led {{ }}
  counter invalid {{ }}
  chain {COUNT_CHAIN} {{
    {called}
  }}
  chain unanswered {{
    meta l4proto tcp reject with tcp reset
    reject with {icmp} port-unreachable
  }}
  chain {REJECT_CHAIN} {{
    {refused}
    goto unanswered
  }}
  chain nobody {{
    counter name no_such_service
    goto unanswered
  }}
  chain {DROP_CHAIN} {{
    {silenced}
    drop
  }}
  chain {SOURCE_DENIED_CHAIN} {{
    {barred}
    drop
  }}
  chain services {{
{exemption_rules}    {from_outside} {vip} vmap @{vip_outside}
    {vip} vmap @{vip_map}
    {reject_unknown}
    {ip} daddr @{CLOSED_IPS_SET} meta l4proto vmap {{ tcp : goto nobody, udp : goto nobody, sctp : goto nobody }}
{excluded_address_rules}    {from_outside} fib daddr type local {node_port} vmap @{node_outside}
    fib daddr type local {node_port} vmap @{node_map}
  }}
  chain raw {{
    type filter hook prerouting priority raw; policy accept;
    iifname != \"lo\" {ip} daddr {loopback} iifname != \"{WSL_LOOPBACK}\" drop
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    jump {prerouting_target}
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    jump services
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    oifname \"lo\" return
    {ip} saddr {loopback} oifname != \"{WSL_LOOPBACK}\" masquerade fully-random
    ct status dnat {ip} saddr . {ip} daddr @{HAIRPIN_SET} masquerade
    {pod_egress_rules}
    {masquerade_to_pods}
    ct status dnat {ip} saddr != {cluster_cidr} {ip} daddr @{EXTERNAL_ENDPOINTS_SET} masquerade fully-random
  }}
  chain filter-output {{
    type filter hook output priority filter; policy accept;
    {drop_output}
    {ip} daddr @{CLOSED_IPS_SET} meta l4proto {{ tcp, udp, sctp }} counter name not_led drop
    {record_retransmission}
  }}
  chain filter-input {{
    type filter hook input priority filter; policy accept;
    {drop_invalid}
  }}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    {drop_forwarded}
    {ip} daddr @{CLOSED_IPS_SET} counter name not_led drop
    {record_retransmission}
    {drop_invalid}
    oifname \"{vxlan}\" tcp flags syn / syn,rst tcp option maxseg size set rt mtu
    iifname \"{vxlan}\" tcp flags syn / syn,rst tcp option maxseg size set rt mtu
  }}
{client_checks}{local_checks}}}
",
        client_checks = routed_clients::declare(base),
        local_checks = base.local_only.as_ref().map(|policy| local_clients::declare(base, policy)).unwrap_or_default(),
        prerouting_target = if base.local_only.is_some() { local_clients::CHAIN } else { "services" },
        called = count(COUNT_CHAIN),
        refused = count(REJECT_CHAIN),
        silenced = count(DROP_CHAIN),
        barred = count(SOURCE_DENIED_CHAIN),
        vip_outside = FrontendKind::VipOutside.name(),
        node_outside = FrontendKind::NodePortOutside.name(),
        vip_map = FrontendKind::Vip.name(),
        node_map = FrontendKind::NodePort.name(),
    )
}
