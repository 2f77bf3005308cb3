//! Names of this node's kernel objects. Each contains the node's ID, because several nodes may share a kernel or even a
//! network namespace. Pure.

use std::net::IpAddr;

use api::net::{cidr::Cidr, ip_family::Family};
pub use shared::pod_network::{DEV_LINK_PREFIX, LINK_PREFIX};
use utils::fnv;

/// Set in the number that ends an ifb device's name, to tell it from the same pod's veth.
const IFB_BIT: u32 = 0x8000;
/// Prefix of every node's bridge.
pub const BRIDGE_PREFIX: &str = "mk8sb-";

/// Hex digits in a node ID. The longest interface name then has the kernel's maximum of 15 characters, and collisions
/// on one host are unlikely.
pub const ID_DIGITS: usize = 8;

/// The VNI for the default cluster CIDR. Other overlay networks default to it too.
const DEFAULT_VNI: u32 = 1;
const DEFAULT_CLUSTER_CIDR: (IpAddr, u8) = (IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 0, 0)), 16);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    pub id: String,
    pub table: String,
    pub bridge: String,
    pub vxlan: String,
    /// The VXLAN device for IPv6 underlays.
    pub vxlan6: String,
    pub wireguard: String,
}

impl Names {
    pub fn new(id: &str) -> Names {
        Names {
            id: id.to_owned(),
            table: format!("minik8s-{id}"),
            bridge: format!("{BRIDGE_PREFIX}{id}"),
            vxlan: format!("mk8sv-{id}"),
            vxlan6: format!("mk8sw-{id}"),
            wireguard: format!("mk8wg-{id}"),
        }
    }

    /// Returns the name of the NetworkPolicy table.
    pub fn policy_table(&self) -> String {
        format!("{}-policies", self.table)
    }

    /// Returns the name of the table that keeps pod traffic from bypassing WireGuard.
    pub fn wireguard_table(&self) -> String {
        format!("{}-wireguard", self.table)
    }

    /// Returns the VXLAN device for node IPs of `family`.
    pub fn vxlan(&self, family: Family) -> &str {
        match family {
            Family::V4 => &self.vxlan,
            Family::V6 => &self.vxlan6,
        }
    }

    /// Returns whether this interface holds addresses from the node's podCIDRs.
    pub fn is_own_interface(&self, link: &str) -> bool {
        [&self.bridge, &self.vxlan, &self.vxlan6, &self.wireguard].into_iter().any(|name| name == link)
    }

    /// Returns the prefix of the host-side veth names.
    pub fn pod_link_prefix(&self) -> String {
        format!("{LINK_PREFIX}{}", self.id)
    }

    /// Returns a pod's host-side veth name. It encodes the pod IP, which the anti-spoofing rules rely on.
    pub fn pod_link(&self, pod_cidr: Cidr, ip: IpAddr) -> String {
        self.numbered_link(pod_cidr.index_of(ip).unwrap_or_default())
    }

    /// Returns the ifb device that shapes a pod's egress. The name has no space for another letter, so one bit
    /// distinguishes it from the veth.
    pub fn pod_ifb(&self, pod_cidr: Cidr, ip: IpAddr) -> String {
        self.numbered_link(pod_cidr.index_of(ip).unwrap_or_default() | IFB_BIT)
    }

    pub fn is_pod_ifb(&self, name: &str) -> bool {
        let number = name.strip_prefix(&self.pod_link_prefix()).and_then(|number| u32::from_str_radix(number, 16).ok());
        number.is_some_and(|number| number & IFB_BIT != 0)
    }

    fn numbered_link(&self, number: u32) -> String {
        format!("{}{:04x}", self.pod_link_prefix(), number & 0xffff)
    }
}

/// Returns whether `text` is a valid node ID.
pub fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|b| b.is_ascii_digit() || matches!(b, b'a'..=b'f'))
}

/// Derives the VNI from the cluster CIDR, so that all nodes agree and clusters that share a host differ.
pub fn vni(cluster_cidr: Cidr) -> u32 {
    if (cluster_cidr.base(), cluster_cidr.prefix()) == DEFAULT_CLUSTER_CIDR {
        return DEFAULT_VNI;
    }
    /// A VNI has 24 bits. 0 is invalid and 1 is the default.
    const VNI_COUNT: u64 = (1 << 24) - 2;
    let number = fnv(cluster_cidr.to_string().as_bytes()) % VNI_COUNT + 2;
    u32::try_from(number).unwrap_or(DEFAULT_VNI)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_are_short_and_unique() {
        /// IFNAMSIZ without the zero at its end.
        const MAX_NAME_LEN: usize = 15;
        let (a, b) = (Names::new("1f2e3d4c"), Names::new("00000000"));
        let pod_cidr = "10.244.1.0/24".parse().unwrap();
        let link = |names: &Names, last| names.pod_link(pod_cidr, [10, 244, 1, last].into());
        let mut interfaces = vec![
            a.bridge.clone(),
            a.vxlan.clone(),
            a.vxlan6.clone(),
            a.wireguard.clone(),
            b.bridge.clone(),
            b.vxlan.clone(),
            link(&a, 2),
            link(&a, 3),
            link(&b, 2),
        ];
        assert!(
            interfaces.iter().all(|name| name.len() <= MAX_NAME_LEN && name.starts_with(LINK_PREFIX)),
            "{interfaces:?}"
        );
        assert_eq!(link(&a, 254), "mk81f2e3d4c00fe");
        assert_eq!(a.pod_ifb(pod_cidr, [10, 244, 1, 254].into()), "mk81f2e3d4c80fe");
        // A rule for the links of one node matches neither another's nor a bridge.
        assert_eq!(interfaces.iter().filter(|name| name.starts_with(&a.pod_link_prefix())).count(), 2);
        interfaces.sort();
        interfaces.dedup();
        assert_eq!(interfaces.len(), 9);
    }

    #[test]
    fn validates_node_ids() {
        for (text, expected) in
            [("1f2e3d4c", true), ("1F2E3D4C", false), ("1f2e3d4", false), ("1f2e3d4c5", false), ("../../ab", false)]
        {
            assert_eq!(is_id(text), expected, "{text}");
        }
    }

    #[test]
    fn vni_is_derived_from_cluster_cidr() {
        let vni_of = |cidr: &str| vni(cidr.parse().unwrap());
        assert_eq!(vni_of("10.244.0.0/16"), 1);
        let others = [vni_of("10.245.0.0/16"), vni_of("10.244.0.0/17"), vni_of("10.42.0.0/16")];
        assert!(others.iter().all(|vni| (2..1 << 24).contains(vni)), "{others:?}");
        assert!(others[0] != others[1] && others[1] != others[2]);
    }
}
