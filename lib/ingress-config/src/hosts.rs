//! Decides which namespace owns a host on the ingress' ports. Pure.
//!
//! Objects can be edited, so their age does not say which named a host first. The ingress controller therefore records
//! the owners on the built-in IngressClass, which all nodes watch and tenants cannot write. Recent changes are in a
//! [`Journal`].
//!
//! A host is a DNS name, [`ANY_HOST`], an Ingress wildcard for one label (`*.example.com`), or a Gateway API wildcard
//! for any number of labels (`**.example.com`).

mod claims;
mod journal;
mod reader;
mod replace;
mod sharing;
mod tracker;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::net::gateway::GatewayGraph;
use client::object;
use k8s_openapi::api::{
    core::v1::Namespace,
    networking::v1::{Ingress, IngressClass},
};
use serde_json::json;

pub use self::{
    claims::{Claim, claims, gateway_host, ingress_hosts, route_host, www_counterpart},
    journal::{JOURNAL_ANNOTATION, JOURNAL_NAMESPACE, Journal, OwnerChanges},
    reader::{RecordReader, RecordUpdate},
    sharing::{CATCH_ALL_ANNOTATION, CERTIFICATES_ANNOTATION, SHARED_HOSTS_ANNOTATION, Sharing},
    tracker::{ClaimSources, IngressLookup, OwnerTracker},
};
use super::{class_annotation, is_served};

/// On the built-in IngressClass: the hosts of each namespace, as JSON. Also on [`COPY_NAMESPACE`]. Only a cluster from
/// before this record has neither, and shares all hosts.
pub const OWNERS_ANNOTATION: &str = "minik8s.io/host-owners";

/// Has a copy of the record, which outlasts the IngressClass. It cannot be deleted, and unlike `kube-system` it has
/// room in its annotations.
pub const COPY_NAMESPACE: &str = "kube-public";

/// The host of rules without one and of default backends, under nginx's name for it.
pub const ANY_HOST: &str = "_";

/// The event reason for an object that names another namespace's host.
pub const CONFLICT_REASON: &str = "HostConflict";

/// Events expire, so a lasting conflict is reported again after this time. The event recorder's rate limit allows an
/// object three events in it.
pub const CONFLICT_REPEAT_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// Half of the limit for all annotations of an object. About 5,000 hosts.
const MAX_RECORD_BYTES: usize = 128 << 10;

/// A host's bytes in reverse order, so that the hosts below a domain are adjacent.
type HostKey = Vec<u8>;

/// The default value shares all hosts.
#[derive(Clone, Debug, Default)]
pub struct HostOwners {
    is_enforced: bool,
    sharing: Sharing,
    /// The hosts that are not shared. Invariant: those of different namespaces overlap only through the wildcard of a
    /// catch-all namespace.
    owners: BTreeMap<HostKey, String>,
    /// The namespace to which each shared host returns when it is no longer shared. Until then it has no privilege.
    shared_owners: BTreeMap<HostKey, String>,
    /// The namespaces that name each shared host.
    users: BTreeMap<HostKey, BTreeSet<String>>,
    /// The hosts of each namespace's Ingresses, which its Gateways do not pass on to other namespaces.
    ingress_hosts: BTreeMap<String, BTreeMap<HostKey, ()>>,
}

/// Another namespace's host that equals, covers or is covered by a claimed one.
#[derive(Debug, PartialEq, Eq)]
pub struct Overlap<'a> {
    pub namespace: &'a str,
    pub host: String,
    /// The narrowest entry of [`SHARED_HOSTS_ANNOTATION`] that ends this overlap.
    pub entry: String,
}

impl HostOwners {
    /// Reads the record, or else its copy, and the journal. They may lag behind the objects.
    pub fn stored(classes: &[Arc<IngressClass>], namespaces: &[Arc<Namespace>]) -> HostOwners {
        let record = record_or_copy(classes, namespaces);
        let mut stored = HostOwners::parse(record, classes);
        if let Some(record) = record.filter(|_| Journal::text(namespaces).is_some()) {
            stored.apply(&Journal::of(namespaces).changes_since(&Journal::digest(record)));
        }
        stored
    }

    /// Reads only the record on the class, which lacks the changes in the journal.
    pub fn recorded(classes: &[Arc<IngressClass>]) -> HostOwners {
        HostOwners::parse(class_annotation(classes, OWNERS_ANNOTATION), classes)
    }

    /// Decides on the hosts that the objects name now, from the stored owners.
    pub fn current(ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>], graph: GatewayGraph<'_>) -> HostOwners {
        HostOwners::decide(ingresses, classes, graph).with_ingresses(ingresses, classes)
    }

    /// Like [`HostOwners::current`], without what [`HostOwners::withholds`] needs.
    pub fn decide(ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>], graph: GatewayGraph<'_>) -> HostOwners {
        HostOwners::stored(classes, graph.namespaces).updated(&claims(ingresses, classes, graph))
    }

    /// Returns the hosts that are not shared, and whose owner is not the same in both.
    pub fn changed_hosts(&self, other: &HostOwners) -> BTreeSet<String> {
        let entries = self.owners.iter().chain(&other.owners);
        let changed = entries.filter(|(key, _)| self.owners.get(*key) != other.owners.get(*key));
        changed.map(|(key, _)| host_of(key)).collect()
    }

    /// Adds what [`HostOwners::withholds`] needs.
    pub fn with_ingresses(mut self, ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>]) -> HostOwners {
        for ingress in ingresses.iter().map(Arc::as_ref).filter(|ingress| is_served(ingress, classes)) {
            let hosts = self.ingress_hosts.entry(object::namespace(ingress).to_owned()).or_default();
            hosts.extend(ingress_hosts(ingress).iter().filter(|host| *host != ANY_HOST).map(|host| (key(host), ())));
        }
        self
    }

    /// Whether a Gateway must not serve a host for a ListenerSet or route of `namespace`, because it overlaps with that
    /// of an Ingress in the Gateway's own namespace. `allowedListeners` and `allowedRoutes` share only the Gateway.
    pub fn withholds(&self, gateway_namespace: &str, namespace: &str, host: &str) -> bool {
        let Some(hosts) = self.ingress_hosts.get(gateway_namespace) else { return false };
        let covers = || is_wildcard(host) && covered(hosts, host).any(|(key, ())| !self.is_shared(&host_of(key)));
        namespace != gateway_namespace
            && !self.is_shared(host)
            && (find_covering(host, |key| hosts.get(key)).is_some() || covers())
    }

    fn parse(record: Option<&str>, classes: &[Arc<IngressClass>]) -> HostOwners {
        let Some(record) = record else { return HostOwners::default() };
        let record: BTreeMap<String, Vec<String>> = serde_json::from_str(record).unwrap_or_default();
        let mut recorded = HostOwners { is_enforced: true, sharing: Sharing::of(classes), ..HostOwners::default() };
        for (namespace, hosts) in record {
            for host in hosts {
                recorded.set_owner(&host, Some(&namespace));
            }
        }
        recorded
    }

    /// Keeps each recorded owner that still names its host, and gives the other hosts to the oldest claims. A shared
    /// host has an owner too, so that nothing a namespace does while it is shared takes it from another.
    fn updated(self, claims: &[Claim<'_>]) -> HostOwners {
        let recorded = self;
        if !recorded.is_enforced {
            return recorded;
        }
        let (mut kept, new): (Vec<&Claim<'_>>, Vec<&Claim<'_>>) =
            claims.iter().partition(|claim| recorded.is_recorded(claim));
        // A wildcard covers another namespace's recorded host only while that is shared, or while its own namespace is
        // a catch-all. Afterwards the wildcard yields.
        kept.sort_by_key(|claim| breadth(&claim.host));
        let mut decided = HostOwners { is_enforced: true, sharing: recorded.sharing.clone(), ..HostOwners::default() };
        for claim in kept.into_iter().chain(new) {
            let Claim { namespace, host } = claim;
            let is_shared = decided.sharing.has_host(host);
            if is_shared {
                decided.users.entry(key(host)).or_default().insert((*namespace).to_owned());
            }
            if is_shared && recorded.is_recorded(claim) {
                decided.set_owner(host, Some(*namespace));
            } else {
                decided.grant(namespace, host);
            }
        }
        decided
    }

    /// Gives a host to a namespace, unless it overlaps with that of another.
    fn grant(&mut self, namespace: &str, host: &str) {
        if self.find_overlap(&self.owners, namespace, host).is_none()
            && (!self.is_shared(host) || self.find_overlap(&self.shared_owners, namespace, host).is_none())
        {
            self.set_owner(host, Some(namespace));
        }
    }

    fn set_owner(&mut self, host: &str, owner: Option<&str>) {
        let owners = if self.is_shared(host) { &mut self.shared_owners } else { &mut self.owners };
        match owner {
            Some(owner) => owners.insert(key(host), owner.to_owned()),
            None => owners.remove(&key(host)),
        };
    }

    pub fn apply(&mut self, changes: &OwnerChanges) {
        for (host, owner) in changes {
            self.set_owner(host, owner.as_deref());
        }
    }

    /// Returns the owner of exactly this host, even while it is shared.
    pub fn recorded_owner(&self, host: &str) -> Option<&str> {
        let key = key(host);
        self.owners.get(&key).or_else(|| self.shared_owners.get(&key)).map(String::as_str)
    }

    /// Returns the value of [`OWNERS_ANNOTATION`]. If not all hosts fit, those of the largest namespaces are left out.
    pub fn to_record(&self) -> String {
        // Two quotes and a comma.
        let size = |text: &str| text.len() + 3;
        let mut bytes_by_namespace: BTreeMap<&str, usize> = BTreeMap::new();
        let mut entries = Vec::new();
        for (key, namespace) in self.owners.iter().chain(&self.shared_owners) {
            let host = host_of(key);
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
        self.find_overlap(&self.owners, namespace, host).map(|(_, owner)| owner.as_str())
    }

    /// Describes a [`HostOwners::conflict`], for a user who may read the record.
    pub fn overlap(&self, namespace: &str, host: &str) -> Option<Overlap<'_>> {
        let (key, owner) = self.find_overlap(&self.owners, namespace, host).filter(|_| !self.is_shared(host))?;
        let owned = host_of(key);
        let narrower = if breadth(&owned) < breadth(host) { owned.as_str() } else { host };
        let entry = sharing::entry_for(narrower).to_owned();
        Some(Overlap { namespace: owner, host: owned, entry })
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

    /// Whether a claim that [`HostOwners::current`] has seen is served.
    pub fn grants(&self, namespace: &str, host: &str) -> bool {
        self.is_shared(host) || self.owns(namespace, host)
    }

    /// Like [`HostOwners::grants`], for the hostname of a listener or route that `namespace` has on a Gateway.
    pub fn grants_through(&self, gateway_namespace: &str, namespace: &str, hostname: &str) -> bool {
        let host = gateway_host(hostname);
        self.grants(gateway_namespace, &host) && !self.withholds(gateway_namespace, namespace, &host)
    }

    /// Whether a DNS name has another owner. A wildcard of `namespace` covers it only if that is a catch-all.
    pub fn belongs_to_other(&self, namespace: &str, name: &str) -> bool {
        self.owner_of(name).is_some_and(|owner| owner != namespace)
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

    /// Returns an entry of `owners` that keeps `namespace` from owning a host.
    fn find_overlap<'m>(
        &self,
        owners: &'m BTreeMap<HostKey, String>,
        namespace: &str,
        host: &str,
    ) -> Option<(&'m HostKey, &'m String)> {
        if let Some((key, owner)) = owners.get_key_value(&key(host)) {
            return (owner != namespace).then_some((key, owner));
        }
        let reserves = |owner: &str| owner != namespace && !self.sharing.is_catch_all(owner);
        if let Some(entry) = find_covering(host, |key| owners.get_key_value(key).filter(|(_, owner)| reserves(owner))) {
            return Some(entry);
        }
        if !is_wildcard(host) || self.sharing.is_catch_all(namespace) {
            return None;
        }
        covered(owners, host).find(|(_, owner)| *owner != namespace)
    }

    fn is_recorded(&self, Claim { namespace, host }: &Claim<'_>) -> bool {
        self.recorded_owner(host) == Some(*namespace)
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

/// Whether a namespace has the copy of the record, or the journal.
pub fn holds_record(namespace: &str) -> bool {
    [COPY_NAMESPACE, JOURNAL_NAMESPACE].contains(&namespace)
}

pub fn record_or_copy<'a>(classes: &'a [Arc<IngressClass>], namespaces: &'a [Arc<Namespace>]) -> Option<&'a str> {
    class_annotation(classes, OWNERS_ANNOTATION)
        .or_else(|| namespace_annotation(namespaces, COPY_NAMESPACE, OWNERS_ANNOTATION))
}

fn namespace_annotation<'a>(namespaces: &'a [Arc<Namespace>], namespace: &str, name: &str) -> Option<&'a str> {
    let holder = namespaces.iter().find(|holder| object::name(&***holder) == namespace)?;
    object::annotation(&**holder, name)
}

/// Returns the message of a [`CONFLICT_REASON`] event. It reveals neither the other namespace nor its other hosts.
pub fn conflict_message(host: &str) -> String {
    if host == ANY_HOST {
        let problem =
            "Another namespace has routes without a host, so these serve only the hosts of their own namespace";
        format!("{problem}. {}", sharing_advice(host))
    } else if is_wildcard(host) {
        let wildcard = sharing::entry_for(host);
        let advice = sharing_advice("the overlapping host");
        format!("The wildcard {wildcard} is not served, because it overlaps with a host of another namespace. {advice}")
    } else {
        format!("The host {host} is not served, because it belongs to another namespace. {}", sharing_advice(host))
    }
}

pub fn sharing_advice(entry: &str) -> String {
    format!(
        "To share it, an administrator can add {entry} to the annotation {SHARED_HOSTS_ANNOTATION} of the \
         IngressClass {}",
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

pub fn is_wildcard(host: &str) -> bool {
    host.starts_with('*')
}

fn key(host: &str) -> HostKey {
    let host = if host.is_empty() { ANY_HOST } else { host };
    host.bytes().rev().collect()
}

fn host_of(key: &[u8]) -> String {
    String::from_utf8_lossy(&key.iter().rev().copied().collect::<Vec<u8>>()).into_owned()
}

/// A sort key that puts a host before the wildcards that cover it.
fn breadth(host: &str) -> (bool, Reverse<usize>, bool) {
    (is_wildcard(host), Reverse(host.matches('.').count()), host.starts_with("**"))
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

/// Iterates over the entries of the hosts that a wildcard covers.
fn covered<'m, T>(
    by_host: &'m BTreeMap<HostKey, T>,
    wildcard: &str,
) -> impl Iterator<Item = (&'m HostKey, &'m T)> + use<'m, T> {
    let domain = key(wildcard.trim_start_matches('*'));
    let length = domain.len();
    let is_deep = wildcard.starts_with("**");
    let below = by_host.range(domain.clone()..).take_while(move |(key, _)| key.starts_with(&domain));
    below.filter(move |(key, _)| is_deep || !key[length..].contains(&b'.'))
}

#[cfg(test)]
mod tests;
