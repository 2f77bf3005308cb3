//! Pod IP address management (IPAM). Pure.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Range,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
pub use shared::pod_network::gateways;

use crate::error::{Error, Result};

/// IPv6 podCIDRs are limited to the size of an IPv4 /24, because the anti-spoofing rules list every address.
const MAX_V6_ADDRESSES: u32 = 256;

/// Returns the offsets available to pods; a pod has the same offset in each podCIDR. Excludes the first and last
/// addresses and the gateway.
pub fn offsets(pod_cidrs: Dual<Cidr>) -> Range<u32> {
    let capacity = |cidr: Cidr| match cidr.family() {
        Family::V4 => cidr.len(),
        Family::V6 => cidr.len().min(MAX_V6_ADDRESSES),
    };
    2..pod_cidrs.iter().map(capacity).min().unwrap_or_default().saturating_sub(1)
}

/// Returns the address at an offset in each podCIDR.
pub fn ips_at_offset(pod_cidrs: Dual<Cidr>, offset: u32) -> Dual<IpAddr> {
    pod_cidrs.map(|cidr| cidr.nth(offset).unwrap_or(cidr.base()))
}

/// Returns all IPs of the pod with this primary IP.
pub fn pod_ips(pod_cidrs: Dual<Cidr>, primary_ip: IpAddr) -> Dual<IpAddr> {
    ips_at_offset(pod_cidrs, pod_cidrs.first().index_of(primary_ip).unwrap_or_default())
}

/// Allocates IPs from the primary podCIDR. Secondary IPs derive from them.
#[derive(Debug)]
pub struct Allocator {
    pod_cidrs: Dual<Cidr>,
    used: BTreeMap<IpAddr, Holder>,
    // The IP of each pod, by UID. Invariant: exactly the pods that hold an address in `used`.
    holders: HashMap<String, IpAddr>,
    /// Round-robin cursor. Freed IPs are reused as late as possible, since peers may still send to the old pod.
    next_offset: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum Holder {
    Pod(String),
    /// The pod is gone, but its link is still being deleted.
    Releasing,
}

impl Allocator {
    pub fn new(pod_cidrs: Dual<Cidr>) -> Allocator {
        Allocator { pod_cidrs, used: BTreeMap::new(), holders: HashMap::new(), next_offset: 2 }
    }

    /// Returns the node's podCIDRs.
    pub fn pod_cidrs(&self) -> Dual<Cidr> {
        self.pod_cidrs
    }

    pub fn get(&self, pod_uid: &str) -> Option<IpAddr> {
        self.holders.get(pod_uid).copied()
    }

    /// Returns the pod's IP, allocating one if needed.
    pub fn allocate(&mut self, pod_uid: &str) -> Result<IpAddr> {
        if let Some(ip) = self.get(pod_uid) {
            return Ok(ip);
        }
        let (cidr, Range { start, end }) = (self.pod_cidrs.first(), offsets(self.pod_cidrs));
        let ip = (self.next_offset..end).chain(start..self.next_offset.min(end)).find_map(|offset| {
            let ip = cidr.nth(offset)?;
            (!self.used.contains_key(&ip)).then_some((offset, ip))
        });
        let Some((offset, ip)) = ip else { return Err(Error::NoAddress { cidr, used: self.used.len() }) };
        self.next_offset = offset + 1;
        self.assign(ip, pod_uid);
        Ok(ip)
    }

    /// Restores an allocation from disk. Returns false if the IP is out of range or taken.
    pub fn adopt(&mut self, ip: IpAddr, pod_uid: &str) -> bool {
        let offset = self.pod_cidrs.first().index_of(ip);
        let offset = offset.filter(|_| !self.used.contains_key(&ip) && !self.holders.contains_key(pod_uid));
        if let Some(offset) = offset {
            self.assign(ip, pod_uid);
            self.next_offset = self.next_offset.max(offset + 1);
        }
        offset.is_some()
    }

    /// Releases a pod's IP, which stays unavailable until `free`.
    pub fn release(&mut self, pod_uid: &str) -> Option<IpAddr> {
        let ip = self.holders.remove(pod_uid)?;
        self.used.insert(ip, Holder::Releasing);
        Some(ip)
    }

    /// Makes a released IP available.
    pub fn free(&mut self, ip: IpAddr) {
        if self.used.get(&ip) == Some(&Holder::Releasing) {
            self.used.remove(&ip);
        }
    }

    fn assign(&mut self, ip: IpAddr, pod_uid: &str) {
        self.used.insert(ip, Holder::Pod(pod_uid.to_owned()));
        self.holders.insert(pod_uid.to_owned(), ip);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr() -> Cidr {
        "10.244.1.0/29".parse().unwrap()
    }

    #[test]
    fn allocates_round_robin_without_duplicates() {
        let mut allocator = Allocator::new(cidr().into());
        let allocate =
            |allocator: &mut Allocator, uid: &str| allocator.allocate(uid).ok().and_then(|ip| cidr().index_of(ip));
        assert_eq!(["a", "b", "c"].map(|uid| allocate(&mut allocator, uid)), [Some(2), Some(3), Some(4)]);
        assert_eq!(allocate(&mut allocator, "a"), Some(2), "allocation is idempotent");
        let released_ip = allocator.release("a").unwrap();
        assert_eq!(allocate(&mut allocator, "d"), Some(5));
        assert_eq!(allocate(&mut allocator, "e"), Some(6));
        assert_eq!(allocate(&mut allocator, "f"), None, "a releasing IP is not reused");
        allocator.free(released_ip);
        assert_eq!(allocate(&mut allocator, "f"), Some(2));
        assert!(matches!(allocator.allocate("g"), Err(Error::NoAddress { used: 5, .. })));
        assert_eq!(allocator.release("unknown"), None);
        allocator.free(IpAddr::from([10, 244, 1, 3]));
        assert_eq!(allocator.get("b"), Some(IpAddr::from([10, 244, 1, 3])), "only released IPs can be freed");
    }

    #[test]
    fn pod_has_same_offset_in_both_families() {
        for (pod_cidrs, last, addresses) in [
            ("10.244.1.0/24", 254, "10.244.1.7"),
            ("10.244.1.0/24,fd00:0:0:1::/64", 254, "10.244.1.7,fd00:0:0:1::7"),
            ("fd00:0:0:1::/64,10.244.1.0/28", 14, "fd00:0:0:1::7,10.244.1.7"),
            ("fd00:0:0:1::/64", 254, "fd00:0:0:1::7"),
        ] {
            let pod_cidrs: Dual<Cidr> = pod_cidrs.parse().unwrap();
            assert_eq!(offsets(pod_cidrs), 2..last + 1, "{pod_cidrs}");
            assert_eq!(pod_ips(pod_cidrs, ips_at_offset(pod_cidrs, 7).first()).to_string(), addresses);
        }
    }
}
