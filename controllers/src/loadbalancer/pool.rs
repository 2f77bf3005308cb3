//! The load balancer address pool and its allocation.
//!
//! Allocations are recorded only in Service statuses, so there is no other state to lose or free.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
    sync::Arc,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use client::{Key, object};
use k8s_openapi::api::core::v1::Service;
use shared::{
    load_balancer::{REQUEST_ANNOTATIONS, ingress_ips, is_managed, pool_ips},
    port_grant::Grant,
};

use super::{
    grants::{external_ips, foreign_external_ips},
    ports, sharing,
};
use crate::endpoints;

/// Ranges that cannot hold host addresses: unspecified, loopback, multicast, IPv4-mapped, link-local.
const UNUSABLE_RANGES: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/127", "ff00::/8", "::ffff:0:0/96", "fe80::/10"];

/// An inclusive address range. Invariant: both ends have the same family, and `first <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    first: IpAddr,
    last: IpAddr,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    pub ranges: Vec<Range>,
}

/// A Service's address or allocation error, for each family that does not use the node addresses.
pub type Allocations = BTreeMap<Family, Result<IpAddr, String>>;

/// The cluster state that allocation depends on.
pub struct PoolState<'a> {
    pub pool: &'a Pool,
    pub services: &'a [Arc<Service>],
    /// The addresses of nodes and servers.
    pub host_addresses: &'a BTreeSet<IpAddr>,
    pub server_addresses: &'a BTreeSet<IpAddr>,
    /// Whether the Service's namespace may share the addresses of others.
    pub may_share_ports: bool,
}

/// Allocates an address per family: the requested one, else the current one, a shared one, or the first free one.
///
/// A Service keeps its current address if its request cannot be parsed. It also keeps it if this server has no pool for
/// the family, because the status is the only record of the address, and a later leader with a pool could not restore
/// it.
pub fn allocate(service: &Service, state: &PoolState<'_>) -> Allocations {
    let allocation = |family: Family| {
        if !state.pool.has_family(family) {
            return pool_ips(service).into_iter().find(|ip| ip.family() == family).map(Ok);
        }
        let current = || {
            ingress_ips(service)
                .filter(|ip| ip.family() == family)
                .find_map(|ip| state.check_available(service, ip).ok())
        };
        let exhausted = || format!("the pool has no free {} address", family.name());
        Some(
            match requested_addresses(service).map(|requested| requested.into_iter().find(|ip| ip.family() == family)) {
                Ok(Some(ip)) => state.check_available(service, ip),
                Ok(None) => current()
                    .or_else(|| state.first_shared(service, family))
                    .or_else(|| state.first_free(service, family))
                    .ok_or_else(exhausted),
                Err(error) => current().ok_or(error),
            },
        )
    };
    let families =
        endpoints::families(service).into_iter().filter(|_| is_managed(service) && !object::is_deleting(service));
    families.filter_map(|family| Some((family, allocation(family)?))).collect()
}

/// Returns whether a Service has a pool address for each family, none of them among `changed`, and asks for nothing
/// else. Its plan then reads only the other holders of its own addresses, whatever its ports are.
pub fn is_settled(service: &Service, changed: &BTreeSet<IpAddr>) -> bool {
    let held = pool_ips(service);
    endpoints::families(service).into_iter().all(|family| held.iter().any(|ip| Family::of(*ip) == family))
        && ingress_ips(service).all(|ip| held.contains(&ip) && !changed.contains(&ip))
        && requested_addresses(service).is_ok_and(|requested| requested.iter().all(|ip| held.contains(ip)))
        && sharing::key(service).is_none()
        && external_ips(service).is_empty()
        && Grant::of(service).is_none()
}

/// Returns the addresses that a Service requests, at most one per family.
pub fn requested_addresses(service: &Service) -> Result<Vec<IpAddr>, String> {
    let annotated = REQUEST_ANNOTATIONS.into_iter().find_map(|name| Some((name, object::annotation(service, name)?)));
    let specified = || Some(("spec.loadBalancerIP", service.spec.as_ref()?.load_balancer_ip.as_deref()?));
    let Some((source, text)) = annotated.or_else(specified) else { return Ok(Vec::new()) };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let requested =
        parts.map(|part| part.parse().map_err(|_| format!("{part:?} in {source} is not a valid IP address")));
    let requested: Vec<IpAddr> = requested.collect::<Result<_, _>>()?;
    match requested[..] {
        [] | [_] => Ok(requested),
        [first, second] if first.family() != second.family() => Ok(requested),
        _ => Err(format!("{source} names more than one address of a family")),
    }
}

impl PoolState<'_> {
    /// Returns the address if this Service may have it.
    fn check_available(&self, service: &Service, ip: IpAddr) -> Result<IpAddr, String> {
        if !self.pool.contains(ip) {
            return Err(format!("{ip} is not in the pool {}", self.pool));
        }
        // A node can report any address, so its word does not end an allocation.
        let is_allocated = pool_ips(service).contains(&ip);
        if self.server_addresses.contains(&ip) || !is_allocated && self.host_addresses.contains(&ip) {
            return Err(format!("{ip} is the address of a node or server"));
        }
        let is_new = ingress_ips(service).all(|assigned| assigned != ip);
        if is_new && foreign_external_ips(service, self.services, |_| true).contains(&ip) {
            return Err(format!("{ip} is in use by a Service of another namespace"));
        }
        if is_new && self.contested_external_ips(service).contains(&ip) {
            return Err(format!("{ip} is an external IP of another Service with the same port"));
        }
        sharing::conflict(service, ip, self.services, self.may_share_ports).map_or(Ok(ip), Err)
    }

    /// Returns the `externalIPs` at which other Services hold one of this Service's ports.
    fn contested_external_ips(&self, service: &Service) -> BTreeSet<IpAddr> {
        let contested = |other: &Arc<Service>| {
            let grant = Grant::of(other).filter(|grant| ports(service).any(|port| grant.ports.contains(&port)))?;
            (Key::of(&**other) != Key::of(service)).then(|| &grant.external_ips - &pool_ips(other))
        };
        self.services.iter().filter_map(contested).flatten().collect()
    }

    /// Returns the first address of a Service with the same sharing key that this one fits on.
    fn first_shared(&self, service: &Service, family: Family) -> Option<IpAddr> {
        let key = sharing::key(service)?;
        let sharers = self.services.iter().filter(|other| sharing::key(other) == Some(key));
        // Another namespace could otherwise draw the Service to its own address.
        let sharers = sharers.filter(|other| object::namespace(&***other) == object::namespace(service));
        let ips: BTreeSet<IpAddr> = sharers.flat_map(|other| pool_ips(other)).collect();
        ips.into_iter().filter(|ip| ip.family() == family).find_map(|ip| self.check_available(service, ip).ok())
    }

    /// Returns the first address that is neither assigned nor requested. The cost depends on the number of taken
    /// addresses, not on the pool size.
    fn first_free(&self, service: &Service, family: Family) -> Option<IpAddr> {
        let assigned = self.services.iter().flat_map(|service| ingress_ips(service));
        let requested = self
            .services
            .iter()
            .filter(|candidate| is_managed(candidate))
            .flat_map(|candidate| requested_addresses(candidate).unwrap_or_default());
        let mut taken = foreign_external_ips(service, self.services, |_| true);
        taken.extend(self.contested_external_ips(service));
        taken.extend(assigned.chain(requested).chain(self.host_addresses.iter().copied()));
        let ranges = self.pool.ranges.iter().filter(|range| range.first.family() == family);
        ranges.flat_map(|range| range.addresses()).find(|ip| !taken.contains(ip))
    }
}

impl Pool {
    pub fn has_family(&self, family: Family) -> bool {
        self.ranges.iter().any(|range| range.first.family() == family)
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        self.ranges.iter().any(|range| (range.first..=range.last).contains(&ip))
    }
}

impl Range {
    pub fn overlaps(self, network: Cidr) -> bool {
        self.first <= network.last() && network.base() <= self.last
    }

    /// Converts a CIDR, excluding its likely network and broadcast addresses: the first and last of an IPv4 /24, and
    /// the first of an IPv6 /64.
    fn of(network: Cidr) -> Range {
        let (mut first, mut last) = (network.base(), network.last());
        if first == last {
            return Range { first, last };
        }
        let subnet_of = |ip: IpAddr| Cidr::containing(ip, if ip.is_ipv4() { 24 } else { 64 });
        if subnet_of(first).is_some_and(|subnet| subnet.base() == first) {
            first = next(first);
        }
        if let IpAddr::V4(ip) = last
            && subnet_of(last).is_some_and(|subnet| subnet.last() == last)
        {
            last = Ipv4Addr::from_bits(ip.to_bits() - 1).into();
        }
        Range { first, last }
    }

    fn addresses(self) -> impl Iterator<Item = IpAddr> {
        std::iter::successors(Some(self.first), move |ip| (*ip < self.last).then(|| next(*ip)))
    }
}

fn next(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits().saturating_add(1)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits().saturating_add(1)).into(),
    }
}

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Range, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range = match (text.trim().parse(), first.trim().parse::<IpAddr>(), last.trim().parse::<IpAddr>()) {
            (Ok(network), ..) => Range::of(network),
            (_, Ok(first), Ok(last)) if first.family() == last.family() && first <= last => Range { first, last },
            (_, Ok(first), Ok(last)) if first.family() == last.family() => {
                return Err("must begin with the lower address".to_owned());
            }
            _ => {
                return Err("must be such as 192.168.1.240-192.168.1.250, 192.168.1.240/29 or 192.168.1.240".to_owned());
            }
        };
        match UNUSABLE_RANGES.into_iter().find(|network| network.parse().is_ok_and(|network| range.overlaps(network))) {
            Some(network) => Err(format!("no service can be reached at an address of {network}")),
            None => Ok(range),
        }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { write!(f, "{}", self.first) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.ranges.iter().map(Range::to_string).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{merge, time};

    #[test]
    fn parses_ranges() {
        for (text, expected) in [
            ("10.0.0.5", Some("10.0.0.5")),
            ("10.0.0.5 - 10.0.1.7", Some("10.0.0.5-10.0.1.7")),
            ("10.0.0.8/29", Some("10.0.0.8-10.0.0.15")),
            ("10.0.0.0/24", Some("10.0.0.1-10.0.0.254")),
            ("10.0.0.255/32", Some("10.0.0.255")),
            ("fd77::100/120", Some("fd77::100-fd77::1ff")),
            ("fd77::/64", Some("fd77::1-fd77::ffff:ffff:ffff:ffff")),
            ("10.0.0.7-10.0.0.5", None),
            ("10.0.0.5-fd77::1", None),
            ("10.0.0.5-7", None),
            ("0.0.0.0/0", None),
            ("127.0.0.1", None),
            ("fe80::1", None),
            ("", None),
        ] {
            assert_eq!(text.parse::<Range>().ok().map(|range| range.to_string()).as_deref(), expected, "{text}");
        }
    }

    /// An IPv4 Service with this creation time and these addresses.
    fn service(name: &str, created: i64, ingress_addresses: &[&str], patch: Value) -> Arc<Service> {
        let ingress: Vec<Value> = ingress_addresses.iter().map(|ip| json!({"ip": ip})).collect();
        let mut service = json!({
            "metadata": {"name": name, "namespace": "n", "creationTimestamp": time(created)},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"]},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        merge(&mut service, &patch);
        Arc::new(serde_json::from_value(service).expect("a service"))
    }

    #[test]
    fn service_is_settled_only_if_it_has_all_that_it_asks_for() {
        let from_pool = json!({"type": shared::load_balancer::FROM_POOL_CONDITION, "status": "True",
            "reason": "Allocated", "message": "10.0.0.1", "lastTransitionTime": time(0)});
        for (mut patch, changed, expected) in [
            (json!({}), 2, true),
            (json!({}), 1, false),
            (json!({"spec": {"loadBalancerIP": "10.0.0.1"}}), 2, true),
            (json!({"spec": {"loadBalancerIP": "10.0.0.2"}}), 2, false),
            (json!({"spec": {"ipFamilies": ["IPv4", "IPv6"]}}), 2, false),
            (json!({"spec": {"externalIPs": ["192.0.2.1"]}}), 2, false),
        ] {
            patch["status"] = json!({"conditions": [from_pool]});
            let changed = BTreeSet::from([IpAddr::V4(Ipv4Addr::new(10, 0, 0, changed))]);
            assert_eq!(is_settled(&service("a", 0, &["10.0.0.1"], patch.clone()), &changed), expected, "{patch}");
        }
        assert!(!is_settled(&service("waiting", 0, &[], json!({})), &BTreeSet::new()));
    }

    /// Returns a Service's allocations. 10.0.0.3 is a node.
    fn allocated(candidate: &Arc<Service>, pool: &str, others: &[Arc<Service>]) -> String {
        let pool = Pool { ranges: pool.split(',').map(|range| range.parse().expect("a range")).collect() };
        let services = [others, std::slice::from_ref(candidate)].concat();
        let host_addresses = BTreeSet::from([IpAddr::from([10, 0, 0, 3])]);
        let server_addresses = &BTreeSet::new();
        let state = PoolState {
            pool: &pool,
            services: &services,
            host_addresses: &host_addresses,
            server_addresses,
            may_share_ports: false,
        };
        let allocations = allocate(candidate, &state);
        let results =
            allocations.into_values().map(|allocation| allocation.map_or_else(|error| error, |ip| ip.to_string()));
        results.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn allocates_and_keeps_addresses() {
        let requests = |ip: &str| json!({"spec": {"loadBalancerIP": ip}});
        let dual_stack = |annotations: Value| json!({"metadata": {"annotations": annotations}, "spec": {"ipFamilies": ["IPv6", "IPv4"]}});
        // The Service under test is created at 5: after "old" and before the rest.
        let others = [
            service("old", 1, &["10.0.0.1"], json!({})),
            service("young", 9, &["10.0.0.2"], json!({})),
            service("asking", 9, &[], requests("10.0.0.4")),
            service("foreign", 9, &["10.0.0.5"], json!({"spec": {"loadBalancerClass": "other"}})),
        ];
        let from_pool = json!({"type": shared::load_balancer::FROM_POOL_CONDITION, "status": "True", "reason": "Allocated",
            "message": "10.0.0.8", "lastTransitionTime": time(1)});
        let (wide, narrow) = ("10.0.0.1-10.0.0.9,fd77::/64", "10.0.0.1-10.0.0.5");
        for (pool, ingress_addresses, patch, expected) in [
            (wide, &[][..], json!({}), "10.0.0.6"),
            (wide, &["10.0.0.8"], json!({}), "10.0.0.8"),
            (narrow, &[], json!({}), "the pool has no free IPv4 address"),
            ("10.0.0.1,10.0.7.7", &[], json!({}), "10.0.7.7"),
            // The pool changed, or a node now has the address.
            (wide, &["10.0.7.7"], json!({}), "10.0.0.6"),
            (wide, &["10.0.0.3"], json!({}), "10.0.0.6"),
            // The older of two Services keeps a duplicate address.
            (wide, &["10.0.0.1"], json!({}), "10.0.0.6"),
            (wide, &["10.0.0.2"], json!({}), "10.0.0.2"),
            // A request does not take an address from its holder.
            (wide, &["10.0.0.4"], json!({}), "10.0.0.4"),
            (wide, &[], requests("10.0.0.2"), "10.0.0.2 is in use by Service n/young"),
            (wide, &["10.0.0.8"], requests("10.0.0.9"), "10.0.0.9"),
            (wide, &[], requests("10.0.0.3"), "10.0.0.3 is the address of a node or server"),
            (narrow, &[], requests("10.0.0.9"), "10.0.0.9 is not in the pool 10.0.0.1-10.0.0.5"),
            (wide, &[], requests("ten"), "\"ten\" in spec.loadBalancerIP is not a valid IP address"),
            (wide, &["10.0.0.8"], requests("ten"), "10.0.0.8"),
            (wide, &[], requests("10.0.0.6,10.0.0.7"), "spec.loadBalancerIP names more than one address of a family"),
            // This server has no pool for that family.
            ("fd77::/64", &["10.0.0.8"], json!({"status": {"conditions": [from_pool]}}), "10.0.0.8"),
            ("fd77::/64", &["10.0.0.3"], json!({}), ""),
            (wide, &[], dual_stack(json!({})), "10.0.0.6; fd77::1"),
            (narrow, &["10.0.0.2"], dual_stack(json!({})), "10.0.0.2"),
            (wide, &[], dual_stack(json!({"metallb.io/loadBalancerIPs": "fd77::7, 10.0.0.7"})), "10.0.0.7; fd77::7"),
            (wide, &[], dual_stack(json!({"metallb.universe.tf/loadBalancerIPs": "fd77::7"})), "10.0.0.6; fd77::7"),
            (wide, &["10.0.0.8"], json!({"spec": {"type": "NodePort"}}), ""),
            (wide, &["10.0.0.8"], json!({"metadata": {"deletionTimestamp": time(6)}}), ""),
            (wide, &[], json!({"spec": {"loadBalancerClass": "other"}}), ""),
        ] {
            assert_eq!(
                allocated(&service("candidate", 5, ingress_addresses, patch.clone()), pool, &others),
                expected,
                "{pool} {ingress_addresses:?} {patch}"
            );
        }
    }

    #[test]
    fn neither_node_nor_other_namespace_takes_address_in_use() {
        let with_condition = |namespace: &str, type_: &str, message: &str| {
            let condition = json!({"type": type_, "status": "True", "reason": "R", "message": message, "lastTransitionTime": time(1)});
            json!({"metadata": {"namespace": namespace}, "status": {"conditions": [condition]}})
        };
        let pool = "10.0.0.1-10.0.0.9";
        let from_pool = with_condition("n", shared::load_balancer::FROM_POOL_CONDITION, "10.0.0.3");
        assert_eq!(allocated(&service("holder", 5, &["10.0.0.3"], from_pool), pool, &[]), "10.0.0.3");
        let others = [
            service("external", 9, &[], with_condition("other", shared::port_grant::CONDITION, "TCP/80 at 10.0.0.1")),
            service("balancer", 9, &["10.0.0.2"], json!({"metadata": {"namespace": "other"}})),
        ];
        let own = [service("own", 9, &[], with_condition("n", shared::port_grant::CONDITION, "TCP/80 at 10.0.0.1"))];
        for (port, expected) in [(80, "10.0.0.2"), (81, "10.0.0.1")] {
            let new = service("new", 5, &[], json!({"spec": {"ports": [{"port": port}]}}));
            assert_eq!(allocated(&new, pool, &own), expected);
        }
        assert_eq!(allocated(&service("new", 5, &[], json!({})), pool, &others), "10.0.0.4");
        for ip in ["10.0.0.1", "10.0.0.2"] {
            let asking = service("old", 5, &[], json!({"spec": {"loadBalancerIP": ip}}));
            assert_eq!(allocated(&asking, pool, &others), format!("{ip} is in use by a Service of another namespace"));
        }
    }
}
