//! Indexes Services and EndpointSlices by Service and by IP, for the proxy and DNS. Pure.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

use api::net::ip_family::Family;
use client::{Key, object};
use k8s_openapi::api::core::v1::{Namespace, Node};
use shared::avoided_nodes::AvoidedNodes;
use shared::views::{
    endpoint_slice::{Endpoint, EndpointSlice},
    service::{Service, ServiceKind},
};

use crate::podnet::routes::internal_ip;

#[derive(Clone, Debug, Default)]
pub struct Index {
    /// Invariant: no entry is empty.
    entries: HashMap<Key, ServiceEntry>,
    by_cluster_ip: ByAddress,
    /// Headless Services only; other endpoints have no PTR records.
    by_endpoint_ip: ByAddress,
    namespaces: BTreeSet<String>,
    /// By node name. Invariant: no entry is empty.
    node_ips: HashMap<String, Vec<IpAddr>>,
    /// Whether a controller grants `externalIPs`. None does if `--controllers` has neither `service` nor
    /// `endpointslice`.
    pub requires_grants: bool,
    /// Whether the servers leave all Services of type `LoadBalancer` to another load balancer.
    pub is_load_balancer_disabled: bool,
    pub avoided: AvoidedNodes,
}

/// A Service and its slices. Slices may exist without the Service.
#[derive(Clone, Debug, Default)]
struct ServiceEntry {
    service: Option<Arc<Service>>,
    /// Sorted by name.
    slices: Box<[Arc<EndpointSlice>]>,
}

impl ServiceEntry {
    fn cluster_ips(&self) -> BTreeSet<IpAddr> {
        self.service.iter().flat_map(|service| service.cluster_ips.iter().copied()).collect()
    }

    fn headless_endpoint_ips(&self) -> BTreeSet<IpAddr> {
        let is_headless = self.service.as_ref().is_some_and(|service| service.kind == ServiceKind::Headless);
        let slices = self.slices.iter().filter(|_| is_headless);
        slices.flat_map(|slice| &slice.endpoints).flat_map(Endpoint::ips).collect()
    }

    /// Replaces or removes the slice called `name`.
    fn put(&mut self, name: &str, slice: Option<&Arc<EndpointSlice>>) {
        let before = self.slices.iter().filter(|other| *other.identity.key.name < *name);
        let after = self.slices.iter().filter(|other| *other.identity.key.name > *name);
        self.slices = before.chain(slice).chain(after).cloned().collect();
    }
}

impl Index {
    pub fn new<'a>(
        services: impl Iterator<Item = Arc<Service>>,
        slices: impl Iterator<Item = Arc<EndpointSlice>>,
        namespaces: impl Iterator<Item = &'a Namespace>,
        nodes: impl Iterator<Item = &'a Node>,
    ) -> Index {
        let mut index = Index::default();
        for service in services {
            index.set_service(&service.identity.key, Some(Arc::clone(&service)));
        }
        for slice in slices {
            index.set_slice(None, Some(&slice));
        }
        for namespace in namespaces {
            index.set_namespace(object::name(namespace), Exists::Yes);
        }
        for node in nodes {
            index.set_node(object::name(node), Some(node));
        }
        index
    }

    pub fn service(&self, key: &Key) -> Option<&Arc<Service>> {
        self.entries.get(key)?.service.as_ref()
    }

    /// Returns a Service as the rules serve it: without `externalIPs` while it waits for its first review, and without
    /// the built-in load balancer if that is disabled.
    pub fn served(&self, key: &Key) -> Option<Cow<'_, Service>> {
        let mut service = Cow::Borrowed(&**self.service(key)?);
        if self.requires_grants && service.grant.is_none() && !service.external_ips.is_empty() {
            service.to_mut().external_ips = Box::default();
        }
        if self.is_load_balancer_disabled && service.has_built_in_load_balancer {
            service.to_mut().has_built_in_load_balancer = false;
        }
        Some(service)
    }

    pub fn services(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().filter(|(_, entry)| entry.service.is_some()).map(|(key, _)| key)
    }

    pub fn slices(&self, service: &Key) -> Vec<&EndpointSlice> {
        self.entries.get(service).into_iter().flat_map(|entry| &entry.slices).map(Arc::as_ref).collect()
    }

    /// Returns every endpoint with its Service.
    pub fn endpoints(&self) -> impl Iterator<Item = (&Key, &Endpoint)> {
        self.entries.iter().flat_map(|(key, entry)| {
            entry.slices.iter().flat_map(|slice| &slice.endpoints).map(move |endpoint| (key, endpoint))
        })
    }

    pub fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.contains(name)
    }

    pub fn by_cluster_ip(&self, ip: IpAddr) -> Option<&Key> {
        self.by_cluster_ip.services_at(ip).next()
    }

    /// Returns the headless Services that have `ip` as an endpoint.
    pub fn by_endpoint_ip(&self, ip: IpAddr) -> impl Iterator<Item = &Key> {
        self.by_endpoint_ip.services_at(ip)
    }

    pub fn set_namespace(&mut self, name: &str, exists: Exists) {
        match exists {
            Exists::Yes => self.namespaces.insert(name.to_owned()),
            Exists::No => self.namespaces.remove(name),
        };
    }

    pub fn node_ips(&self, name: &str) -> Option<&[IpAddr]> {
        self.node_ips.get(name).map(Vec::as_slice)
    }

    /// Updates or removes a Node.
    pub fn set_node(&mut self, name: &str, node: Option<&Node>) {
        let ips: Vec<IpAddr> =
            [Family::V4, Family::V6].into_iter().filter_map(|family| internal_ip(node?, family)).collect();
        if ips.is_empty() {
            self.node_ips.remove(name);
        } else {
            self.node_ips.insert(name.to_owned(), ips);
        }
    }

    /// Updates or removes a Service.
    pub fn set_service(&mut self, key: &Key, service: Option<Arc<Service>>) {
        self.change(key, |entry| entry.service = service);
    }

    /// Applies a slice change, idempotently. Returns the affected Services.
    pub fn set_slice(&mut self, old: Option<&EndpointSlice>, new: Option<&Arc<EndpointSlice>>) -> Vec<Key> {
        let added = new.and_then(|slice| Some((slice.service()?, &slice.identity.key.name, Some(slice))));
        let before = old.and_then(|slice| Some((slice.service()?, &slice.identity.key.name, None)));
        let removed = before.filter(|before| added.as_ref().is_none_or(|added| added.0 != before.0));
        let put = |(service, name, slice): (Key, &String, _)| {
            self.change(&service, |entry| entry.put(name, slice));
            service
        };
        removed.into_iter().chain(added).map(put).collect()
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut ServiceEntry)) {
        let entry = self.entries.entry(key.clone()).or_default();
        let (cluster_ips, endpoints) = (entry.cluster_ips(), entry.headless_endpoint_ips());
        change(entry);
        self.by_cluster_ip.update(key, &cluster_ips, &entry.cluster_ips());
        self.by_endpoint_ip.update(key, &endpoints, &entry.headless_endpoint_ips());
        if entry.service.is_none() && entry.slices.is_empty() {
            self.entries.remove(key);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exists {
    Yes,
    No,
}

/// An IP-to-Service multimap, stored as sorted pairs because most IPs belong to one Service. A Service may have many
/// IPs, so its key is shared through an `Arc`.
#[derive(Clone, Debug, Default)]
struct ByAddress(BTreeSet<(IpAddr, Arc<Key>)>);

impl ByAddress {
    fn services_at(&self, ip: IpAddr) -> impl Iterator<Item = &Key> {
        // The default key is empty, so it sorts before every other key for this IP.
        self.0.range((ip, Arc::default())..).take_while(move |(entry_ip, _)| *entry_ip == ip).map(|(_, key)| &**key)
    }

    fn update(&mut self, key: &Key, old: &BTreeSet<IpAddr>, new: &BTreeSet<IpAddr>) {
        let key = Arc::new(key.clone());
        for ip in old.difference(new) {
            self.0.remove(&(*ip, Arc::clone(&key)));
        }
        self.0.extend(new.difference(old).map(|ip| (*ip, Arc::clone(&key))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_ips_wait_for_review_once_grants_are_required() {
        let service = serde_json::json!({"spec": {"externalIPs": ["192.0.2.1"]}});
        let key = Key::new("n", "web");
        for (requires_grants, expected) in [(false, 1), (true, 0)] {
            let mut index = Index { requires_grants, ..Index::default() };
            index.set_service(&key, Some(Arc::new(serde_json::from_value(service.clone()).unwrap())));
            assert_eq!(index.served(&key).unwrap().external_ips.len(), expected);
        }
    }
}
