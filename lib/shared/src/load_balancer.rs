//! Helpers for Services of type `LoadBalancer`, shared by controllers and nodes.

use std::{collections::BTreeSet, net::IpAddr};

use api::{conditions::is_node_ready, net::cidr::Cidr, well_known::SOURCE_RANGES_ANNOTATION};
use client::object;
use k8s_openapi::api::core::v1::{Node, Service};

/// The Service condition whose message lists, comma-separated, the addresses allocated from the built-in load
/// balancer's address pool. Nodes announce only these; the others belong to nodes or to another load balancer.
pub const FROM_POOL_CONDITION: &str = "minik8s.io/FromPool";

/// The Service condition with which the built-in load balancer leaves a Service to another that overwrites its status.
pub const YIELDED_CONDITION: &str = "minik8s.io/Yielded";

/// The MetalLB annotations with which a Service requests an address per family.
pub const REQUEST_ANNOTATIONS: [&str; 2] = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];

const EXCLUDE_FROM_LOAD_BALANCERS_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Each node has a rule for each external address and port of a Service. This allows 60 ports on 1,000 addresses.
const MAX_EXTERNAL_FRONTENDS: usize = 1 << 16;
/// Each rule for a load balancer address has its own copy of the source ranges.
const MAX_SOURCE_RANGE_COPIES: usize = 1 << 21;
/// The bound on ports × source ranges, both of which the Service's editor chooses. This allows 2,600 ranges, such as a
/// country's, on 100 ports.
const MAX_RANGES_TIMES_PORTS: usize = 1 << 18;
/// `externalIPs` × ports may reach this number, or [`MAX_FRONTENDS_PER_ENTRY`] for each of these entries of the spec.
/// It allows 80 addresses on 100 ports.
const SMALL_FRONTEND_COUNT: usize = 8192;
const MAX_FRONTENDS_PER_ENTRY: usize = 16;

/// The clients that may connect to a load balancer. All may if both lists are empty.
pub struct SourceRanges<'s> {
    /// The name of the field or annotation that the ranges were read from.
    pub origin: &'static str,
    pub valid: BTreeSet<Cidr>,
    /// Entries that are not CIDRs. They admit no client.
    pub invalid: Vec<&'s str>,
}

impl SourceRanges<'_> {
    pub fn of(service: &Service) -> SourceRanges<'_> {
        let field = service.spec.as_ref().and_then(|spec| spec.load_balancer_source_ranges.as_deref());
        let annotation = object::annotation(service, SOURCE_RANGES_ANNOTATION).filter(|it| !it.trim().is_empty());
        let (origin, entries): (_, Vec<&str>) = match (field.unwrap_or_default(), annotation) {
            ([], Some(list)) => (SOURCE_RANGES_ANNOTATION, list.split(',').collect()),
            (field, _) => ("spec.loadBalancerSourceRanges", field.iter().map(String::as_str).collect()),
        };
        let mut ranges = SourceRanges { origin, valid: BTreeSet::new(), invalid: Vec::new() };
        for entry in entries {
            match entry.trim().parse() {
                Ok(range) => _ = ranges.valid.insert(range),
                Err(_) => ranges.invalid.push(entry),
            }
        }
        ranges
    }

    pub fn admit_no_client(&self) -> bool {
        self.valid.is_empty() && !self.invalid.is_empty()
    }
}

/// Whether a Service's external addresses would take too many rules. Nodes then serve none of these addresses.
pub fn exceeds_rule_limit(service: &Service, ranges: &SourceRanges<'_>) -> bool {
    let Some(spec) = &service.spec else { return false };
    let (ports, ingress_ip_count) = (spec.ports.as_ref().map_or(0, Vec::len), ingress_ips(service).count());
    let external_ips = spec.external_ips.as_ref().map_or(0, Vec::len);
    (ingress_ip_count + external_ips) * ports > MAX_EXTERNAL_FRONTENDS
        || external_ips * ports > SMALL_FRONTEND_COUNT.max(MAX_FRONTENDS_PER_ENTRY * (external_ips + ports))
        || ports * ranges.valid.len() > MAX_RANGES_TIMES_PORTS
        || (ingress_ip_count.max(1) * ports).saturating_mul(ranges.valid.len()) > MAX_SOURCE_RANGE_COPIES
}

/// Whether the built-in load balancer is responsible for a Service.
pub fn is_managed(service: &Service) -> bool {
    let Some(spec) = &service.spec else { return false };
    // A `loadBalancerClass` selects another implementation.
    spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none() && !is_yielded(service)
}

pub fn is_yielded(service: &Service) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == YIELDED_CONDITION)
}

/// Whether `externalTrafficPolicy` is `Local`.
pub fn is_local(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

/// Whether a node may receive external load balancer traffic.
pub fn is_eligible_node(node: &Node) -> bool {
    is_node_ready(node) && object::label(node, EXCLUDE_FROM_LOAD_BALANCERS_LABEL).is_none()
}

/// Returns the addresses in `status.loadBalancer.ingress`, whichever controller set them.
pub fn ingress_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    ingress.into_iter().flatten().filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
}

/// Returns the ingress addresses that were allocated from the pool.
pub fn pool_ips(service: &Service) -> BTreeSet<IpAddr> {
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let pool_conditions = conditions.filter(|it| it.type_ == FROM_POOL_CONDITION && is_managed(service));
    let listed = pool_conditions.flat_map(|condition| condition.message.split(',')).filter_map(|ip| ip.parse().ok());
    listed.filter(|listed| ingress_ips(service).any(|ip| ip == *listed)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn rule_limit_admits_plausible_services() {
        let address = |n: u16| format!("198.18.{}.{}", n / 256, n % 256);
        for (ips, ports, ranges, expected) in
            [(20, 100, 0, false), (0, 100, 700, false), (100, 100, 0, true), (0, 500, 700, true)]
        {
            let spec = json!({
                "externalIPs": (0..ips).map(address).collect::<Value>(),
                "ports": (1..=ports).map(|port: u16| json!({"port": port})).collect::<Value>(),
                "loadBalancerSourceRanges": (0..ranges).map(|n| address(n) + "/32").collect::<Value>(),
            });
            let service: Service = from_value(json!({"spec": spec})).expect("a Service");
            assert_eq!(exceeds_rule_limit(&service, &SourceRanges::of(&service)), expected, "{ips} {ports} {ranges}");
        }
    }
}
