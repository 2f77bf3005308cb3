//! Tells whether the Ingresses of a namespace can affect those of another through their hosts. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ingress_config::hosts::{ANY_HOST, ingress_hosts, is_wildcard};
use k8s_openapi::api::networking::v1::Ingress;

use crate::routing::table::host_keys;

/// The key of a malformed wildcard in an alias. It counts as overlapping with every host.
const MALFORMED_WILDCARD: &str = "*";

/// Has the hosts of all Ingresses, whether or not they are served.
#[derive(Default)]
pub struct HostIndex {
    by_namespace: BTreeMap<String, NamespaceHosts>,
    /// The namespaces that name each key.
    users: BTreeMap<String, Vec<String>>,
}

#[derive(Default)]
struct NamespaceHosts {
    keys: BTreeSet<String>,
    /// Whether a host is more than one DNS name in its normal form, such as a wildcard or a default backend's.
    has_wide_host: bool,
}

impl HostIndex {
    /// Replaces the Ingresses of a namespace. Returns the keys of its previous hosts.
    pub fn set(&mut self, namespace: &str, ingresses: &[&Arc<Ingress>]) -> BTreeSet<String> {
        let previous = self.by_namespace.remove(namespace).unwrap_or_default().keys;
        for key in &previous {
            let Some(users) = self.users.get_mut(key) else { continue };
            users.retain(|user| user != namespace);
            if users.is_empty() {
                self.users.remove(key);
            }
        }
        if !ingresses.is_empty() {
            let mut hosts = NamespaceHosts::default();
            for ingress in ingresses {
                hosts.add_ingress(ingress);
            }
            for key in &hosts.keys {
                self.users.entry(key.clone()).or_default().push(namespace.to_owned());
            }
            self.by_namespace.insert(namespace.to_owned(), hosts);
        }
        previous
    }

    /// Whether the namespace has only DNS names as hosts, and no other namespace names one or a wildcard for one.
    pub fn is_isolated(&self, namespace: &str) -> bool {
        self.by_namespace.get(namespace).is_none_or(|hosts| !hosts.has_wide_host && !self.is_covered(namespace, hosts))
    }

    /// Whether any two namespaces have overlapping hosts. Only then does it matter which has claimed a host first.
    pub fn has_overlap(&self) -> bool {
        self.by_namespace.iter().any(|(namespace, hosts)| self.is_covered(namespace, hosts))
    }

    fn is_covered(&self, namespace: &str, hosts: &NamespaceHosts) -> bool {
        let has_other_user =
            |key: &str| self.users.get(key).is_some_and(|users| users.iter().any(|user| user != namespace));
        // The routes without a host are kept apart from those with one, and so is their owner.
        let is_covered =
            |key: &String| host_keys(key).filter(|it| key.is_empty() || !it.is_empty()).any(has_other_user);
        has_other_user(MALFORMED_WILDCARD) || hosts.keys.iter().any(is_covered)
    }
}

impl NamespaceHosts {
    fn add_ingress(&mut self, ingress: &Ingress) {
        let Some(spec) = &ingress.spec else { return };
        for host in ingress_hosts(ingress) {
            self.add(&host);
        }
        // A canary claims no host.
        for rule in spec.rules.iter().flatten() {
            self.add(rule.host.as_deref().unwrap_or_default());
        }
        // Nor does a certificate for a wildcard or for all hosts, but the table lists it under that key.
        for entry in spec.tls.iter().flatten() {
            let hosts = entry.hosts.as_deref().unwrap_or_default();
            self.has_wide_host |= hosts.is_empty() || !hosts.iter().all(|host| is_dns_name(host));
        }
    }

    fn add(&mut self, host: &str) {
        self.has_wide_host |= !is_dns_name(host);
        self.keys.insert(key(host));
    }
}

/// Returns the table's key for a host, and the same for the spellings that only its owners' record tells apart.
fn key(host: &str) -> String {
    let host = host.trim_end_matches('.').to_lowercase();
    match host.strip_prefix('*') {
        Some(domain) if domain.starts_with('.') => domain.to_owned(),
        Some(_) => MALFORMED_WILDCARD.to_owned(),
        None if host == ANY_HOST => String::new(),
        None => host,
    }
}

fn is_dns_name(host: &str) -> bool {
    !host.is_empty() && !is_wildcard(host) && !host.starts_with('.') && key(host) == host
}
