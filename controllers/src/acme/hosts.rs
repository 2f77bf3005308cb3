//! Which namespaces use a host. A certificate's key would let its holder impersonate all of them. Pure.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    meta,
    net::gateway::{GatewayGraph, listeners},
    validation::field::{items, non_empty_str},
};
use client::object;
use k8s_openapi::api::networking::v1::Ingress;
use shared::ingress::{Annotations, acme::ALLOW_ANNOTATION};

/// The objects of all classes, by the hosts and wildcards that they name.
#[derive(Default)]
pub struct HostUsers<'a>(BTreeMap<String, Vec<Arc<HostUser<'a>>>>);

pub struct HostUser<'a> {
    pub kind: &'a str,
    pub namespace: &'a str,
    /// The namespaces that may get a certificate for its hosts.
    allowed: Vec<&'a str>,
}

impl<'a> HostUser<'a> {
    fn new(kind: &'a str, namespace: &'a str, allow_annotation: Option<&'a str>) -> HostUser<'a> {
        let listed = allow_annotation.into_iter().flat_map(|list| list.split(',')).map(str::trim);
        HostUser { kind, namespace, allowed: listed.chain([namespace]).collect() }
    }
}

impl<'a> HostUsers<'a> {
    pub fn new(ingresses: &'a [Arc<Ingress>], graph: GatewayGraph<'a>) -> HostUsers<'a> {
        let mut users = HostUsers::default();
        for ingress in ingresses.iter().map(Arc::as_ref).filter(|ingress| !object::is_deleting(*ingress)) {
            let user =
                HostUser::new("Ingress", object::namespace(ingress), object::annotation(ingress, ALLOW_ANNOTATION));
            users.add(user, ingress_hosts(ingress).iter().map(String::as_str).collect());
        }
        let user_of =
            |kind, object| HostUser::new(kind, meta::namespace(object), meta::annotation(object, ALLOW_ANNOTATION));
        for gateway in graph.list_objects("gateways") {
            users.add(user_of("Gateway", gateway), listeners(gateway).iter().map(|listener| listener.host).collect());
        }
        for route in graph.routes() {
            let mut user = user_of(&*route.kind.kind, route.object);
            // A route entrusts its traffic to its Gateways.
            let parents = items(&route.object["spec"], "parentRefs");
            user.allowed.extend(parents.iter().filter_map(|parent| non_empty_str(parent, "namespace")));
            users.add(user, route.hosts());
        }
        users
    }

    /// Returns a user of the host that does not allow `namespace` a certificate. Age does not matter, because an old
    /// object can be edited to name any host.
    pub fn conflict(&self, host: &str, namespace: &str) -> Option<&HostUser<'a>> {
        let wildcards = host.match_indices('.').map(|(offset, _)| format!("*{}", &host[offset..]));
        std::iter::once(host.to_owned()).chain(wildcards).enumerate().find_map(|(wildcard_labels, pattern)| {
            // An Ingress wildcard matches one label, a Gateway API wildcard any number.
            let mut users = self.0.get(&pattern)?.iter().filter(|user| wildcard_labels <= 1 || user.kind != "Ingress");
            users.find(|user| !user.allowed.contains(&namespace)).map(Arc::as_ref)
        })
    }

    fn add(&mut self, user: HostUser<'a>, hosts: Vec<&str>) {
        let user = Arc::new(user);
        for host in hosts {
            self.0.entry(host.to_lowercase()).or_default().push(Arc::clone(&user));
        }
    }
}

pub fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.filter_map(|rule| rule.host.as_deref()).filter(|host| !host.is_empty())
}

fn ingress_hosts(ingress: &Ingress) -> Vec<String> {
    let annotations = Annotations::of(ingress);
    let mut hosts: Vec<String> = rule_hosts(ingress).map(str::to_owned).collect();
    if annotations.redirects_www {
        let counterpart = |host: &str| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        hosts.extend(rule_hosts(ingress).map(counterpart));
    }
    // A wildcard in `spec.tls` describes a certificate, and serves no host by itself.
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    hosts.extend(entries.flat_map(|entry| entry.hosts.iter().flatten()).filter(|host| !host.starts_with('*')).cloned());
    hosts.extend(annotations.aliases);
    hosts
}
