//! Which namespaces use a host. A certificate's key would let its holder impersonate all of them. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    json::{items, non_empty_str},
    meta::{self, time::rfc3339},
    net::gateway::{GatewayGraph, listeners},
};
use client::object;
use ingress_config::{
    Annotations,
    acme::ALLOW_ANNOTATION,
    hosts::{HostOwners, www_counterpart},
    is_served,
};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

/// The kinds that have listeners, with their plurals.
pub const LISTENER_OWNERS: [(&str, &str); 2] = [("Gateway", "gateways"), ("ListenerSet", "listenersets")];

#[derive(Default)]
pub struct HostUsers<'a> {
    /// The objects of all classes, by the hosts and wildcards that they name.
    by_host: BTreeMap<String, Vec<Arc<HostUser<'a>>>>,
    /// By namespace and host, the creation time of the oldest served object with a rule or listener for it.
    claims: BTreeMap<&'a str, BTreeMap<&'a str, String>>,
    /// By namespace and host, the namespaces of the Gateways that have accepted a ListenerSet's listener for it.
    delegations: BTreeMap<(&'a str, &'a str), BTreeSet<&'a str>>,
    owners: HostOwners,
}

pub struct HostUser<'a> {
    pub kind: &'a str,
    pub namespace: &'a str,
    /// In RFC 3339 format and UTC, so that times compare as text.
    created: String,
    /// The namespaces that may get a certificate for its hosts.
    allowed: Vec<&'a str>,
}

impl<'a> HostUser<'a> {
    fn new(kind: &'a str, namespace: &'a str, created: String, allow_annotation: Option<&'a str>) -> HostUser<'a> {
        let listed = allow_annotation.into_iter().flat_map(|list| list.split(',')).map(str::trim);
        HostUser { kind, namespace, created, allowed: listed.chain([namespace]).collect() }
    }
}

impl<'a> HostUsers<'a> {
    pub fn new(ingresses: &'a [Arc<Ingress>], classes: &[Arc<IngressClass>], graph: GatewayGraph<'a>) -> HostUsers<'a> {
        let owners = HostOwners::stored(classes, graph.namespaces);
        let mut users = HostUsers { owners, ..HostUsers::default() };
        for ingress in ingresses.iter().map(Arc::as_ref).filter(|ingress| !object::is_deleting(*ingress)) {
            let created = ingress.metadata.creation_timestamp.as_ref();
            let created = created.map(|time| rfc3339(time.0.as_second())).unwrap_or_default();
            if is_served(ingress, classes) {
                rule_hosts(ingress).for_each(|host| users.claim(object::namespace(ingress), host, &created));
            }
            let user = HostUser::new(
                "Ingress",
                object::namespace(ingress),
                created,
                object::annotation(ingress, ALLOW_ANNOTATION),
            );
            users.add(user, ingress_hosts(ingress).iter().map(String::as_str).collect());
        }
        for listener in graph.gateways().into_iter().flat_map(listeners) {
            users.claim(meta::namespace(listener.gateway), listener.host, meta::creation_timestamp(listener.gateway));
        }
        let merged = graph.listeners();
        for listener in merged.all().iter().filter(|listener| listener.is_of_set() && listener.rejection.is_none()) {
            let namespace = meta::namespace(listener.owner);
            users.claim(namespace, listener.host, meta::creation_timestamp(listener.owner));
            users.delegations.entry((namespace, listener.host)).or_default().insert(meta::namespace(listener.gateway));
        }
        let user_of = |kind, object| {
            let created = meta::creation_timestamp(object).to_owned();
            HostUser::new(kind, meta::namespace(object), created, meta::annotation(object, ALLOW_ANNOTATION))
        };
        for (kind, plural) in LISTENER_OWNERS {
            for owner in graph.list_objects(plural) {
                users.add(user_of(kind, owner), listeners(owner).iter().map(|listener| listener.host).collect());
            }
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

    /// Returns a user of the host that does not allow `namespace` a certificate. The owner of a host needs no
    /// permission. If the host has no owner, an object that is newer than the namespace's own claim does not count.
    pub fn conflict(&self, host: &str, namespace: &str) -> Option<&HostUser<'a>> {
        if self.owners.owns(namespace, host) {
            return None;
        }
        let claimed = self.claims.get(namespace).and_then(|hosts| hosts.get(host));
        let owner = self.owners.conflict(namespace, host);
        // A ListenerSet's hosts are recorded for the namespace of its Gateway, whose objects always count.
        let delegators = self.delegations.get(&(namespace, host));
        let claimed = claimed.filter(|_| owner.is_none_or(|owner| delegators.is_some_and(|all| all.contains(owner))));
        let is_newer = |user: &HostUser<'_>| {
            Some(user.namespace) != owner && claimed.is_some_and(|claimed| user.created > *claimed)
        };
        let wildcards = host.match_indices('.').map(|(offset, _)| format!("*{}", &host[offset..]));
        std::iter::once(host.to_owned()).chain(wildcards).enumerate().find_map(|(wildcard_labels, pattern)| {
            // An Ingress wildcard matches one label, a Gateway API wildcard any number.
            let mut users =
                self.by_host.get(&pattern)?.iter().filter(|user| wildcard_labels <= 1 || user.kind != "Ingress");
            users.find(|user| !is_newer(user) && !user.allowed.contains(&namespace)).map(Arc::as_ref)
        })
    }

    fn claim(&mut self, namespace: &'a str, host: &'a str, created: &str) {
        let hosts = self.claims.entry(namespace).or_default();
        if hosts.get(host).is_none_or(|oldest| created < oldest.as_str()) {
            hosts.insert(host, created.to_owned());
        }
    }

    fn add(&mut self, user: HostUser<'a>, hosts: Vec<&str>) {
        let user = Arc::new(user);
        for host in hosts {
            self.by_host.entry(host.to_lowercase()).or_default().push(Arc::clone(&user));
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
        hosts.extend(rule_hosts(ingress).filter_map(www_counterpart));
    }
    // A wildcard in `spec.tls` describes a certificate, and serves no host by itself.
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    hosts.extend(entries.flat_map(|entry| entry.hosts.iter().flatten()).filter(|host| !host.starts_with('*')).cloned());
    hosts.extend(annotations.aliases);
    hosts
}
