//! A NetworkPolicy keeps the built-in ingress from a route's backend, mirror or auth server.

use api::components::Component;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::{Index, IngressCall, Resolved},
    policies::{Destination, Policies},
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    // Another policy engine lets a node reach its own pods.
    let is_exempt = index.is_disabled(Component::NetworkPolicy) && cluster.nodes.iter().len() <= 1;
    if cluster.network_policies.is_empty() || index.lacks_policy_engine() || is_exempt {
        return;
    }
    let policies = Policies::new(index);
    for call in index.ingress_calls() {
        if let Some(problem) = problem(index, &policies, &call) {
            diagnosis.report(problem);
        }
    }
}

fn problem<'a>(index: &Index<'a>, policies: &Policies<'_, 'a>, call: &IngressCall<'a>) -> Option<Problem<'a>> {
    let Resolved::Service(service) = index.resolve_alias(call.service)? else { return None };
    let port = call.backend.service_port(service)?;
    let (policy, to) = index.backends(service).into_iter().find_map(|group| {
        let pod = *group.pods.first()?;
        let to = Destination {
            group,
            pod,
            port: pod.port_number(&port.target(), &port.protocol)?,
            protocol: &port.protocol,
        };
        Some((policies.blocking_ingress(to)?, to))
    })?;
    let route = call.backend.route;
    let problem =
        Problem::new(policy.id(), format!("The NetworkPolicy blocks the ingress from Service {}", service.name()))
            .evidence(&format!(
                "{} leads to port {}/{} of pods with the labels {:?}",
                route.to_ref(),
                to.port,
                to.protocol,
                text::labels(&service.spec.selector)
            ))
            .evidence(&format!(
                "Add the ingress rule {{from: [namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: \
             kube-system}}}}], ports: [{{port: {}, protocol: {}}}]}}",
                to.port, to.protocol
            ));
    Some(problem.field("spec.ingress").affects([service.id(), route]).next_edit().seen_by(route))
}
