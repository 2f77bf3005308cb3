//! A Gateway does not serve another namespace's ListenerSet or route for the host of an Ingress in its own namespace.

use std::sync::Arc;

use api::{
    meta,
    net::gateway::{Listener, hostnames_intersect},
};
use serde_json::Value;
use shared::ingress::{
    hosts::{self, HostOwners},
    is_ingress_port,
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    if cluster.gateways.is_empty() || cluster.ingresses.is_empty() {
        return;
    }
    let classes = Vec::from_iter(cluster.ingress_classes.iter().map(|class| Arc::new(class.to_ingress_class())));
    let ingresses = Vec::from_iter(cluster.ingresses.live().map(|ingress| Arc::new(ingress.with_paths())));
    let owners = HostOwners::recorded(&classes).with_ingresses(&ingresses, &classes);
    let objects = index.gateway_objects();
    let graph = objects.graph();
    let listeners = graph.listeners();
    let mut check_host = |listener: &Listener<'_>, object: &Value, hostname: &str, field: &str| {
        let gateway_namespace = meta::namespace(listener.gateway);
        let is_withheld = is_ingress_port(listener.port)
            && !listener.is_udp()
            && !hostname.is_empty()
            && owners.withholds(gateway_namespace, meta::namespace(object), &hosts::gateway_host(hostname))
            && index.is_on_node_addresses(listener.gateway);
        let Some(id) = index.gateway_object_id(object).filter(|_| is_withheld) else { return };
        let cause = format!(
            "The host {hostname} is not served: it overlaps with that of an Ingress in the Gateway's namespace \
             {gateway_namespace}"
        );
        let problem = Problem::new(id, cause).evidence(&hosts::sharing_advice("the host of that Ingress"));
        diagnosis.report(problem.field(field).next_edit());
    };
    for listener in listeners.all() {
        check_host(listener, listener.owner, listener.host, "spec.listeners");
    }
    for route in graph.routes() {
        let attached = graph.parents(route).into_iter().filter_map(|it| graph.attach(&listeners, route, it).ok());
        for listener in attached.flatten().filter(|listener| listener.host.is_empty()) {
            for host in route.hosts().into_iter().filter(|host| hostnames_intersect(host, listener.host)) {
                check_host(&listener, route.object, host, "spec.hostnames");
            }
        }
    }
}
