//! Decides whether a wildcard gets the requests that match no path of a host. ingress-nginx selects a server by the host
//! alone and returns 404, while Traefik tries all routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::object;

use super::HostRule;

/// The Ingresses of each host. The key of a wildcard is its domain, with the leading dot.
#[derive(Debug, Default)]
pub struct WildcardFallbacks(BTreeMap<Arc<str>, Arc<Host>>);

#[derive(Clone, Debug, Default)]
struct Host {
    namespaces: BTreeSet<String>,
    /// The separate classes, or `None` for the others, that have an Ingress which was not written for Traefik.
    closed_classes: BTreeSet<Option<String>>,
}

impl WildcardFallbacks {
    pub fn new(rules: &[HostRule<'_>]) -> WildcardFallbacks {
        let mut hosts = BTreeMap::<Arc<str>, Arc<Host>>::new();
        for rule in rules.iter().filter(|rule| !rule.host.is_empty()) {
            let host = Arc::make_mut(hosts.entry(key(rule.host).into()).or_default());
            host.namespaces.insert(object::namespace(rule.ingress).to_owned());
            if !rule.is_for_traefik() {
                host.closed_classes.insert(rule.settings.separate_class.clone());
            }
        }
        WildcardFallbacks(hosts)
    }

    pub fn add_alias(&mut self, alias: &str, host: &str) {
        if let Some(host) = self.0.get(key(host)).cloned() {
            self.0.insert(key(alias).into(), host);
        }
    }

    /// Returns a copy without the DNS names in `hosts`, and with all of `part`.
    pub fn with_replaced(&self, hosts: &BTreeSet<String>, part: &WildcardFallbacks) -> WildcardFallbacks {
        let mut result = self.0.clone();
        for host in hosts {
            result.remove(host.as_str());
        }
        result.extend(part.0.clone());
        WildcardFallbacks(result)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a route of `namespace` for a wildcard may get requests for a DNS name that it covers. `separate_class`
    /// is that of its Ingress, and `None` for the route of a Gateway.
    pub fn allows(&self, name: &str, wildcard: &str, namespace: &str, separate_class: Option<&str>) -> bool {
        let narrower_wildcard = || name.find('.').map(|dot| &name[dot..]).filter(|domain| *domain != key(wildcard));
        let Some(host) = self.0.get(name).or_else(|| self.0.get(narrower_wildcard()?)) else { return true };
        host.namespaces.contains(namespace) && host.closed_classes.iter().all(|it| it.as_deref() != separate_class)
    }
}

fn key(host: &str) -> &str {
    host.trim_start_matches('*')
}
