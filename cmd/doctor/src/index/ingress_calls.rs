//! The Services that the built-in ingress connects to: backends, mirrors and auth servers, with their aliases resolved.

use std::net::IpAddr;

use api::json::{int, non_empty_str, str_field};
use ingress_config::AuthServer;
use serde_json::Value;
use shared::reference_grant::permits_service;

use super::{Index, RouteBackend};
use crate::{
    graph::Id,
    views::{Port, View, network::Service},
};

/// As in cluster DNS.
const MAX_ALIASES: usize = 8;

pub struct IngressCall<'a> {
    /// Its `service` is the one that the route names.
    pub backend: RouteBackend<'a>,
    pub service: &'a Service,
    /// For an auth server: the namespace of the Ingress or Middleware that names it.
    pub auth_from: Option<String>,
}

impl<'a> Index<'a> {
    pub fn ingress_calls(&self) -> Vec<IngressCall<'a>> {
        let cluster = self.cluster;
        let mut calls = Vec::new();
        let mut add = |route: Id<'a>, namespace: &str, name: &str, port: Port, auth_from: Option<String>| {
            let Some(service) = cluster.services.get(namespace, name) else { return };
            let backend = RouteBackend { route, service: service.id(), port };
            // Without a grant, a route's own reference to another namespace is not served, and its status says so.
            if backend.is_built_in(self) && (auth_from.is_some() || self.is_granted(route.namespace, service)) {
                calls.push(IngressCall { backend, service, auth_from });
            }
        };
        for backend in self.route_backends.values().flatten() {
            add(backend.route, backend.service.namespace, backend.service.name, backend.port.clone(), None);
        }
        for route in cluster.routes() {
            for filter in route.spec.rules.iter().flat_map(|rule| &rule.filters) {
                let mirror: &Value = &filter["requestMirror"]["backendRef"];
                let Some(port) = int(mirror, "port").and_then(|port| u16::try_from(port).ok()) else { continue };
                let namespace = non_empty_str(mirror, "namespace").unwrap_or(route.namespace());
                add(route.id(), namespace, str_field(mirror, "name"), Port::Number(port), None);
            }
        }
        for ingress in cluster.ingresses.live().filter(|ingress| self.serves(ingress)) {
            let Some(auth) = self.settings(ingress).auth else { continue };
            let AuthServer::Service(key, port) = &auth.url.server else { continue };
            let from = auth.forward.as_ref().map_or(ingress.namespace(), |forward| &forward.namespace);
            add(ingress.id(), &key.namespace, &key.name, Port::Number(*port), Some(from.to_owned()));
        }
        calls
    }

    /// Whether the ingress may reach a Service for the namespace `from`.
    pub fn is_granted(&self, from: &str, service: &Service) -> bool {
        let mut grants = self.cluster.reference_grants.in_namespace(service.namespace());
        from == service.namespace()
            || grants.any(|grant| !grant.is_deleting() && permits_service(&grant.spec, from, service.name()))
    }

    /// Follows ExternalName Services, as the ingress resolves them.
    pub fn resolve_alias(&self, mut service: &'a Service) -> Option<Resolved<'a>> {
        for _ in 0..MAX_ALIASES {
            if service.spec.r#type != "ExternalName" {
                return Some(Resolved::Service(service));
            }
            let name = service.spec.external_name.trim_end_matches('.');
            if let Ok(ip) = name.parse() {
                return Some(Resolved::Address(ip));
            }
            let name = name.strip_suffix(&format!(".{}", self.cluster_domain())).unwrap_or(name);
            // Cluster DNS resolves the names of nodes.
            if let Some(ip) = self.cluster.nodes.get("", name).and_then(|node| node.interface_ips().next()) {
                return Some(Resolved::Address(ip));
            }
            service = match *Vec::from_iter(name.split('.')) {
                [ip, _, "pod"] => {
                    return ip.replace('-', ".").parse().or(ip.replace('-', ":").parse()).ok().map(Resolved::Address);
                }
                [name, namespace, "svc"] | [_, name, namespace, "svc"] | [name, namespace] | [_, name, namespace] => {
                    self.cluster.services.get(namespace, name)?
                }
                _ => return None,
            };
        }
        None
    }
}

/// Where a name in the cluster leads.
pub enum Resolved<'a> {
    Service(&'a Service),
    Address(IpAddr),
}
