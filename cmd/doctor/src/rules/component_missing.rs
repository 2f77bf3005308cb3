//! A built-in component is disabled, and no known program does its job.

use api::components::{Component, NAMESPACE};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    views::{View, network::Service},
};

/// The images of programs that can serve Services, by settings that the doctor does not read.
const OPTIONAL_PROXIES: [&str; 4] = ["calico-node", "kube-router", "antrea-agent-ubuntu", "kube-ovn"];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    let problem = |component: Component, cause: &str| {
        let advice = format!("Install a replacement, or start the servers without {}", component.flag());
        Problem::new(Id::core("Namespace", "", NAMESPACE), cause).warning().evidence(&advice)
    };
    if index.lacks_policy_engine() && !cluster.network_policies.is_empty() {
        let problem = problem(Component::NetworkPolicy, "No known program enforces the NetworkPolicies");
        diagnosis.report(problem.affects(cluster.network_policies.live().map(View::id)));
    }
    let has_proxy = index.other_service_proxy().is_some() || index.node_agent(&OPTIONAL_PROXIES).is_some();
    if index.is_disabled(Component::KubeProxy) && index.knows_replacements() && !has_proxy {
        let problem = problem(Component::KubeProxy, "No known program proxies the Services");
        diagnosis.report(problem.affects(cluster.services.live().map(View::id)));
    }
    let is_dns = |service: &Service| service.spec.ports.iter().any(|port| port.port == 53);
    if index.is_disabled(Component::Dns) && cluster.services.covers("") && !cluster.services.live().any(is_dns) {
        diagnosis.report(problem(Component::Dns, "No Service answers the pods' DNS queries"));
    }
}
