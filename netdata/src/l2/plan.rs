//! Selects this node's link and election role for each pool IP. Pure.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use api::net::{cidr::Cidr, ip_family::Family};
use client::{Key, object};
use k8s_openapi::api::core::v1::Node;
use shared::{
    load_balancer::is_eligible_node,
    views::{
        endpoint_slice::EndpointSlice,
        service::{Service, TrafficPolicy},
    },
};

use super::{election::Role, packets::Mac};
use crate::podnet::links::Address;

/// The host's addresses and interfaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    pub addresses: Vec<Address>,
    /// The Ethernet interfaces that have a carrier, by their index.
    pub macs: BTreeMap<u32, Mac>,
}

/// An interface, in one family of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub index: u32,
    pub mac: Mac,
    pub family: Family,
}

pub struct Input<'a> {
    pub host: &'a Host,
    /// `None` if the Node was deleted.
    pub node: Option<&'a Node>,
    pub services: &'a [Arc<Service>],
    pub slices: &'a [Arc<EndpointSlice>],
}

pub fn plan(Input { host, node, services, slices }: &Input<'_>) -> BTreeMap<Link, BTreeMap<IpAddr, Role>> {
    let eligible_name = node.filter(|node| is_eligible_node(node)).map(object::name);
    let local_endpoints =
        slices.iter().filter(|slice| slice.ready().any(|it| eligible_name.is_some() && it.node() == eligible_name));
    let local_endpoints: BTreeSet<(Key, Family)> =
        local_endpoints.filter_map(|slice| Some((slice.service()?, slice.family?))).collect();
    let ready_slices = slices.iter().filter(|slice| slice.ready().next().is_some());
    let any_endpoints: BTreeSet<(Key, Family)> =
        ready_slices.filter_map(|slice| Some((slice.service()?, slice.family?))).collect();
    let mut services_by_ip = BTreeMap::<IpAddr, Vec<&Service>>::new();
    for service in services.iter() {
        for ip in &service.pool_ips {
            services_by_ip.entry(*ip).or_default().push(service);
        }
    }
    let mut links = BTreeMap::<Link, BTreeMap<IpAddr, Role>>::new();
    for (ip, sharers) in services_by_ip {
        let Some(link) = host.link(ip) else { continue };
        let key = |service: &Service| (service.identity.key.clone(), link.family);
        let can_serve =
            |it: &Service| it.external_traffic == TrafficPolicy::Cluster || local_endpoints.contains(&key(it));
        // A Service that no node can serve must not take a shared address from the others.
        let is_candidate = eligible_name.is_some()
            && sharers.iter().any(|service| can_serve(service))
            && sharers.iter().all(|service| can_serve(service) || !any_endpoints.contains(&key(service)));
        links.entry(link).or_default().insert(ip, if is_candidate { Role::Candidate } else { Role::Observer });
    }
    links
}

/// Returns the pool IPs outside all of this node's subnets, which suggest a misconfigured pool. To avoid one warning
/// per node, the result is empty unless this is the first eligible node by name.
pub fn off_subnet(host: &Host, services: &[Arc<Service>], node_name: &str, nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    let is_first =
        nodes.iter().filter(|node| is_eligible_node(node)).map(|node| object::name(&**node)).min() == Some(node_name);
    let pool_ips = services
        .iter()
        .filter(|_| is_first && !host.addresses.is_empty())
        .flat_map(|service| service.pool_ips.iter().copied());
    pool_ips.filter(|ip| host.same_subnet(*ip).next().is_none()).collect()
}

impl Host {
    /// Returns the link whose subnet contains `ip`, or `None` for the host's own addresses, for which the kernel
    /// responds.
    pub fn link(&self, ip: IpAddr) -> Option<Link> {
        let candidates = self
            .same_subnet(ip)
            .filter_map(|address| Some((Reverse(address.prefix), address.index, *self.macs.get(&address.index)?)));
        let (_, index, mac) = candidates.min().filter(|_| self.addresses.iter().all(|address| address.ip != ip))?;
        Some(Link { index, mac, family: Family::of(ip) })
    }

    /// Returns the host addresses whose subnets contain `ip`.
    pub fn same_subnet(&self, ip: IpAddr) -> impl Iterator<Item = &Address> {
        self.addresses
            .iter()
            .filter(move |address| Cidr::containing(address.ip, address.prefix).is_some_and(|it| it.contains(ip)))
    }
}

#[cfg(test)]
mod tests {
    use api::well_known::SERVICE_NAME_LABEL;
    use serde_json::{Value, from_value, json};
    use shared::load_balancer::FROM_POOL_CONDITION;

    use super::*;

    /// Returns the link index and role of node `a`, which has an IPv4 endpoint, for a Service with the load balancer IP
    /// `ip`. `allocated_ip` is the IP that the Service's condition lists as allocated from the pool.
    fn link_and_role(ip: &str, allocated_ip: &str, spec: &Value, node: &Value) -> Option<(u32, Role)> {
        // Link index, address and prefix. Link 4 is missing from `macs`, so it is down.
        let addresses = [(2, "10.0.0.1", 16), (2, "fd77::1", 64), (3, "10.0.3.1", 24), (4, "10.4.0.1", 24)];
        let addresses = addresses.map(|(index, ip, prefix)| Address { index, ip: ip.parse().unwrap(), prefix });
        let host = Host { addresses: addresses.into(), macs: [(2, [2; 6]), (3, [4; 6])].into() };
        let condition = json!({"type": FROM_POOL_CONDITION, "status": "True", "reason": "Allocated", "message": allocated_ip,
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let service = json!({"metadata": {"name": "web", "namespace": "n"}, "spec": spec,
            "status": {"loadBalancer": {"ingress": [{"ip": ip}]}, "conditions": [condition]}});
        let slice = json!({"metadata": {"namespace": "n", "labels": {SERVICE_NAME_LABEL: "web"}}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.244.0.2"], "nodeName": "a"}]});
        let node: Option<Node> = from_value(node.clone()).unwrap();
        let (services, slices) = ([Arc::new(from_value(service).unwrap())], [Arc::new(from_value(slice).unwrap())]);
        let links = plan(&Input { host: &host, node: node.as_ref(), services: &services, slices: &slices });
        let nodes = Vec::from_iter(node.map(Arc::new));
        let is_off_subnet = |name| !off_subnet(&host, &services, name, &nodes).is_empty();
        assert_eq!((is_off_subnet("a"), is_off_subnet("b")), (ip.starts_with("10.5."), false), "{ip}");
        links.into_iter().next().map(|(link, roles)| (link.index, roles[&ip.parse().unwrap()]))
    }

    #[test]
    fn announcer_of_shared_address_can_serve_all_its_services() {
        let ip = IpAddr::from([10, 0, 0, 9]);
        let address = Address { index: 2, ip: [10, 0, 0, 1].into(), prefix: 24 };
        let host = Host { addresses: vec![address], macs: [(2, [2; 6])].into() };
        let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let node: Node = from_value(node).unwrap();
        let service = |policy: &str| {
            let service = json!({"metadata": {"name": policy}, "spec": {"externalTrafficPolicy": policy}});
            Arc::new(Service { pool_ips: [ip].into(), ..from_value(service).unwrap() })
        };
        let slice = |node: &str| -> Arc<EndpointSlice> {
            let slice = json!({"metadata": {"labels": {SERVICE_NAME_LABEL: "Local"}}, "addressType": "IPv4",
                "endpoints": [{"addresses": ["10.244.0.2"], "nodeName": node}]});
            Arc::new(from_value(slice).unwrap())
        };
        for (pod_node, expected) in [(Some("a"), Role::Candidate), (Some("b"), Role::Observer), (None, Role::Candidate)]
        {
            for policies in [["Local", "Cluster"], ["Cluster", "Local"]] {
                let services = policies.map(service);
                let slices = Vec::from_iter(pod_node.map(slice));
                let links = plan(&Input { host: &host, node: Some(&node), services: &services, slices: &slices });
                assert_eq!(links[&host.link(ip).unwrap()][&ip], expected, "{pod_node:?} {policies:?}");
            }
        }
    }

    #[test]
    fn selects_link_and_role_for_pool_ips() {
        let node = |ready: &str, labels: Value| json!({"metadata": {"name": "a", "labels": labels}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let (ready, unready) = (node("True", json!({})), node("Unknown", json!({})));
        let excluded = node("True", json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}));
        let cluster_policy = json!({"type": "LoadBalancer"});
        let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"});
        let foreign = json!({"type": "LoadBalancer", "loadBalancerClass": "other"});
        for (ip, spec, node, expected) in [
            ("10.0.0.9", &cluster_policy, &ready, Some((2, Role::Candidate))),
            ("fd77::9", &cluster_policy, &ready, Some((2, Role::Candidate))),
            ("10.0.3.9", &cluster_policy, &ready, Some((3, Role::Candidate))),
            ("10.0.0.9", &local, &ready, Some((2, Role::Candidate))),
            ("fd77::9", &local, &ready, Some((2, Role::Observer))),
            ("10.0.0.9", &cluster_policy, &unready, Some((2, Role::Observer))),
            ("10.0.0.9", &cluster_policy, &excluded, Some((2, Role::Observer))),
            ("10.0.0.9", &cluster_policy, &Value::Null, Some((2, Role::Observer))),
            ("10.0.0.9", &foreign, &ready, None),
            // On a link that is down, on no link, and the host's own address.
            ("10.4.0.9", &cluster_policy, &ready, None),
            ("10.5.0.9", &cluster_policy, &ready, None),
            ("10.0.3.1", &cluster_policy, &ready, None),
        ] {
            assert_eq!(link_and_role(ip, ip, spec, node), expected, "{ip} {spec} {node}");
        }
        assert_eq!(
            link_and_role("10.0.0.2", "fd77::9", &cluster_policy, &ready),
            None,
            "another node's address is not from the pool"
        );
    }
}
