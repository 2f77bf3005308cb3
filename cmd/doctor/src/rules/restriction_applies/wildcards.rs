//! A wildcard, or a route without a hostname, does not get the requests for the host of an Ingress.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use api::{meta, net::gateway::hostnames_intersect};
use ingress_config::{
    HostRule, WildcardFallbacks,
    hosts::{ANY_HOST, HostOwners},
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::{Index, RouteHost},
    text,
    views::View,
};

const ADVICE: &str = "To serve a path at such a host, add it to an Ingress of the host's namespace, with that host";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let served = Vec::from_iter(index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)));
    let has_wildcard = served.iter().flat_map(|ingress| ingress.spec.paths()).any(|path| path.host.starts_with('*'));
    if !has_wildcard && index.cluster.gateways.is_empty() {
        return;
    }
    let owners = index.host_owners();
    let typed = Vec::from_iter(served.iter().map(|ingress| (ingress.with_paths(), index.settings(ingress))));
    let mut rules = Vec::new();
    let mut hosts = BTreeMap::<&str, Host<'a>>::new();
    for (ingress, (typed, settings)) in served.iter().zip(&typed) {
        let may_use = |host: &str| !host.is_empty() && owners.conflict(ingress.namespace(), host).is_none();
        for rule in HostRule::all(typed, settings).filter(|rule| may_use(rule.host)) {
            let host = hosts.entry(rule.host).or_default();
            host.ingresses.push(ingress.id());
            host.has_all_paths |= rule.has_root() || ingress.spec.has_default_backend();
            rules.push((ingress.id(), rule));
        }
    }
    let fallbacks = WildcardFallbacks::new(&Vec::from_iter(rules.iter().map(|(_, rule)| *rule)));
    let mut lost = HashMap::<Id<'a>, BTreeSet<&str>>::new();
    for (id, rule) in &rules {
        let Some(domain) = rule.host.strip_prefix("*.") else { continue };
        // The wildcard of an Ingress stands for one label.
        let is_covered = |name: &str| name != rule.host && name.split_once('.').is_some_and(|(_, it)| it == domain);
        for (name, _) in hosts.iter().filter(|(name, host)| !host.has_all_paths && is_covered(name)) {
            let class = rule.settings.separate_class.as_deref();
            if owners.belongs_to_other(id.namespace, name) || !fallbacks.allows(name, rule.host, id.namespace, class) {
                lost.entry(*id).or_default().insert(name);
            }
        }
    }
    for route in index.route_hosts(index.gateway_objects().graph()) {
        // `host-withheld` reports a route that loses its hostname altogether.
        if route.host != ANY_HOST && !route.host.starts_with('*') || diagnosis.is_explained(route.route) {
            continue;
        }
        // A listener with a hostname comes before the Ingresses.
        let reachable = hosts.iter().filter(|(_, host)| !host.has_all_paths || !route.listener.host.is_empty());
        for (name, _) in reachable.filter(|(name, _)| is_kept_from(&route, name, &owners, &fallbacks)) {
            lost.entry(route.route).or_default().insert(name);
        }
    }
    let mut lost = Vec::from_iter(lost);
    lost.sort_by_key(|(id, _)| (id.namespace, id.kind, id.name));
    for (id, names) in lost {
        let cause = format!(
            "The {} gets no request for the hosts that Ingresses list, whatever its path: {}",
            id.kind,
            text::list(names.iter())
        );
        let ingresses = names.iter().flat_map(|name| &hosts[name].ingresses).copied();
        diagnosis.report(Problem::new(id, cause).evidence(ADVICE).affects(ingresses).seen_by(id).on_request());
    }
}

#[derive(Default)]
struct Host<'a> {
    ingresses: Vec<Id<'a>>,
    /// Whether its Ingresses leave no request to a wildcard anyway.
    has_all_paths: bool,
}

/// Whether a route with a wildcard, or without a hostname, covers a host and still does not get its requests.
fn is_kept_from(route: &RouteHost<'_, '_>, name: &str, owners: &HostOwners, fallbacks: &WildcardFallbacks) -> bool {
    let gateway_namespace = meta::namespace(route.listener.gateway);
    let is_withheld = || owners.withholds(gateway_namespace, route.route.namespace, name);
    let Some(wildcard) = route.host.strip_prefix('*') else { return is_withheld() };
    let is_closed = || route.listener.host.is_empty() && !fallbacks.allows(name, wildcard, gateway_namespace, None);
    hostnames_intersect(wildcard, name)
        && (is_withheld() || owners.belongs_to_other(gateway_namespace, name) || is_closed())
}
