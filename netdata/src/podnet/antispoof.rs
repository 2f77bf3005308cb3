//! Anti-spoofing rules: a pod may send only from its own IP and MAC, and only to the host. Pure.
//!
//! Pods have `CAP_NET_RAW` by default, so they could otherwise impersonate a neighbor or advertise a router. A pod's
//! MAC and veth name derive from its IP, so the rules do not change as pods come and go.

use std::fmt::Write;

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};

use crate::{
    names::Names,
    nft::text::address_type,
    podnet::{allowed_sources::AllowedSource, ipam, links::mac_of},
};

/// Counts the frames that were dropped for a spoofed source.
pub const COUNTER: &str = "other_sender";

/// Returns a transaction that replaces the `bridge` table of these rules.
pub fn replace(names: &Names, pod_cidrs: Dual<Cidr>, allowed: &[AllowedSource]) -> String {
    let Names { table, .. } = names;
    let (mut sets, mut accept_rules) = (String::new(), String::new());
    for family in pod_cidrs.families() {
        let mut elements = String::new();
        for pod_ips in ipam::offsets(pod_cidrs).map(|offset| ipam::ips_at_offset(pod_cidrs, offset)) {
            let (first, Some(ip)) = (pod_ips.first(), pod_ips.get(family)) else { continue };
            let separator = if elements.is_empty() { "" } else { ", " };
            // Writing to a string cannot fail.
            let _ =
                write!(elements, "{separator}\"{}\" . {} . {ip}", names.pod_link(pod_cidrs.first(), first), mac(first));
        }
        let set = if family == Family::V4 { "pods" } else { "pods6" };
        let address = address_type(family);
        let _ = write!(
            sets,
            "  set {set} {{
    type ifname . ether_addr . {address}
    elements = {{ {elements} }}
  }}
"
        );
        accept_rules += match family {
            Family::V4 => {
                "    ether type ip iifname . ether saddr . ip saddr @pods accept
    ether type arp iifname . ether saddr . arp saddr ip @pods iifname . arp saddr ether . arp saddr ip @pods accept
"
            }
            // IPv6 neighbor entries are static (see `links`), so a pod's claims about other addresses have no effect.
            Family::V6 => "    ether type ip6 iifname . ether saddr . ip6 saddr @pods6 accept\n",
        };
    }
    for source in allowed {
        accept_rules += &allow(names, pod_cidrs, source);
    }
    let (prefix, bridge_mac) = (names.pod_link_prefix(), mac(ipam::gateways(pod_cidrs).first()));
    // Frames sent directly to a neighbor's MAC would bypass the host's rules. Multicast is allowed, since ARP needs it.
    // Link-local traffic that the kernel sends on a new link is not counted as spoofing.
    format!(
        "add table bridge {table}
delete table bridge {table}
table bridge {table} {{
{sets}  counter {COUNTER} {{ }}
  chain ports {{
    type filter hook prerouting priority -300; policy accept;
    iifname != \"{prefix}*\" accept
    ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00 ether daddr != {bridge_mac} drop
{accept_rules}    ether type ip6 ip6 saddr {{ ::, fe80::/10 }} drop
    counter name {COUNTER} drop
  }}
}}
"
    )
}

/// Returns the rules for further source addresses. The MAC must still be the pod's own.
fn allow(names: &Names, pod_cidrs: Dual<Cidr>, source: &AllowedSource) -> String {
    let ips = ipam::offsets(pod_cidrs).map(|offset| ipam::ips_at_offset(pod_cidrs, offset).first());
    let ports = Vec::from_iter(ips.map(|ip| format!("\"{}\" . {}", names.pod_link(pod_cidrs.first(), ip), mac(ip))));
    let ports = ports.join(", ");
    let sender = format!("iifgroup {} iifname . ether saddr {{ {ports} }}", source.link_group());
    let cidr = source.cidr;
    match cidr.family() {
        Family::V4 => format!(
            "    {sender} ether type ip ip saddr {cidr} accept
    {sender} ether type arp arp saddr ip {cidr} iifname . arp saddr ether {{ {ports} }} accept\n"
        ),
        Family::V6 => format!("    {sender} ether type ip6 ip6 saddr {cidr} accept\n"),
    }
}

fn mac(ip: std::net::IpAddr) -> String {
    let [a, b, c, d, e, f] = mac_of(ip);
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binds_each_pod_ip_to_its_link_and_mac() {
        let pod_cidrs = "10.244.1.0/29".parse().unwrap();
        let text = replace(&Names::new("1f2e3d4c"), pod_cidrs, &[]);
        assert!(text.contains("elements = { \"mk81f2e3d4c0002\" . 02:6d:0a:f4:01:02 . 10.244.1.2, \"mk81"), "{text}");
        // One element per pod address and family. A /29 has five pod addresses.
        assert_eq!(text.matches(" . 02:6d:").count(), 5, "{text}");
        assert!(text.contains("ether daddr != 02:6d:0a:f4:01:01 drop") && !text.contains("pods6"), "{text}");
        let dual_stack = replace(&Names::new("1f2e3d4c"), "10.244.1.0/29,fd00::/64".parse().unwrap(), &[]);
        assert!(
            dual_stack.contains("elements = { \"mk81f2e3d4c0002\" . 02:6d:0a:f4:01:02 . fd00::2, \"mk81"),
            "{dual_stack}"
        );
        assert_eq!(dual_stack.matches(" . 02:6d:").count(), 10, "{dual_stack}");
    }
}
