//! A built-in component runs beside a program that does the same job.

use api::{components::Component, net::dns_service};
use shared::load_balancer::YIELDED_CONDITION;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    let proxy = index.other_service_proxy();
    let engine = index.other_policy_engine().filter(|_| !cluster.network_policies.is_empty());
    let dns = cluster.services.get(dns_service::NAMESPACE, dns_service::NAME).filter(|it| it.selects_pods());
    for (component, rival, cause) in [
        (Component::KubeProxy, proxy.map(View::id), "The DaemonSet and the built-in Service proxy both serve Services"),
        (Component::NetworkPolicy, engine.map(View::id), "The DaemonSet and the agents both enforce NetworkPolicies"),
        (Component::Dns, dns.map(View::id), "The built-in cluster DNS answers the pods' queries, not this Service"),
    ] {
        if let Some(rival) = rival.filter(|_| index.is_enabled(component)) {
            let advice = format!("Start the servers with {}", component.flag());
            diagnosis.report(Problem::new(rival, cause).warning().evidence(&advice));
        }
    }
    for service in cluster.services.live() {
        let Some(condition) = service.status.conditions.if_true(YIELDED_CONDITION) else { continue };
        let problem = Problem::new(service.id(), "Two load balancers assign addresses to the Service")
            .evidence(&condition.message)
            .evidence("If the other one is gone, change the Service's type to NodePort and back");
        diagnosis.report(problem.warning());
    }
}
