//! Decides which namespace owns a host on the ingress' ports. Pure.
//!
//! Objects can be edited, so their age does not say which named a host first. The ingress controller therefore records
//! the owners on the built-in IngressClass, which all nodes watch and tenants cannot write.
//!
//! A host is a DNS name, [`ANY_HOST`], an Ingress wildcard for one label (`*.example.com`), or a Gateway API wildcard
//! for any number of labels (`**.example.com`).

mod claims;
mod sharing;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::object;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::json;

pub use self::{
    claims::{Claim, claims, gateway_host, ingress_hosts, www_counterpart},
    sharing::{CATCH_ALL_ANNOTATION, CERTIFICATES_ANNOTATION, SHARED_HOSTS_ANNOTATION, Sharing},
};
use super::class_annotation;

/// On the built-in IngressClass: the hosts of each namespace, as JSON. Without it, all hosts are shared.
pub const OWNERS_ANNOTATION: &str = "minik8s.io/host-owners";

/// The host of rules without one and of default backends, under nginx's name for it.
pub const ANY_HOST: &str = "_";

/// The event reason for an object that names another namespace's host.
pub const CONFLICT_REASON: &str = "HostConflict";

/// Half of the limit for all annotations of an object. About 5,000 hosts.
const MAX_RECORD_BYTES: usize = 128 << 10;

/// A host's bytes in reverse order, so that the hosts below a domain are adjacent.
type HostKey = Vec<u8>;

/// The default value shares all hosts.
#[derive(Debug, Default)]
pub struct HostOwners {
    is_enforced: bool,
    sharing: Sharing,
    /// Invariant: hosts of different namespaces overlap only through the wildcard of a catch-all namespace.
    owners: BTreeMap<HostKey, String>,
    /// The namespaces that name each shared host.
    users: BTreeMap<HostKey, BTreeSet<String>>,
}

impl HostOwners {
    /// Reads the record, which may lag behind the objects.
    pub fn recorded(classes: &[Arc<IngressClass>]) -> HostOwners {
        let Some(record) = class_annotation(classes, OWNERS_ANNOTATION) else { return HostOwners::default() };
        let record: BTreeMap<String, Vec<String>> = serde_json::from_str(record).unwrap_or_default();
        let mut owners = BTreeMap::new();
        for (namespace, hosts) in record {
            owners.extend(hosts.iter().map(|host| (key(host), namespace.clone())));
        }
        HostOwners { is_enforced: true, sharing: Sharing::of(classes), owners, users: BTreeMap::new() }
    }

    /// Keeps each recorded owner that still names its host, and gives the other hosts to the oldest claims.
    pub fn decide(classes: &[Arc<IngressClass>], claims: &[Claim<'_>]) -> HostOwners {
        let recorded = HostOwners::recorded(classes);
        if !recorded.is_enforced {
            return recorded;
        }
        let (mut kept, new): (Vec<&Claim<'_>>, Vec<&Claim<'_>>) =
            claims.iter().partition(|claim| recorded.owns(claim.namespace, &claim.host));
        // The wildcard yields if its namespace is no longer a catch-all.
        kept.sort_by_key(|claim| is_wildcard(&claim.host));
        let mut decided = HostOwners { is_enforced: true, sharing: recorded.sharing, ..HostOwners::default() };
        for Claim { namespace, host } in kept.into_iter().chain(new) {
            if decided.sharing.has_host(host) {
                decided.users.entry(key(host)).or_default().insert((*namespace).to_owned());
            } else if decided.conflict(namespace, host).is_none() {
                decided.owners.insert(key(host), (*namespace).to_owned());
            }
        }
        decided
    }

    /// Returns the value of [`OWNERS_ANNOTATION`]. If not all hosts fit, those of the largest namespaces are left out.
    pub fn to_record(&self) -> String {
        // Two quotes and a comma.
        let size = |text: &str| text.len() + 3;
        let mut bytes_by_namespace: BTreeMap<&str, usize> = BTreeMap::new();
        let mut entries = Vec::new();
        for (key, namespace) in &self.owners {
            let host = String::from_utf8_lossy(&key.iter().rev().copied().collect::<Vec<u8>>()).into_owned();
            let used = bytes_by_namespace.entry(namespace).or_default();
            let bytes = size(&host) + if *used == 0 { size(namespace) + "[]".len() } else { 0 };
            *used += bytes;
            entries.push((*used, namespace, host, bytes));
        }
        entries.sort();
        let mut record: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        let mut total = 0;
        for (_, namespace, host, bytes) in entries {
            total += bytes;
            if total > MAX_RECORD_BYTES {
                break;
            }
            record.entry(namespace).or_default().insert(host);
        }
        json!(record).to_string()
    }

    /// Returns the namespace that keeps `namespace` from using a host.
    pub fn conflict(&self, namespace: &str, host: &str) -> Option<&str> {
        if self.is_shared(host) {
            return None;
        }
        if let Some(owner) = self.owners.get(&key(host)) {
            return (owner != namespace).then_some(owner.as_str());
        }
        let reserves = |owner: &&String| *owner != namespace && !self.sharing.is_catch_all(owner);
        if let Some(owner) = find_covering(host, |key| self.owners.get(key).filter(reserves)) {
            return Some(owner);
        }
        if !is_wildcard(host) || self.sharing.is_catch_all(namespace) {
            return None;
        }
        covered(&self.owners, host).map(String::as_str).find(|owner| *owner != namespace)
    }

    /// Returns those of an Ingress's [`ingress_hosts`] that belong to other namespaces.
    pub fn lost_hosts<'h>(&self, ingress: &Ingress, hosts: &'h BTreeSet<String>) -> Vec<&'h str> {
        let mut rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        // A default backend still serves the hosts of its Ingress.
        let needs_any_host = hosts.len() == 1 || rules.any(|rule| rule.host.as_ref().is_none_or(String::is_empty));
        let needed = hosts.iter().map(String::as_str).filter(|host| *host != ANY_HOST || needs_any_host);
        needed.filter(|host| self.conflict(object::namespace(ingress), host).is_some()).collect()
    }

    /// Whether the namespace has exactly this host to itself.
    pub fn owns(&self, namespace: &str, host: &str) -> bool {
        self.owners.get(&key(host)).is_some_and(|owner| owner == namespace)
    }

    /// Whether a claim that was passed to [`HostOwners::decide`] is served.
    pub fn grants(&self, namespace: &str, host: &str) -> bool {
        self.is_shared(host) || self.owns(namespace, host)
    }

    /// Whether a namespace's routes without a host may get requests for this DNS name.
    pub fn may_catch(&self, namespace: &str, name: &str) -> bool {
        match self.owner_of(name) {
            Some(owner) => owner == namespace || self.sharing.is_catch_all(namespace),
            None => self.grants(namespace, ANY_HOST),
        }
    }

    /// Whether a namespace routes this DNS name, and may therefore provide its certificate.
    pub fn routes(&self, namespace: &str, name: &str) -> bool {
        if let Some(owner) = self.owner_of(name) {
            return owner == namespace;
        }
        if find_covering(name, |key| self.users.get(key)).is_none() {
            return self.grants(namespace, ANY_HOST);
        }
        find_covering(name, |key| self.users.get(key)?.get(namespace)).is_some()
    }

    pub fn sharing(&self) -> &Sharing {
        &self.sharing
    }

    fn owner_of(&self, name: &str) -> Option<&str> {
        // A client may send the placeholder as its host.
        if name.is_empty() || name == ANY_HOST || self.is_shared(name) {
            return None;
        }
        find_covering(name, |key| self.owners.get(key)).map(String::as_str)
    }

    fn is_shared(&self, host: &str) -> bool {
        !self.is_enforced || self.sharing.has_host(if host.is_empty() { ANY_HOST } else { host })
    }
}

/// Returns the message of a [`CONFLICT_REASON`] event. It does not reveal the other namespace.
pub fn conflict_message(host: &str) -> String {
    let problem = match host {
        ANY_HOST => "Another namespace has routes without a host, so these serve only the hosts of their own namespace",
        _ if is_wildcard(host) => "The wildcard is not served, because another namespace uses hosts that it covers",
        _ => "The host is not served, because it belongs to another namespace",
    };
    format!(
        "{problem}. To share it, an administrator can add {} to the annotation {SHARED_HOSTS_ANNOTATION} of the \
         IngressClass {}",
        sharing::entry_for(host),
        super::acme::class_name()
    )
}

/// Whether two versions of an IngressClass differ in nothing that a controller reads, except in the record.
pub fn is_record_update(old: &IngressClass, new: &IngressClass) -> bool {
    let others = |class: &IngressClass| {
        let mut annotations = class.metadata.annotations.clone().unwrap_or_default();
        annotations.remove(OWNERS_ANNOTATION);
        annotations
    };
    object::uid(old) == object::uid(new) && others(old) == others(new)
}

fn is_wildcard(host: &str) -> bool {
    host.starts_with('*')
}

fn key(host: &str) -> HostKey {
    let host = if host.is_empty() { ANY_HOST } else { host };
    host.bytes().rev().collect()
}

/// Calls `find` with the host's key, and then with those of the wildcards that cover it, most specific first.
fn find_covering<T>(host: &str, mut find: impl FnMut(&[u8]) -> Option<T>) -> Option<T> {
    let mut key = key(host);
    if let Some(found) = find(&key) {
        return Some(found);
    }
    let mut is_parent = true;
    while let Some(dot) = key.iter().rposition(|byte| *byte == b'.') {
        key.truncate(dot + 1);
        key.push(b'*');
        if is_parent && let Some(found) = find(&key) {
            return Some(found);
        }
        key.push(b'*');
        if let Some(found) = find(&key) {
            return Some(found);
        }
        key.truncate(dot);
        is_parent = false;
    }
    None
}

/// Iterates over the values of the hosts that a wildcard covers.
fn covered<'m, T>(by_host: &'m BTreeMap<HostKey, T>, wildcard: &str) -> impl Iterator<Item = &'m T> + use<'m, T> {
    let domain = key(wildcard.trim_start_matches('*'));
    let length = domain.len();
    let is_deep = wildcard.starts_with("**");
    let below = by_host.range(domain.clone()..).take_while(move |(key, _)| key.starts_with(&domain));
    below.filter(move |(key, _)| is_deep || !key[length..].contains(&b'.')).map(|(_, value)| value)
}

#[cfg(test)]
mod tests;
