//! `--nodeport-addresses`: which of the machine's addresses serve node ports. Pure.

use std::{net::IpAddr, str::FromStr};

use api::net::cidr::source_range;
use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};

/// One item of the flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePortSelector {
    All,
    /// The node IPs.
    Primary,
    Localhost,
    Range(Cidr),
}

impl FromStr for NodePortSelector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<NodePortSelector, &'static str> {
        match text.trim() {
            "all" => Ok(NodePortSelector::All),
            "primary" => Ok(NodePortSelector::Primary),
            "localhost" => Ok(NodePortSelector::Localhost),
            "0.0.0.0" | "::" => Err("is not an address of the machine: use `all`, 0.0.0.0/0 or ::/0"),
            range => source_range(range)
                .map(NodePortSelector::Range)
                .map_err(|_| "must be `primary`, `localhost`, `all`, an IP address or a CIDR"),
        }
    }
}

impl NodePortSelector {
    pub fn applies_to(self, family: Family) -> bool {
        !matches!(self, NodePortSelector::Range(range) if range.family() != family)
    }
}

/// The addresses that serve node ports in one IP family. The default is all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePortAddresses(Vec<Cidr>);

impl NodePortAddresses {
    /// As in kube-proxy, a family that no selector applies to is not restricted.
    pub fn select(selectors: &[NodePortSelector], family: Family, node_ips: Dual<IpAddr>) -> NodePortAddresses {
        let range = |selector: &NodePortSelector| match (selector, family) {
            (NodePortSelector::All, _) => Cidr::containing(family.unspecified(), 0),
            // Without a node IP in this family, no address is selected.
            (NodePortSelector::Primary, _) => {
                Cidr::containing(node_ips.get(family).unwrap_or(family.unspecified()), family.bits())
            }
            (NodePortSelector::Localhost, Family::V4) => Cidr::containing(family.loopback(), 8),
            (NodePortSelector::Localhost, Family::V6) => Cidr::containing(family.loopback(), family.bits()),
            (NodePortSelector::Range(range), _) => Some(*range),
        };
        let ranges: Vec<Cidr> = selectors.iter().filter(|it| it.applies_to(family)).filter_map(range).collect();
        let has_all = ranges.iter().any(|range| range.prefix() == 0);
        NodePortAddresses(if has_all { Vec::new() } else { ranges })
    }

    /// Returns the selected ranges, or `None` for all addresses.
    pub fn ranges(&self) -> Option<&[Cidr]> {
        Some(&self.0[..]).filter(|ranges| !ranges.is_empty())
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        self.ranges().is_none_or(|ranges| ranges.iter().any(|range| range.contains(ip)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_ranges_by_family() {
        for (flag, node_ips, v4, v6) in [
            ("primary", "192.0.2.1,fd00::1", "192.0.2.1/32", "fd00::1/128"),
            ("primary", "192.0.2.1", "192.0.2.1/32", "::/128"),
            ("localhost, 100.64.0.5", "192.0.2.1", "127.0.0.0/8 100.64.0.5/32", "::1/128"),
            ("100.64.0.5/10", "192.0.2.1,fd00::1", "100.64.0.0/10", "all"),
            ("0.0.0.0/0,10.0.0.0/8,fd00::/8", "192.0.2.1", "all", "fd00::/8"),
            ("primary,all", "192.0.2.1", "all", "all"),
        ] {
            let selectors: Vec<NodePortSelector> = flag.split(',').map(|item| item.parse().unwrap()).collect();
            let selected = [Family::V4, Family::V6].map(|family| {
                match NodePortAddresses::select(&selectors, family, node_ips.parse().unwrap()).ranges() {
                    Some(ranges) => ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(" "),
                    None => "all".to_owned(),
                }
            });
            assert_eq!(selected, [v4, v6], "{flag}");
        }
        for text in ["", "eth0", "0.0.0.0", "10.0.0.0/33"] {
            assert!(text.parse::<NodePortSelector>().is_err(), "{text}");
        }
    }
}
