//! A LoadBalancer Service has no address.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{
        View,
        network::{Service, ServicePort},
    },
};

const ASSIGNMENT_SECONDS: i64 = 5;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let is_pending = |it: &&Service| it.spec.r#type == "LoadBalancer" && it.status.load_balancer.ingress.is_empty();
    for service in index.cluster.services.live().filter(is_pending) {
        let created = service.metadata.creation_timestamp;
        let event = index.last_warning(service, &["SyncLoadBalancerFailed"]);
        let message = event.map_or("", |event| &event.message);
        let detail = match (&service.spec.load_balancer_class, port_holder(index, service)) {
            _ if event.is_none() && index.age(created) < ASSIGNMENT_SECONDS => continue,
            (Some(class), _) => format!(": no controller has handled its loadBalancerClass {class:?}"),
            (_, Some(other)) => format!(": Service {}/{} already uses its port", other.namespace(), other.name()),
            // With `externalTrafficPolicy: Local`, the addresses are those of the nodes with ready pods.
            _ if event.is_none() && index.ready_backend(service).is_none() => continue,
            _ => String::new(),
        };
        let problem = Problem::new(service.id(), format!("The LoadBalancer has no external address{detail}"));
        diagnosis.report(
            problem.evidence(message).evidence(&format!("It was created {} ago", index.elapsed(created))).next_edit(),
        );
    }
}

/// Returns the Service that has a port which this one was refused. Events name no Service of another namespace.
fn port_holder<'a>(index: &Index<'a>, service: &Service) -> Option<&'a Service> {
    service.status.conditions.if_false(shared::port_grant::CONDITION)?;
    let is_wanted = |port: &ServicePort| {
        service.spec.ports.iter().any(|wanted| wanted.port == port.port && wanted.protocol == port.protocol)
    };
    index.cluster.services.live().find(|other| other.uses_node_addresses() && other.spec.ports.iter().any(is_wanted))
}
