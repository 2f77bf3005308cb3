//! A Gateway or route refers to a class or Gateway that does not exist, or its controller rejects it.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let (classes, gateways) = (&index.cluster.gateway_classes, &index.cluster.gateways);
    for gateway in gateways.live().filter(|gateway| classes.is_missing("", &gateway.spec.gateway_class_name)) {
        let problem =
            Problem::new(gateway.id(), format!("GatewayClass {:?} does not exist", gateway.spec.gateway_class_name));
        diagnosis.report(problem.evidence(&format!("GatewayClasses: {}", classes.names(""))).next_edit());
    }
    for (route, Id { namespace, name, .. }) in index.parent_gateways() {
        if gateways.is_missing(namespace, name) {
            let problem = Problem::new(route, format!("The parent Gateway {name:?} does not exist")).shared();
            diagnosis.report(
                problem
                    .evidence(&format!("Gateways in namespace {namespace}: {}", gateways.names(namespace)))
                    .next_edit(),
            );
        }
    }
    let routes = index.cluster.routes().map(|route| (route.id(), &route.status));
    let with_listeners = gateways.live().chain(index.cluster.listener_sets.live());
    for (id, status) in with_listeners.map(|gateway| (gateway.id(), &gateway.status)).chain(routes) {
        let all = status.entries.iter().map(|entry| &entry.conditions).chain([&status.conditions]);
        let mut failed =
            all.flat_map(|it| ["Accepted", "ResolvedRefs", "Programmed"].map(|kind| it.if_false(kind))).flatten();
        let awaits_certificate = index.awaits_certificate(id);
        // A ListenerSet is not accepted until one of its listeners has a certificate.
        let condition = failed.find(|it| {
            let is_rejection = it.r#type == "Accepted" && it.reason != "ListenersNotValid";
            it.reason != "Pending" && (is_rejection || !awaits_certificate)
        });
        if let Some(condition) = condition.filter(|_| !diagnosis.is_explained(id)) {
            let cause = format!("The {}'s condition {} is False: {}", id.kind, condition.r#type, condition.reason);
            diagnosis.report(Problem::new(id, cause).evidence(&condition.message));
        }
    }
}
