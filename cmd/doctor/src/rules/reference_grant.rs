//! A route leads the built-in ingress into another namespace, which has no ReferenceGrant for it.

mod addresses;

use std::{cell::LazyCell, net::SocketAddr};

use self::addresses::{Addresses, Refusal, Target};
use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::{Index, IngressCall, Resolved},
    text,
    views::{Port, View, network::Service},
};

const CRD: &str = "referencegrants.gateway.networking.k8s.io";
const CRD_ADVICE: &str = "Install the Gateway API's CRDs first: `kubectl apply --server-side -f \
    https://github.com/kubernetes-sigs/gateway-api/releases/download/v1.6.3/standard-install.yaml`";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let addresses = LazyCell::new(|| Addresses::new(index));
    for call in index.ingress_calls() {
        let (route, service) = (call.backend.route, call.service);
        if let Some(from) = &call.auth_from
            && !index.is_granted(from, service)
            && has_ingress_policy(index, service.namespace())
        {
            let cause = "The auth server is in a namespace that has a NetworkPolicy";
            diagnosis.report(missing_grant(index, route, cause, from, service));
        }
        let refusal = if service.spec.r#type == "ExternalName" {
            check_alias(index, &addresses, &call)
        } else {
            call.backend.service_port(service).and_then(|port| addresses.check_endpoints(service, port))
        };
        if let Some(Refusal { from, target, evidence }) = refusal {
            let cause = "The ingress refuses this Service, because it leads into another namespace";
            let problem = match target {
                Target::Service(target) => missing_grant(index, service.id(), cause, from, target),
                Target::Port(pod, port) => unlisted_port(index, service.id(), from, index.top_owner(pod), port),
            };
            diagnosis.report(problem.evidence(&evidence).affects([route]).seen_by(route));
        }
    }
}

fn check_alias<'a>(index: &Index<'a>, addresses: &Addresses<'_, 'a>, call: &IngressCall<'a>) -> Option<Refusal<'a>> {
    let from = call.service.namespace();
    let protocol = if call.backend.route.kind == "UDPRoute" { "UDP" } else { "TCP" };
    // Such a Service need not list its ports.
    let number = match (call.backend.service_port(call.service), &call.backend.port) {
        (Some(port), _) => match port.target() {
            Port::Number(number) => number,
            Port::Name(_) => port.port,
        },
        (None, Port::Number(number)) => *number,
        (None, Port::Name(_)) => return None,
    };
    let check = |ip| addresses.check_alias(from, SocketAddr::new(ip, number), protocol);
    let target = match index.resolve_alias(call.service)? {
        Resolved::Address(ip) => return check(ip),
        Resolved::Service(target) => target,
    };
    // The name of a headless Service resolves to its pods.
    let groups = index.backends(target).into_iter().filter(|_| target.is_headless());
    let pod_ips = Vec::from_iter(groups.flat_map(|it| &it.pods).filter_map(|pod| pod.status.pod_ip.parse().ok()));
    if !pod_ips.is_empty() {
        return pod_ips.into_iter().find_map(check);
    }
    if !index.is_granted(from, target) {
        return Some(Refusal { from, target: Target::Service(target), evidence: String::new() });
    }
    let port = target.spec.ports.iter().find(|port| port.port == number && port.protocol == protocol)?;
    addresses.check_endpoints(target, port)
}

fn missing_grant<'a>(index: &Index<'a>, object: Id<'a>, cause: &str, from: &str, target: &Service) -> Problem<'a> {
    let cluster = index.cluster;
    let lacks_crd = cluster.crds.is_missing("", CRD);
    Problem::new(object, format!("{cause}: no ReferenceGrant opens {} to {from}", target.id().to_ref()))
        .evidence(&grant_advice(from, target.namespace(), target.name()))
        .evidence(if lacks_crd { CRD_ADVICE } else { "" })
        .suspected_if(!lacks_crd && !cluster.reference_grants.covers(target.namespace()))
        .next(text::kubectl("get -o yaml", object))
}

fn unlisted_port<'a>(index: &Index<'a>, service: Id<'a>, from: &str, workload: Id<'_>, port: u16) -> Problem<'a> {
    let namespace = workload.namespace;
    let cause = format!(
        "The ingress refuses this Service, because it leads to port {port} of {}, which no Service has as its target",
        workload.to_ref()
    );
    let grant = if namespace == from { String::new() } else { grant_advice(from, namespace, "SERVICE") };
    Problem::new(service, cause)
        .evidence(&format!("Create a Service in the namespace {namespace} with the targetPort {port} for these pods"))
        .evidence(&grant)
        .evidence(if namespace != from && index.cluster.crds.is_missing("", CRD) { CRD_ADVICE } else { "" })
        .next(text::kubectl("get -o yaml", service))
}

fn grant_advice(from: &str, namespace: &str, service: &str) -> String {
    format!(
        "Create a ReferenceGrant in the namespace {namespace} with the spec {{from: [{{group: \"\", kind: Service, \
         namespace: {from}}}], to: [{{group: \"\", kind: Service, name: {service}}}]}}"
    )
}

fn has_ingress_policy(index: &Index<'_>, namespace: &str) -> bool {
    let mut policies = index.cluster.network_policies.in_namespace(namespace);
    policies.any(|policy| policy.spec.policy_types.iter().any(|direction| direction == "Ingress"))
}
