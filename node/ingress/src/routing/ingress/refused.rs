//! Refuses the hosts of Ingresses whose paths do not fit into the table. Pure.
//!
//! A missing path may have a guard, so its requests must not reach another route of its namespace. The routes of other
//! namespaces on a shared host stay as they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::object;
use ingress_config::{Annotations, hosts::HostOwners};
use k8s_openapi::api::networking::v1::Ingress;

use super::{INGRESS_PORTS, wildcard_dots};
use crate::routing::{
    filters::Filters,
    table::{Availability, Path, Route, RouteMatch, RouteTable, Rule},
};

/// Per namespace. Each takes about as much memory as two paths.
const MAX_HOSTS: usize = 5_000;

#[derive(Default)]
pub struct RefusedHosts<'i>(BTreeMap<&'i str, Namespace>);

#[derive(Default)]
struct Namespace {
    hosts: BTreeSet<String>,
    /// Whether there are more than [`MAX_HOSTS`]. All routes of the namespace are then refused.
    has_overflowed: bool,
}

impl<'i> RefusedHosts<'i> {
    /// Adds the hosts of an Ingress. Returns what is refused because of it, for its event.
    pub fn insert(&mut self, ingress: &'i Ingress, settings: &Annotations, owners: &HostOwners) -> &'static str {
        let name = object::namespace(ingress);
        // A canary has no routes of its own.
        let Some(spec) = ingress.spec.as_ref().filter(|_| settings.canary.is_none()) else { return "the Ingress" };
        let namespace = self.0.entry(name).or_default();
        let of_rules = spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default());
        let aliases = settings.aliases.iter().map(String::as_str);
        let hosts = of_rules.chain(aliases).chain(spec.default_backend.as_ref().map(|_| ""));
        for host in hosts.filter(|host| host.is_empty() || owners.grants(name, host)) {
            if namespace.hosts.len() == MAX_HOSTS && !namespace.hosts.contains(host) {
                namespace.has_overflowed = true;
                return "all Ingresses of the namespace";
            }
            namespace.hosts.insert(host.to_owned());
        }
        "the hosts of the Ingress"
    }

    pub fn add_to(&self, table: &mut RouteTable) {
        let filters = Filters::unsupported().into();
        let rule = Arc::new(Rule { availability: Availability::Refused, filters, ..Rule::default() });
        let catch_all = |host: &str| {
            let any_path = RouteMatch::path(Path::Prefix(String::new()));
            let matcher = RouteMatch { host_dots: wildcard_dots(host), ingress_path_len: Some(0), ..any_path };
            Arc::new(Route { matcher, rule: Arc::clone(&rule) })
        };
        for (name, namespace) in &self.0 {
            let name: Arc<str> = Arc::from(*name);
            for (port, protocol) in INGRESS_PORTS {
                let listener = table.listener(port, "", port, protocol);
                listener.has_ingresses = true;
                for host in &namespace.hosts {
                    listener.refuse_host(host, &name, &catch_all(host));
                }
                if namespace.has_overflowed {
                    listener.refuse_namespace(&name, &catch_all(""));
                }
            }
        }
    }
}
