//! Keeps a namespace from leading the proxy into another that has no ReferenceGrant for it.
//!
//! A NetworkPolicy that admits the ingress admits every namespace's routes, so it cannot tell them apart. Addresses are
//! checked, not names, which can resolve to anything. An address belongs to the Services that have it, or whose
//! selector matches its pod. Only the EndpointSlice controller's slices prove that: it corrects a slice that claims to
//! be one of them.

#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Once},
};

use api::{meta, net::gateway::Objects};
use client::{Cache, Client, Key};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use netdata::Cidr;
use parking_lot::RwLock;
use shared::{
    network_policy::{self, Direction},
    port_grant,
    reference_grant::permits_service,
    views::{
        endpoint_slice::{Endpoint, EndpointSlice},
        service::{Port, Protocol, Service},
    },
};

use super::BackendResolver;
use crate::{error::ProxyError, routing::table::Target};

/// The name of the indexes by IP address. That of Services also has their node ports.
const BY_ADDRESS: &str = "address";

pub struct References {
    /// The pod network.
    pub cluster_cidrs: Vec<Cidr>,
    policies: Arc<Cache<NetworkPolicy>>,
    /// Changes only under the write lock of the resolver's `endpoints`, which depends on it.
    grants: RwLock<Arc<Objects>>,
    /// The indexes are large, and most clusters never need them.
    indexed: Once,
}

/// What is at an address.
enum Owner {
    /// The kernel forwards it to the endpoints of this Service, at the port with this index, if it has the port.
    Frontend(Arc<Service>, Option<usize>),
    /// A pod that these Services select. Invariant: not empty.
    Pod(Vec<Key>),
    /// A part of the pod network, whose namespace is unknown.
    UnknownPod,
    Outside,
}

impl References {
    pub fn new(client: &Client) -> References {
        References {
            cluster_cidrs: Vec::new(),
            policies: client.cache(),
            grants: RwLock::default(),
            indexed: Once::new(),
        }
    }

    pub async fn synced(&self) {
        self.policies.synced().await;
    }

    /// Checks an auth server that the namespace `from` names. Many namespaces share one, and their pods can call it
    /// anyway. So it takes a grant only if its namespace has policies that could deny that.
    pub fn check_auth_server(&self, from: &str, server: &Key) -> Result<(), ProxyError> {
        let is_isolated = || {
            self.policies.list_in(&server.namespace).iter().any(|it| network_policy::isolates(it, Direction::Ingress))
                || self.policies.undecodable().iter().any(|it| it.key.namespace == server.namespace)
        };
        if self.permits(from, server) || !is_isolated() { Ok(()) } else { Err(ProxyError::AuthNotGranted) }
    }

    fn permits(&self, from: &str, service: &Key) -> bool {
        if service.namespace == from {
            return true;
        }
        let objects = self.grants.read();
        let Some(grants) = objects.get("referencegrants") else { return false };
        let later = grants.range((service.namespace.clone(), String::new())..);
        later.take_while(|((namespace, _), _)| *namespace == service.namespace).any(|(_, grant)| {
            meta::deletion_timestamp(grant).is_none() && permits_service(&grant["spec"], from, &service.name)
        })
    }
}

impl BackendResolver {
    /// Takes a snapshot with the ReferenceGrants.
    pub fn set_grants(&self, grants: Arc<Objects>) {
        let mut cached = self.endpoints.write();
        let mut current = self.references.grants.write();
        if !Arc::ptr_eq(&current, &grants) {
            *current = grants;
            cached.by_port.clear();
        }
    }

    /// Checks an address that the name of an ExternalName Service resolves to.
    pub(super) fn check_alias(&self, to: &Target, address: SocketAddr) -> Result<(), ProxyError> {
        let from = &to.service.namespace;
        let is_permitted = match self.owner(address, if to.is_udp { Protocol::Udp } else { Protocol::Tcp }) {
            Owner::Frontend(service, port) => {
                self.references.permits(from, &service.identity.key)
                    && port.is_none_or(|port| !self.endpoints(&service, &service.ports[port]).lacks_grant)
            }
            Owner::Pod(services) => services.iter().any(|service| self.references.permits(from, service)),
            Owner::UnknownPod => false,
            Owner::Outside => true,
        };
        if is_permitted { Ok(()) } else { Err(ProxyError::BackendNotGranted) }
    }

    /// Checks the endpoints that no selector has put into a Service's slices.
    pub(super) fn may_use_endpoints(&self, slices: &[Arc<EndpointSlice>], port: &Port) -> bool {
        slices.iter().filter(|slice| !slice.is_of_selector).all(|slice| {
            let from = &slice.identity.key.namespace;
            let is_permitted = |address: SocketAddr| match self.owner(address, port.protocol) {
                Owner::Frontend(service, _) => self.references.permits(from, &service.identity.key),
                Owner::Pod(services) => services.iter().any(|service| self.references.permits(from, service)),
                // Operators list their own pods in this way, such as a database's leader.
                Owner::UnknownPod | Owner::Outside => true,
            };
            let mut numbers = slice.ports.iter().filter(|it| it.name == port.name).filter_map(|it| it.number);
            numbers.all(|number| slice.endpoints.iter().all(|it| is_permitted(SocketAddr::new(it.ip, number))))
        })
    }

    /// The cluster's own addresses come first, because any Service can list them as its `externalIPs`.
    fn owner(&self, address: SocketAddr, protocol: Protocol) -> Owner {
        self.references.indexed.call_once(|| {
            self.services.add_index(BY_ADDRESS, service_addresses);
            self.slices.add_index(BY_ADDRESS, pod_addresses);
        });
        let ip = address.ip().to_canonical();
        let is_port = |port: &Port| port.protocol == protocol && port.number == address.port();
        let services = self.services.by_index(BY_ADDRESS, &ip.to_string());
        if let Some(service) = services.iter().find(|service| service.cluster_ips.contains(&ip)) {
            return Owner::Frontend(Arc::clone(service), service.ports.iter().position(is_port));
        }
        let is_in_pod_network = self.references.cluster_cidrs.iter().any(|cidr| cidr.contains(ip));
        let slices = self.slices.by_index(BY_ADDRESS, &ip.to_string());
        let selecting: Vec<Key> = slices.iter().filter_map(|slice| slice.service()).collect();
        // CNI plugins may use other ranges. A pod on the host network does not make the node its namespace's.
        if !selecting.is_empty() && (is_in_pod_network || !self.external_names.is_node(ip)) {
            return Owner::Pod(selecting);
        }
        if is_in_pod_network {
            return Owner::UnknownPod;
        }
        for service in services {
            if let Some(port) = service.ports.iter().position(|port| is_port(port) && is_served_at(&service, port, ip))
            {
                return Owner::Frontend(service, Some(port));
            }
        }
        for service in self.services.by_index(BY_ADDRESS, &address.port().to_string()) {
            let port =
                service.ports.iter().position(|it| it.protocol == protocol && it.node_port == Some(address.port()));
            if port.is_some() && self.external_names.is_node(ip) {
                return Owner::Frontend(service, port);
            }
        }
        Owner::Outside
    }
}

/// Whether a Service has got a port at one of its external addresses, as opposed to only asking for it.
fn is_served_at(service: &Service, port: &Port, ip: IpAddr) -> bool {
    let port = port_grant::Port { protocol: port.protocol, number: port.number };
    match &service.grant {
        Some(grant) => grant.ports.contains(&port),
        None => service.load_balancer_ips.contains(&ip),
    }
}

fn service_addresses(service: &Service) -> Vec<String> {
    let ips = service.cluster_ips.iter().chain(&service.external_ips).chain(&service.load_balancer_ips);
    let node_ports = service.ports.iter().filter_map(|port| port.node_port);
    ips.map(IpAddr::to_string).chain(node_ports.map(|port| port.to_string())).collect()
}

fn pod_addresses(slice: &EndpointSlice) -> Vec<String> {
    let endpoints = slice.endpoints.iter().filter(|_| slice.is_of_selector);
    endpoints.flat_map(Endpoint::ips).map(|ip| ip.to_string()).collect()
}
