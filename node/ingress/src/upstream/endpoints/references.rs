//! Keeps a namespace from leading the proxy into another that has no ReferenceGrant for it.
//!
//! A NetworkPolicy that admits the ingress admits every namespace's routes, so it cannot tell them apart. Addresses are
//! checked, not names, which can resolve to anything. An address belongs to the Services that have it, or whose
//! selector and target port match its pod. Only the EndpointSlice controller's slices prove that: it corrects a slice
//! that claims to be one of them.

#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Once},
};

use api::net::cidr::Cidr;
use api::{meta, net::gateway::Objects};
use client::{Cache, Client, Key};
use ingress_config::host_ports::HostPort;
use k8s_openapi::api::networking::v1::NetworkPolicy;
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

use super::{BY_SERVICE, BackendResolver};
use crate::{error::ProxyError, routing::table::Target, upstream::nodes::LocalAddresses};

/// The name of the indexes by IP address. That of Services also has their node ports.
const BY_ADDRESS: &str = "address";

/// Bounds the work for manual endpoints that lead to further Services with manual endpoints. More are refused.
const MAX_CHAINED_PORTS: usize = 32;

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
    /// A pod of `namespace`, and the Services that lead to this port of it.
    Pod { namespace: String, services: Vec<Key> },
    /// A part of the pod network, whose namespace is unknown.
    UnknownPod,
    /// Perhaps a host port that another node has not listed: it has too many, or the address is its own in the pod
    /// network, where the pod's NetworkPolicies would see the ingress.
    UnlistedHostPort,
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
            let policies = network_policy::list_in(&self.policies, &server.namespace);
            policies.iter().any(|policy| network_policy::isolates(policy, Direction::Ingress))
        };
        if self.permits(from, server) || !is_isolated() { Ok(()) } else { Err(ProxyError::AuthNotGranted) }
    }

    fn permits_owner(&self, from: &str, owner: &Owner) -> bool {
        match owner {
            Owner::Frontend(service, _) => self.permits(from, &service.identity.key),
            Owner::Pod { namespace, services } => namespace == from || services.iter().any(|it| self.permits(from, it)),
            Owner::UnknownPod | Owner::UnlistedHostPort => false,
        }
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

    pub fn set_local_addresses(&self, addresses: &LocalAddresses) {
        let mut cached = self.endpoints.write();
        if self.external_names.nodes.set_local(addresses) {
            cached.by_port.clear();
        }
    }

    /// Checks an address that the name of an ExternalName Service resolves to.
    pub(super) fn check_alias(&self, to: &Target, address: SocketAddr) -> Result<(), ProxyError> {
        let leads_on_without_grant = |owner: &Owner| match owner {
            Owner::Frontend(service, Some(port)) => self.endpoints(service, &service.ports[*port]).lacks_grant,
            _ => false,
        };
        let owners = self.owners(address, if to.is_udp { Protocol::Udp } else { Protocol::Tcp });
        let is_permitted = owners
            .iter()
            .all(|it| self.references.permits_owner(&to.service.namespace, it) && !leads_on_without_grant(it));
        if is_permitted { Ok(()) } else { Err(ProxyError::BackendNotGranted) }
    }

    /// Checks the endpoints that no selector has put into a Service's slices, and those of the Services that they name.
    pub(super) fn may_use_endpoints(&self, service: &Service, port: &Port) -> bool {
        let mut visited = vec![(service.identity.key.clone(), port.name.clone())];
        let mut unchecked = vec![(service.identity.key.namespace.clone(), self.manual_endpoints(service, port))];
        while let Some((from, addresses)) = unchecked.pop() {
            for owner in addresses.into_iter().flat_map(|address| self.owners(address, port.protocol)) {
                // Operators list their own pods in this way, such as a database's leader.
                if !matches!(owner, Owner::UnknownPod) && !self.references.permits_owner(&from, &owner) {
                    return false;
                }
                let Owner::Frontend(next, Some(index)) = owner else { continue };
                let next_port = (next.identity.key.clone(), next.ports[index].name.clone());
                if visited.contains(&next_port) {
                    continue;
                }
                let addresses = self.manual_endpoints(&next, &next.ports[index]);
                if addresses.is_empty() {
                    continue;
                }
                if visited.len() > MAX_CHAINED_PORTS {
                    return false;
                }
                visited.push(next_port);
                unchecked.push((next.identity.key.namespace.clone(), addresses));
            }
        }
        true
    }

    fn manual_endpoints(&self, service: &Service, port: &Port) -> Vec<SocketAddr> {
        let slices = self.slices.by_index(BY_SERVICE, &service.identity.key.to_string());
        let mut addresses = Vec::new();
        for slice in slices.iter().filter(|slice| !slice.is_of_selector) {
            for number in slice.ports.iter().filter(|it| it.name == port.name).filter_map(|it| it.number) {
                addresses.extend(slice.endpoints.iter().map(|it| SocketAddr::new(it.ip, number)));
            }
        }
        addresses
    }

    /// Returns everything that an address may lead to, and nothing if it is outside the cluster. The cluster's own
    /// addresses come first, because any Service can list them as its `externalIPs`.
    fn owners(&self, address: SocketAddr, protocol: Protocol) -> Vec<Owner> {
        self.references.indexed.call_once(|| {
            self.services.add_index(BY_ADDRESS, service_addresses);
            self.slices.add_index(BY_ADDRESS, pod_addresses);
        });
        let ip = address.ip().to_canonical();
        let address = SocketAddr::new(ip, address.port());
        let is_port = |port: &Port| port.protocol == protocol && port.number == address.port();
        let services = self.services.by_index(BY_ADDRESS, &ip.to_string());
        if let Some(service) = services.iter().find(|service| service.cluster_ips.contains(&ip)) {
            return vec![Owner::Frontend(Arc::clone(service), service.ports.iter().position(is_port))];
        }
        let nodes = &self.external_names.nodes;
        let is_in_pod_network = self.references.cluster_cidrs.iter().any(|cidr| cidr.contains(ip));
        let is_node = nodes.is_node(ip);
        // CNI plugins may use other ranges. A pod on the host network does not make the node its namespace's.
        if (is_in_pod_network || !is_node)
            && let Some(slice) = self.slices.by_index(BY_ADDRESS, &ip.to_string()).first()
        {
            let namespace = slice.identity.key.namespace.clone();
            return vec![Owner::Pod { namespace, services: self.services_of_pod(address, protocol) }];
        }
        let mut owners = Vec::new();
        let host_port = port_grant::Port { protocol, number: address.port() };
        for HostPort { namespace, targets, .. } in nodes.host_ports_at(ip, host_port) {
            let target = targets.into_iter().find(|target| target.is_ipv4() == ip.is_ipv4());
            let services = target.map(|target| self.services_of_pod(target, protocol)).unwrap_or_default();
            owners.push(Owner::Pod { namespace, services });
        }
        if is_node {
            let is_node_port = |port: &Port| port.protocol == protocol && port.node_port == Some(address.port());
            for service in self.services.by_index(BY_ADDRESS, &address.port().to_string()) {
                if let Some(port) = service.ports.iter().position(is_node_port) {
                    owners.push(Owner::Frontend(service, Some(port)));
                }
            }
        }
        if !is_in_pod_network {
            owners.extend(services.into_iter().find_map(|service| {
                let port = service.ports.iter().position(|port| is_port(port) && is_served_at(&service, port, ip))?;
                Some(Owner::Frontend(service, Some(port)))
            }));
        } else if owners.is_empty() {
            owners.push(if nodes.is_remote_bridge(ip) { Owner::UnlistedHostPort } else { Owner::UnknownPod });
        }
        if owners.is_empty() && nodes.may_have_unlisted_host_port(ip, host_port) {
            owners.push(Owner::UnlistedHostPort);
        }
        owners
    }

    /// Returns the Services that lead to a pod's port. A headless one without ports leads to all.
    fn services_of_pod(&self, address: SocketAddr, protocol: Protocol) -> Vec<Key> {
        let service_with_port = |slice: &Arc<EndpointSlice>| {
            let key = slice.service()?;
            let has_port = slice.ports.iter().any(|it| it.protocol == protocol && it.number == Some(address.port()));
            (has_port || self.services.by_key(&key)?.ports.is_empty()).then_some(key)
        };
        self.slices.by_index(BY_ADDRESS, &address.ip().to_string()).iter().filter_map(service_with_port).collect()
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
    let endpoints = slice.endpoints.iter().filter(|_| slice.is_of_selector && slice.service().is_some());
    endpoints.flat_map(Endpoint::ips).map(|ip| ip.to_string()).collect()
}
