//! The Gateway API objects in the form in which the nodes attach routes to listeners.

use std::sync::Arc;

use api::{
    meta::{self, time::rfc3339},
    net::gateway::{self, GatewayGraph, Listener, Objects},
};
use ingress_config::{hosts::route_host, is_ingress_port};
use k8s_openapi::api::core::v1::Namespace;
use serde_json::{Value, json};

use super::Index;
use crate::{
    cluster::GATEWAY_API,
    graph::Id,
    views::{Meta, View},
};

pub struct GatewayObjects {
    objects: Objects,
    namespaces: Vec<Arc<Namespace>>,
}

/// One hostname of a route on a listener that shares its port with the Ingresses.
pub struct RouteHost<'a, 'g> {
    pub route: Id<'a>,
    pub listener: Listener<'g>,
    /// The narrower of the route's and the listener's hostname, as `ingress_config::hosts` writes it.
    pub host: String,
}

impl GatewayObjects {
    pub fn graph(&self) -> GatewayGraph<'_> {
        GatewayGraph { objects: &self.objects, namespaces: &self.namespaces }
    }

    fn add(&mut self, meta: &Meta, spec: &Value) {
        let Some(kind) = gateway::kinds().iter().find(|kind| *kind.kind == *meta.kind) else { return };
        let mut metadata = json!(meta.to_typed());
        metadata["creationTimestamp"] = rfc3339(meta.creation_timestamp.0).into();
        let object = json!({"kind": meta.kind, "metadata": metadata, "spec": spec});
        let key = (meta.namespace.clone(), meta.name.clone());
        self.objects.entry(kind.plural.to_string()).or_default().insert(key, Arc::new(object));
    }
}

impl<'a> Index<'a> {
    pub fn gateway_objects(&self) -> GatewayObjects {
        let cluster = self.cluster;
        let namespaces = cluster.namespaces.iter();
        let namespaces = namespaces.map(|it| Namespace { metadata: it.metadata.to_typed(), ..Namespace::default() });
        let mut all = GatewayObjects { objects: Objects::new(), namespaces: namespaces.map(Arc::new).collect() };
        for class in cluster.gateway_classes.live() {
            all.add(&class.metadata, &json!({"controllerName": class.spec.controller}));
        }
        for owner in cluster.gateways.live().chain(cluster.listener_sets.live()) {
            all.add(&owner.metadata, &owner.spec.json);
        }
        for route in cluster.routes().filter(|route| !route.is_deleting()) {
            all.add(&route.metadata, &route.spec.json);
        }
        all
    }

    /// Returns the ID of one of the [`Index::gateway_objects`].
    pub fn gateway_object_id(&self, object: &Value) -> Option<Id<'a>> {
        let cluster = self.cluster;
        let table = match object["kind"].as_str()? {
            "Gateway" => return cluster.gateways.get(meta::namespace(object), meta::name(object)).map(View::id),
            "ListenerSet" => {
                return cluster.listener_sets.get(meta::namespace(object), meta::name(object)).map(View::id);
            }
            "HTTPRoute" => &cluster.http_routes,
            "GRPCRoute" => &cluster.grpc_routes,
            "TLSRoute" => &cluster.tls_routes,
            _ => return None,
        };
        table.get(meta::namespace(object), meta::name(object)).map(View::id)
    }

    pub fn route_hosts<'g>(&self, graph: GatewayGraph<'g>) -> Vec<RouteHost<'a, 'g>> {
        let listeners = graph.listeners();
        let mut found = Vec::new();
        for route in graph.routes() {
            let Some(id) = self.gateway_object_id(route.object) else { continue };
            let attached = graph.parents(route).into_iter().filter_map(|it| graph.attach(&listeners, route, it).ok());
            for listener in attached.flatten().filter(|listener| self.is_beside_ingresses(listener)) {
                let hosts = route.hosts().into_iter().filter_map(|hostname| route_host(listener.host, hostname));
                found.extend(hosts.map(|host| RouteHost { route: id, listener, host }));
            }
        }
        found
    }

    /// Whether a listener has port 80 or 443 of the nodes: its Gateway has no node ports or pool address instead.
    pub fn is_beside_ingresses(&self, listener: &Listener<'_>) -> bool {
        let (namespace, name) = (meta::namespace(listener.gateway), meta::name(listener.gateway));
        let owner = Id { api_version: GATEWAY_API, kind: "Gateway", namespace, name };
        let mut services = self.cluster.services.in_namespace(namespace).filter(|it| it.controller() == Some(owner));
        is_ingress_port(listener.port)
            && !listener.is_udp()
            && !services.any(|service| matches!(service.spec.r#type.as_str(), "NodePort" | "LoadBalancer"))
    }
}
