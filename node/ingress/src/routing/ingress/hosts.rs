//! What the Ingresses of one host share: aliases, client certificates and canaries. Pure.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use client::object;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressRule};
use shared::ingress::Annotations;

use crate::{access::client_certificate::ClientPolicy, routing::canary::CanarySelector};

/// An Ingress with its parsed annotations.
pub struct Served<'i> {
    pub ingress: &'i Ingress,
    pub settings: Annotations,
    pub client_policy: Option<Arc<ClientPolicy>>,
    pub canary: Option<Arc<CanarySelector>>,
}

#[derive(Default)]
pub struct Host<'i> {
    /// All Ingresses of the host are served under these too, so that an alias bypasses no guarded path.
    pub aliases: Vec<&'i str>,
    /// That of the oldest Ingress with one.
    pub client_policy: Option<Arc<ClientPolicy>>,
    /// By namespace and path. The oldest wins.
    canaries: BTreeMap<(&'i str, &'i str), (&'i Served<'i>, &'i IngressBackend)>,
}

impl<'i> Served<'i> {
    pub fn new(ingress: &'i Ingress) -> Served<'i> {
        let settings = Annotations::of(ingress);
        let client_policy = settings.access.client_auth.as_ref().map(ClientPolicy::new).map(Arc::new);
        let canary = settings.canary.as_ref().map(CanarySelector::new).map(Arc::new);
        Served { ingress, settings, client_policy, canary }
    }

    /// The rules with their hosts.
    pub fn rules(&self) -> impl Iterator<Item = (&'i str, &'i IngressRule)> + use<'i> {
        let rules = self.ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.map(|rule| (rule.host.as_deref().unwrap_or_default(), rule))
    }
}

impl<'i> Host<'i> {
    pub fn has_canaries(&self) -> bool {
        !self.canaries.is_empty()
    }

    pub fn canary_for(&self, main: &Served<'i>, path: &'i str) -> Option<(&'i Served<'i>, &'i IngressBackend)> {
        let found = self.canaries.get(&(object::namespace(main.ingress), path)).copied();
        found.filter(|(canary, _)| canary.settings.can_be_canary_of(&main.settings))
    }
}

/// Returns an entry for each host and alias. `served` is ordered by age.
pub fn by_name<'i>(served: &'i [Served<'i>]) -> BTreeMap<&'i str, Host<'i>> {
    let mut hosts: BTreeMap<&str, Host<'_>> = BTreeMap::new();
    for one in served.iter().filter(|one| one.canary.is_none()) {
        for (name, _) in one.rules() {
            let host = hosts.entry(name).or_default();
            host.client_policy = host.client_policy.take().or_else(|| one.client_policy.clone());
        }
    }
    for one in served.iter().filter(|one| one.canary.is_some()) {
        for (name, rule) in one.rules() {
            // A canary has no routes of its own, so it must not displace an alias, a redirect or a wildcard.
            let Some(host) = hosts.get_mut(name) else { continue };
            for HTTPIngressPath { path, backend, .. } in rule.http.iter().flat_map(|http| &http.paths) {
                let key = (object::namespace(one.ingress), path.as_deref().unwrap_or_default());
                host.canaries.entry(key).or_insert((one, backend));
            }
        }
    }
    for one in served.iter().filter(|one| one.canary.is_none()) {
        // Only one Ingress sets a host's aliases, which bounds their number.
        let Some((name, _)) = one.rules().next().filter(|(name, _)| hosts[name].aliases.is_empty()) else { continue };
        for alias in &one.settings.aliases {
            let client_policy = hosts[name].client_policy.clone();
            if let Entry::Vacant(entry) = hosts.entry(alias) {
                entry.insert(Host { client_policy, ..Host::default() });
                hosts.entry(name).or_default().aliases.push(alias);
            }
        }
    }
    hosts
}
