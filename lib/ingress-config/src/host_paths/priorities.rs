//! Traefik's `router.priority`. Nodes prefer the exact host and then the longest path, so a priority matters only where
//! it puts a less specific route first. The more specific route then fails closed.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use api::net::ingress_class::stands_for_nginx;
use client::object;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress};

use super::{Group, HostRule, is_exact, text};
use crate::class_name;

/// Each is compared with every route of its namespace. Any further one counts as overlapping all of lower priority.
const MAX_BROAD_ROUTES: usize = 256;

#[derive(Default)]
pub struct Priorities<'a> {
    /// Only the hosts with a `router.priority`.
    by_host: BTreeMap<Group<'a>, HostRoutes<'a>>,
    /// The routes for a wildcard or for any host, the highest first. By namespace, and by whether they have a
    /// `router.priority`.
    broad: BTreeMap<(&'a str, bool), Vec<Route<'a>>>,
}

#[derive(Default)]
struct HostRoutes<'a> {
    path_lengths: BTreeSet<usize>,
    /// For each path, the route of each [`Route::kind`] with the highest priority.
    by_path: BTreeMap<&'a str, Vec<Route<'a>>>,
}

#[derive(Clone, Copy)]
struct Route<'a> {
    rule: HostRule<'a>,
    path: &'a str,
    is_exact: bool,
    priority: i64,
}

impl<'a> Priorities<'a> {
    pub fn new(rules: &[HostRule<'a>]) -> Priorities<'a> {
        let mut priorities = Priorities::default();
        for rule in rules.iter().filter(|rule| rule.settings.priority.is_some()) {
            priorities.by_host.entry(rule.group()).or_default();
        }
        for rule in rules {
            if let Some(host) = priorities.by_host.get_mut(&rule.group()) {
                Route::all(rule).for_each(|route| host.add(route));
            }
            if rule.host.is_empty() || rule.host.starts_with('*') {
                let key = (object::namespace(rule.ingress), rule.settings.priority.is_some());
                priorities.broad.entry(key).or_default().extend(Route::all(rule));
            }
        }
        for routes in priorities.broad.values_mut() {
            routes.sort_by_key(|route| Reverse(route.priority));
        }
        priorities
    }

    pub fn outranked_by(&self, rule: &HostRule<'a>, path: &'a HTTPIngressPath) -> Option<&'a Ingress> {
        let route = Route::new(rule, path)?;
        let of_host = self.by_host.get(&rule.group()).and_then(|host| host.find_higher(&route));
        let of_broader = || {
            self.find_broader(&route, true)
                .or_else(|| rule.settings.priority.and_then(|_| self.find_broader(&route, false)))
        };
        of_host.or_else(of_broader).map(|higher| higher.rule.ingress)
    }

    fn find_broader(&self, route: &Route<'a>, has_priority: bool) -> Option<Route<'a>> {
        let broad = self.broad.get(&(object::namespace(route.rule.ingress), has_priority))?;
        let mut higher = broad.iter().take_while(|other| other.priority > route.priority);
        let overlaps = |other: &Route<'a>| other.covers(route) || route.covers(other);
        let takes_requests = |other: &&Route<'a>| {
            is_broader(other.rule.host, route.rule.host) && other.outranks(route) && overlaps(other)
        };
        let found = higher.by_ref().take(MAX_BROAD_ROUTES).find(takes_requests);
        found.or_else(|| higher.next()).copied()
    }
}

impl<'a> HostRoutes<'a> {
    fn add(&mut self, route: Route<'a>) {
        self.path_lengths.insert(route.path.len());
        let routes = self.by_path.entry(route.path).or_default();
        match routes.iter().position(|other| other.kind() == route.kind()) {
            Some(position) if routes[position].priority < route.priority => routes[position] = route,
            Some(_) => {}
            None => routes.push(route),
        }
    }

    fn find_higher(&self, route: &Route<'a>) -> Option<Route<'a>> {
        let prefixes = self.path_lengths.range(..=route.path.len()).filter_map(|length| route.path.get(..*length));
        let others = prefixes.filter_map(|prefix| self.by_path.get(prefix)).flatten();
        others.filter(|other| other.covers(route) && other.outranks(route)).max_by_key(|other| other.priority).copied()
    }
}

impl<'a> Route<'a> {
    /// Returns `None` for a route that was written for ingress-nginx, which has no priorities.
    fn new(rule: &HostRule<'a>, path: &'a HTTPIngressPath) -> Option<Route<'a>> {
        if rule.settings.use_regex || class_name(rule.ingress).is_some_and(stands_for_nginx) {
            return None;
        }
        let priority = rule.settings.priority.unwrap_or_else(|| default_priority(rule.host, path));
        Some(Route { rule: *rule, path: text(path), is_exact: is_exact(path), priority })
    }

    fn all(rule: &HostRule<'a>) -> impl Iterator<Item = Route<'a>> + use<'a> {
        let rule = *rule;
        rule.paths.iter().filter_map(move |path| Route::new(&rule, path))
    }

    /// Routes with one path and of one kind differ only in their priority.
    fn kind(&self) -> impl PartialEq + use<'a> {
        let settings = self.rule.settings;
        let place = (settings.guards.ports, &settings.entry_points, &settings.separate_class);
        (self.is_exact, settings.priority.is_some(), place)
    }

    /// Whether it matches all paths that the other does. Traefik compares prefixes as strings.
    fn covers(&self, other: &Route<'_>) -> bool {
        if self.is_exact { other.is_exact && self.path == other.path } else { other.path.starts_with(self.path) }
    }

    /// Without any `router.priority`, the order is that of Kubernetes.
    fn outranks(&self, other: &Route<'_>) -> bool {
        let (own, others) = (self.rule.settings, other.rule.settings);
        let shares_port = |is_https| !own.ports(is_https).is_disjoint(&others.ports(is_https));
        self.priority > other.priority
            && own.priority.or(others.priority).is_some()
            && own.separate_class == others.separate_class
            && (shares_port(false) || shares_port(true))
    }
}

/// Whether `pattern` is another rule's host that includes `host`.
fn is_broader(pattern: &str, host: &str) -> bool {
    let domain = host.split_once('.').map(|(_, domain)| domain);
    pattern != host && (pattern.is_empty() || pattern.strip_prefix("*.") == domain)
}

/// The length of the rule that Traefik writes for a path.
fn default_priority(host: &str, path: &HTTPIngressPath) -> i64 {
    let mut conditions = Vec::new();
    match host.strip_prefix('*') {
        Some(domain) => conditions.push(format!("HostRegexp(`^[a-zA-Z0-9-]+{}$`)", domain.replace('.', r"\."))),
        None if host.is_empty() => {}
        None => conditions.push(format!("Host(`{host}`)")),
    }
    if !text(path).is_empty() {
        conditions.push(format!("{}(`{}`)", if is_exact(path) { "Path" } else { "PathPrefix" }, text(path)));
    }
    conditions.join(" && ").len().try_into().unwrap_or(i64::MAX)
}
