//! Selects the endpoints that a headless Service's records omit because their nodes do not respond. Pure.

use std::{collections::BTreeSet, net::IpAddr};

use api::net::ip_family::Family;
use shared::avoided_nodes::AvoidedNodes;
use shared::views::{
    endpoint_slice::{Endpoint, EndpointSlice},
    service::Service,
};

/// Returns the addresses to omit from an answer that is built from `slices`. These are never all of an IP family.
pub fn omitted_ips(service: &Service, slices: &[&EndpointSlice], avoided: &AvoidedNodes) -> BTreeSet<IpAddr> {
    let mut omitted = BTreeSet::new();
    // Such a Service lists the members of a cluster. If each side of a partition saw only its own, it could form
    // a cluster by itself.
    if avoided.is_empty() || service.publishes_not_ready_addresses {
        return omitted;
    }
    for family in [Family::V4, Family::V6] {
        let mut endpoints: Vec<&Endpoint> =
            slices.iter().filter(|slice| slice.family == Some(family)).flat_map(|slice| slice.ready()).collect();
        omitted.extend(endpoints.iter().copied().flat_map(Endpoint::ips));
        avoided.retain_reachable(&mut endpoints, |endpoint| endpoint.node());
        for ip in endpoints.into_iter().flat_map(Endpoint::ips) {
            omitted.remove(&ip);
        }
    }
    omitted
}
