//! A Gateway does not serve another namespace's ListenerSet or route for the host of an Ingress in its own namespace.

use api::{meta, net::gateway::Listener};
use ingress_config::hosts;

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::{Index, RouteHost},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    if index.cluster.gateways.is_empty() || index.cluster.ingresses.is_empty() {
        return;
    }
    let owners = index.host_owners();
    let mut check_host = |object: Id<'a>, listener: &Listener<'_>, host: &str, field: &str| {
        let gateway_namespace = meta::namespace(listener.gateway);
        if !owners.withholds(gateway_namespace, object.namespace, host) {
            return;
        }
        let cause = format!(
            "The host {} is not served: it overlaps with that of an Ingress in the Gateway's namespace \
             {gateway_namespace}",
            host.replacen("**", "*", 1)
        );
        let problem = Problem::new(object, cause).evidence(&hosts::sharing_advice("the host of that Ingress"));
        diagnosis.report(problem.field(field).next_edit());
    };
    let objects = index.gateway_objects();
    let listeners = objects.graph().listeners();
    for listener in listeners.all().iter().filter(|it| it.is_of_set() && index.is_beside_ingresses(it)) {
        if let Some(set) = index.gateway_object_id(listener.owner) {
            check_host(set, listener, &hosts::gateway_host(listener.host), "spec.listeners");
        }
    }
    for RouteHost { route, listener, host } in index.route_hosts(objects.graph()) {
        // Below a listener's own wildcard, the route loses only the hosts that overlap: see `restriction-applies`.
        if listener.host.is_empty() || !host.starts_with('*') {
            check_host(route, &listener, &host, "spec.hostnames");
        }
    }
}
