//! A LoadBalancer Service or a Gateway has no external address, or not the requested one.

use std::net::IpAddr;

use api::components::Component;
use shared::load_balancer::REQUEST_ANNOTATIONS;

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
    check_pending(index, diagnosis);
    for service in index.cluster.services.live().filter(|service| service.spec.load_balancer_class.is_none()) {
        if let Some(problem) = gateway_problem(service).or_else(|| request_problem(service)) {
            diagnosis.report(problem.warning().next_edit());
        }
    }
}

fn check_pending<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let is_pending = |it: &&Service| it.spec.r#type == "LoadBalancer" && it.status.load_balancer.ingress.is_empty();
    for service in index.cluster.services.live().filter(is_pending) {
        let created = service.metadata.creation_timestamp;
        let is_disabled = service.spec.load_balancer_class.is_none() && index.is_disabled(Component::LoadBalancer);
        // The events of the built-in load balancer outlast it.
        let event = index.last_warning(service, &["SyncLoadBalancerFailed"]).filter(|_| !is_disabled);
        let message = event.map_or("", |event| &event.message);
        let detail = match (&service.spec.load_balancer_class, port_holder(index, service)) {
            _ if event.is_none() && index.age(created) < ASSIGNMENT_SECONDS => continue,
            (Some(class), _) => format!(": no controller has handled its loadBalancerClass {class:?}"),
            _ if is_disabled => ": the built-in load balancer is disabled, and no other has assigned one".to_owned(),
            (_, Some(other)) => format!(": Service {}/{} already uses its port", other.namespace(), other.name()),
            // With `externalTrafficPolicy: Local`, the addresses are those of the nodes with ready pods.
            _ if event.is_none() && index.ready_backend(service).is_none() => continue,
            _ => String::new(),
        };
        let problem = address_problem(service, &format!("has no external address{detail}"));
        diagnosis.report(
            problem.evidence(message).evidence(&format!("It was created {} ago", index.elapsed(created))).next_edit(),
        );
    }
}

/// Reports on the Gateway if the Service is generated from one, because edits of such a Service are reverted.
fn address_problem<'a>(service: &'a Service, symptom: &str) -> Problem<'a> {
    match service.controller().filter(|owner| owner.kind == "Gateway") {
        Some(gateway) => Problem::new(gateway, format!("The Gateway {symptom}")).affects([service.id()]),
        None => Problem::new(service.id(), format!("The LoadBalancer {symptom}")),
    }
}

/// Checks a built-in Gateway by its Service, which has no selector.
fn gateway_problem(service: &Service) -> Option<Problem<'_>> {
    let gateway = service.controller().filter(|owner| owner.kind == "Gateway" && !service.selects_pods())?;
    let cause = match (service.spec.r#type.as_str(), unmet_request(service)) {
        ("NodePort", _) => "The Gateway has only a cluster IP, because its port or hostname is in use".to_owned(),
        ("ClusterIP", Some(address)) => format!("The Gateway does not have its requested address {address}"),
        _ => return None,
    };
    let advice = "With --load-balancer-pool, set minik8s.io/pool-address: \"true\" in spec.infrastructure.annotations";
    Some(Problem::new(gateway, cause).evidence(advice))
}

fn request_problem(service: &Service) -> Option<Problem<'_>> {
    let address = unmet_request(service).filter(|_| !service.status.load_balancer.ingress.is_empty())?;
    let problem = address_problem(service, &format!("does not have its requested address {address}"));
    Some(problem.evidence("The address must be free, in the servers' --load-balancer-pool, and of the right IP family"))
}

/// Returns a requested address that the status lacks.
fn unmet_request(service: &Service) -> Option<&str> {
    let annotated = REQUEST_ANNOTATIONS.into_iter().find_map(|name| service.metadata.annotations.get(name));
    let mut requested = annotated.unwrap_or(&service.spec.load_balancer_ip).split(',').map(str::trim);
    let is_assigned = |ip: IpAddr| service.status.load_balancer.ingress.iter().any(|it| it.ip.parse() == Ok(ip));
    requested.find(|address| !address.is_empty() && !address.parse().is_ok_and(is_assigned))
}

/// Returns the Service that has a port which this one was refused. Events name no Service of another namespace.
fn port_holder<'a>(index: &Index<'a>, service: &Service) -> Option<&'a Service> {
    service.status.conditions.if_false(shared::port_grant::CONDITION)?;
    let is_wanted = |port: &ServicePort| {
        service.spec.ports.iter().any(|wanted| wanted.port == port.port && wanted.protocol == port.protocol)
    };
    index.cluster.services.live().find(|other| other.uses_node_addresses() && other.spec.ports.iter().any(is_wanted))
}
