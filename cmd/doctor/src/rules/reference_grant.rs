//! A route leads the built-in ingress into another namespace, which has no ReferenceGrant for it.

use std::{cell::LazyCell, collections::HashMap, net::IpAddr};

use api::well_known::SERVICE_NAME_LABEL;
use shared::{network_policy::MANAGED_BY, views::endpoint_slice::SELECTOR_MANAGER};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::{Index, Resolved},
    text,
    views::{View, network::Service},
};

const CRD: &str = "referencegrants.gateway.networking.k8s.io";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let owners = LazyCell::new(|| owners(index));
    let manual = LazyCell::new(|| manual_endpoints(index));
    // The first Service at an address, unless any of them is open to the namespace.
    let closed_at = |from: &str, ip: IpAddr| {
        let services = owners.get(&ip)?;
        services.first().copied().filter(|_| !services.iter().any(|service| index.is_granted(from, service)))
    };
    for call in index.ingress_calls() {
        let (route, service) = (call.backend.route, call.service);
        if let Some(from) = &call.auth_from
            && !index.is_granted(from, service)
            && has_ingress_policy(index, service.namespace())
        {
            let cause = "The auth server is in a namespace that has a NetworkPolicy";
            diagnosis.report(problem(index, route, cause, from, service));
        }
        let from = service.namespace();
        let closed = match index.resolve_alias(service) {
            Some(Resolved::Address(ip)) => closed_at(from, ip),
            Some(Resolved::Service(target)) if !index.is_granted(from, target) => Some(target),
            Some(Resolved::Service(target)) => {
                let ips = manual.get(&(target.namespace(), target.name()));
                ips.into_iter().flatten().find_map(|ip| closed_at(target.namespace(), *ip))
            }
            None => None,
        };
        if let Some(target) = closed {
            let cause = "The ingress refuses this Service, because it leads into another namespace";
            diagnosis.report(problem(index, service.id(), cause, from, target).affects([route]).seen_by(route));
        }
    }
}

fn problem<'a>(index: &Index<'a>, object: Id<'a>, cause: &str, from: &str, target: &Service) -> Problem<'a> {
    let cluster = index.cluster;
    let lacks_crd = cluster.crds.is_missing("", CRD);
    Problem::new(object, format!("{cause}: no ReferenceGrant opens {} to {from}", target.id().to_ref()))
        .evidence(&format!(
            "Create a ReferenceGrant in the namespace {} with the spec {{from: [{{group: \"\", kind: Service, \
             namespace: {from}}}], to: [{{group: \"\", kind: Service, name: {}}}]}}",
            target.namespace(),
            target.name()
        ))
        .evidence(if lacks_crd { "Install the Gateway API's CRD for ReferenceGrants first" } else { "" })
        .suspected_if(!lacks_crd && !cluster.reference_grants.covers(target.namespace()))
        .next(text::kubectl("get -o yaml", object))
}

fn has_ingress_policy(index: &Index<'_>, namespace: &str) -> bool {
    let mut policies = index.cluster.network_policies.in_namespace(namespace);
    policies.any(|policy| policy.spec.policy_types.iter().any(|direction| direction == "Ingress"))
}

/// Returns the Services by their cluster IPs, and by the addresses of their pods.
fn owners<'a>(index: &Index<'a>) -> HashMap<IpAddr, Vec<&'a Service>> {
    let mut owners = HashMap::<_, Vec<_>>::new();
    for service in index.cluster.services.iter() {
        let groups = index.backends(service).into_iter().filter(|group| !group.spec.host_network);
        let pod_ips = groups.flat_map(|group| &group.pods).map(|pod| &pod.status.pod_ip);
        for ip in pod_ips.chain([&service.spec.cluster_ip]).filter_map(|ip| ip.parse().ok()) {
            owners.entry(ip).or_default().push(service);
        }
    }
    owners
}

/// Returns the endpoints that no selector has chosen, by the namespace and name of their Service.
fn manual_endpoints<'a>(index: &Index<'a>) -> HashMap<(&'a str, &'a str), Vec<IpAddr>> {
    let mut endpoints = HashMap::<_, Vec<_>>::new();
    for slice in index.cluster.endpoint_slices.iter() {
        let labels = &slice.metadata.labels;
        let Some(service) = labels.get(SERVICE_NAME_LABEL) else { continue };
        if labels.get(MANAGED_BY).is_none_or(|manager| manager != SELECTOR_MANAGER) {
            let ips = slice.endpoints.iter().flatten().filter_map(|it| it.addresses.first()?.parse::<IpAddr>().ok());
            endpoints.entry((slice.namespace(), service.as_str())).or_default().extend(ips);
        }
    }
    endpoints
}
