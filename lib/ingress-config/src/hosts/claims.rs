//! Collects the hosts that Ingresses and Gateways name on ports 80 and 443. Pure.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    meta::{self, time::rfc3339},
    net::gateway::{GatewayGraph, Listener, hostnames_intersect},
};
use client::object;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::{ANY_HOST, Sharing, is_wildcard};
use crate::{Annotations, conflicts_with_ingresses, is_ingress_port, is_served};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim<'a> {
    pub namespace: &'a str,
    pub host: String,
}

/// Returns each claim once, those of the oldest objects first. A route or ListenerSet claims its hosts for the
/// namespace of its Gateway, whose `allowedRoutes` and `allowedListeners` decide who shares them.
pub fn claims<'a>(
    ingresses: &'a [Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    graph: GatewayGraph<'a>,
) -> Vec<Claim<'a>> {
    let mut by_age = gateway_claims(classes, graph);
    for ingress in ingresses.iter().map(Arc::as_ref).filter(|ingress| claims_hosts(ingress, classes)) {
        let created = creation_time(ingress);
        let namespace = object::namespace(ingress);
        by_age.extend(ingress_hosts(ingress).into_iter().map(|host| (created.clone(), Claim { namespace, host })));
    }
    let mut seen = BTreeSet::new();
    by_age.into_iter().map(|(_, claim)| claim).filter(|claim| seen.insert(claim.clone())).collect()
}

/// Returns the claims of listeners and routes, each after the creation time of its object.
pub(super) fn gateway_claims<'a>(
    classes: &[Arc<IngressClass>],
    graph: GatewayGraph<'a>,
) -> BTreeSet<(String, Claim<'a>)> {
    let mut by_age = BTreeSet::new();
    let listeners = graph.listeners();
    for listener in listeners.all() {
        if is_on_ingress_port(listener) && !listener.host.is_empty() {
            let claim = Claim { namespace: meta::namespace(listener.gateway), host: gateway_host(listener.host) };
            by_age.insert((meta::creation_timestamp(listener.owner).to_owned(), claim));
        }
    }
    // The wildcard of a catch-all namespace does not reserve the hosts of its routes.
    let sharing = Sharing::of(classes);
    let leaves_claims_to_routes = |listener: &Listener<'_>| {
        listener.host.is_empty()
            || is_wildcard(listener.host) && sharing.is_catch_all(meta::namespace(listener.gateway))
    };
    for route in graph.routes() {
        let attached =
            graph.parents(route).into_iter().filter_map(|parent| graph.attach(&listeners, route, parent).ok());
        for listener in
            attached.flatten().filter(|listener| is_on_ingress_port(listener) && leaves_claims_to_routes(listener))
        {
            for host in route.hosts().into_iter().filter_map(|host| route_host(listener.host, host)) {
                let claim = Claim { namespace: meta::namespace(listener.gateway), host };
                by_age.insert((meta::creation_timestamp(route.object).to_owned(), claim));
            }
        }
    }
    by_age
}

pub(super) fn claims_hosts(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    is_served(ingress, classes) && !object::is_deleting(ingress)
}

pub(super) fn creation_time(ingress: &Ingress) -> String {
    ingress.metadata.creation_timestamp.as_ref().map(|time| rfc3339(time.0.as_second())).unwrap_or_default()
}

/// Returns the hosts that an Ingress claims. A canary affects only Ingresses of its namespace, and a wildcard in
/// `spec.tls` only describes a certificate, so neither claims anything.
pub fn ingress_hosts(ingress: &Ingress) -> BTreeSet<String> {
    let annotations = Annotations::of(ingress);
    let Some(spec) = ingress.spec.as_ref().filter(|_| annotations.canary.is_none()) else { return BTreeSet::new() };
    let rule_hosts = || spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default());
    let mut hosts: BTreeSet<String> = rule_hosts().map(normalize).collect();
    if annotations.redirects_www {
        hosts.extend(rule_hosts().filter_map(www_counterpart).map(|host| normalize(&host)));
    }
    if spec.default_backend.is_some() {
        hosts.insert(ANY_HOST.to_owned());
    }
    let tls_hosts = spec.tls.iter().flatten().flat_map(|entry| entry.hosts.iter().flatten());
    hosts.extend(tls_hosts.filter(|host| !host.is_empty() && !is_wildcard(host)).map(|host| normalize(host)));
    hosts.extend(annotations.aliases);
    hosts
}

/// Returns the host that `from-to-www-redirect` redirects to this one.
pub fn www_counterpart(host: &str) -> Option<String> {
    let is_name = !host.is_empty() && !is_wildcard(host);
    is_name.then(|| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
}

/// Returns the claim for the hostname of a listener or route.
pub fn gateway_host(hostname: &str) -> String {
    let host = normalize(hostname);
    if is_wildcard(&host) { format!("*{host}") } else { host }
}

/// Returns the host at which a listener serves one hostname of a route: the narrower of the two, if they intersect.
pub fn route_host(listener_hostname: &str, route_hostname: &str) -> Option<String> {
    let narrowness = |hostname: &&str| (!hostname.is_empty() && !is_wildcard(hostname), hostname.len());
    let narrower = std::cmp::max_by_key(listener_hostname, route_hostname, narrowness);
    hostnames_intersect(listener_hostname, route_hostname).then(|| gateway_host(narrower))
}

fn normalize(host: &str) -> String {
    match host.trim_end_matches('.') {
        "" => ANY_HOST.to_owned(),
        host => host.to_ascii_lowercase(),
    }
}

pub(super) fn is_on_ingress_port(listener: &Listener<'_>) -> bool {
    let fits = !listener.is_udp() && !conflicts_with_ingresses(listener.port, listener);
    listener.rejection.is_none() && is_ingress_port(listener.port) && fits
}
