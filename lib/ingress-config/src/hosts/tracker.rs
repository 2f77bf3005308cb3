//! Decides only the hosts that a change touches, with the same results as [`HostOwners::decide`]. Pure.
//!
//! Once all hosts are decided, an owner keeps its host while it names it, and a refused claim stays refused until an
//! overlapping host changes. That leaves the touched hosts, and those without an owner that overlap with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use api::net::gateway::GatewayGraph;
use client::object;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::{
    Claim, HostKey, HostOwners, OwnerChanges, RecordReader, claims,
    claims::{claims_hosts, creation_time, gateway_claims},
    covered, find_covering, host_of, is_wildcard, key,
};

/// The objects as they are now.
#[derive(Clone, Copy)]
pub struct ClaimSources<'a> {
    pub classes: &'a [Arc<IngressClass>],
    pub graph: GatewayGraph<'a>,
    pub ingresses: &'a dyn IngressLookup,
}

pub trait IngressLookup {
    fn all(&self) -> Vec<Arc<Ingress>>;

    /// Returns exactly those Ingresses whose [`super::ingress_hosts`] include the host.
    fn with_host(&self, host: &str) -> Vec<Arc<Ingress>>;
}

#[derive(Default)]
pub struct OwnerTracker {
    reader: RecordReader,
    /// Whether all hosts but those in `touched` are decided.
    is_current: bool,
    /// A host stays here until its decision is read back, so a failed write loses nothing.
    touched: BTreeSet<String>,
    /// At least the hosts that are named and have no recorded owner.
    unowned: BTreeMap<HostKey, ()>,
    /// By host.
    gateway_claimants: BTreeMap<String, BTreeSet<Claimant>>,
}

/// Sorts as [`claims()`] does.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Claimant {
    created: String,
    namespace: String,
}

impl OwnerTracker {
    /// Call it with the old and new hosts of each Ingress that changes.
    pub fn touch(&mut self, hosts: BTreeSet<String>) {
        if self.is_current {
            self.touched.extend(hosts);
        }
    }

    /// Call it when a class changes, or changes were missed.
    pub fn touch_all(&mut self) {
        self.is_current = false;
    }

    /// Returns the stored owners, as of the last decision.
    pub fn reader(&self) -> &RecordReader {
        &self.reader
    }

    /// Returns what has to change in the stored owners. There must be a record.
    pub fn decide(&mut self, sources: ClaimSources<'_>) -> OwnerChanges {
        if self.reader.update(sources.classes, sources.graph.namespaces).is_parsed {
            self.touch_all();
        }
        self.update_gateway_claimants(sources);
        let changes = if self.is_current { self.decide_touched(sources) } else { self.decide_all(sources) };
        self.touched = changes.keys().cloned().collect();
        changes
    }

    fn update_gateway_claimants(&mut self, sources: ClaimSources<'_>) {
        let mut new: BTreeMap<String, BTreeSet<Claimant>> = BTreeMap::new();
        for (created, Claim { namespace, host }) in gateway_claims(sources.classes, sources.graph) {
            new.entry(host).or_default().insert(Claimant { created, namespace: namespace.to_owned() });
        }
        let old = &self.gateway_claimants;
        let changed = old.keys().chain(new.keys()).filter(|host| old.get(*host) != new.get(*host));
        self.touched.extend(changed.cloned());
        self.gateway_claimants = new;
    }

    fn decide_all(&mut self, sources: ClaimSources<'_>) -> OwnerChanges {
        let ingresses = sources.ingresses.all();
        let claims = claims(&ingresses, sources.classes, sources.graph);
        let stored = HostOwners::clone(self.reader.owners());
        // Hosts that do not fit into the record are no change.
        let decided = HostOwners::parse(Some(&stored.updated(&claims).to_record()), sources.classes);
        let stored = self.reader.owners();
        let mut changes = OwnerChanges::new();
        for owners in [&**stored, &decided] {
            for host in owners.owners.keys().chain(owners.shared_owners.keys()).map(|key| host_of(key)) {
                let owner = decided.recorded_owner(&host);
                if owner != stored.recorded_owner(&host) {
                    changes.insert(host, owner.map(str::to_owned));
                }
            }
        }
        let unowned = claims.iter().filter(|claim| stored.recorded_owner(&claim.host).is_none());
        self.unowned = unowned.map(|claim| (key(&claim.host), ())).collect();
        // A wildcard may have to yield although its owner names it, which only this function finds.
        self.is_current = !changes.keys().any(|host| is_wildcard(host) && stored.recorded_owner(host).is_some());
        changes
    }

    fn decide_touched(&mut self, sources: ClaimSources<'_>) -> OwnerChanges {
        let mut seen = mem::take(&mut self.touched);
        let mut queue = Vec::from_iter(seen.iter().cloned());
        let mut before = OwnerChanges::new();
        let mut by_age: BTreeSet<(Claimant, String)> = BTreeSet::new();
        while let Some(host) = queue.pop() {
            self.unowned.remove(&key(&host));
            let Some(claimants) = self.claimants_if_free(&host, sources) else { continue };
            for other in self.unowned_overlaps(&host) {
                if seen.insert(other.clone()) {
                    queue.push(other);
                }
            }
            if !claimants.is_empty() {
                self.unowned.insert(key(&host), ());
            }
            by_age.extend(claimants.into_iter().map(|claimant| (claimant, host.clone())));
            let owner = self.reader.owners().recorded_owner(&host).map(str::to_owned);
            before.insert(host, owner);
        }
        // Decided in place and then undone, because a copy would cost as much as all hosts.
        let owners = self.reader.owners_mut();
        for host in before.keys() {
            owners.set_owner(host, None);
        }
        for (claimant, host) in &by_age {
            owners.grant(&claimant.namespace, host);
        }
        let mut changes = OwnerChanges::new();
        for (host, old) in &before {
            let new = owners.recorded_owner(host);
            if new != old.as_deref() {
                changes.insert(host.clone(), new.map(str::to_owned));
            }
        }
        owners.apply(&before);
        changes
    }

    /// Returns those that name a host, or `None` if its recorded owner is one of them.
    fn claimants_if_free(&self, host: &str, sources: ClaimSources<'_>) -> Option<Vec<Claimant>> {
        let owner = self.reader.owners().recorded_owner(host);
        let mut ingresses = sources.ingresses.with_host(host);
        ingresses.retain(|ingress| claims_hosts(ingress, sources.classes));
        let mut claimants = Vec::from_iter(self.gateway_claimants.get(host).into_iter().flatten().cloned());
        if claimants.iter().any(|claimant| Some(claimant.namespace.as_str()) == owner)
            || ingresses.iter().any(|ingress| Some(object::namespace(&**ingress)) == owner)
        {
            return None;
        }
        for ingress in ingresses.iter().map(Arc::as_ref) {
            let namespace = object::namespace(ingress).to_owned();
            claimants.push(Claimant { created: creation_time(ingress), namespace });
        }
        Some(claimants)
    }

    fn unowned_overlaps(&self, host: &str) -> Vec<String> {
        let mut found = Vec::new();
        find_covering(host, |key| {
            if self.unowned.contains_key(key) {
                found.push(host_of(key));
            }
            None::<()>
        });
        if is_wildcard(host) {
            found.extend(covered(&self.unowned, host).map(|(key, ())| host_of(key)));
        }
        found
    }
}
