//! The controller that assigns addresses to `LoadBalancer` Services.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Service};
use shared::{
    ingress::taken_ports,
    load_balancer::{ingress_ips, is_local, is_managed},
};

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, slice_service},
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    loadbalancer::{
        self, Input,
        pool::{self, Allocations, Pool, PoolState},
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    let controller =
        Arc::new(LoadBalancerController { caches: caches.clone(), pool: config.load_balancer_pool.clone() });
    let (for_services, for_slices, for_nodes) = (Arc::clone(&controller), caches.clone(), Arc::clone(&controller));
    let triggers = Triggers::new()
        .try_on(&caches.services, "the service changed", move |change| {
            Ok(std::iter::once(change.key.clone()).chain(for_services.affected_others(change)?).collect())
        })
        .try_on(&caches.slices, "a slice changed", move |change| {
            let cache = for_slices.services.read()?;
            let services = change.old.iter().chain(&change.new).filter_map(|s| slice_service(s));
            let is_local = |key: &Key| cache.by_key(key).is_some_and(|s| is_local(&s));
            Ok(services.filter(is_local).collect::<BTreeSet<Key>>().into_iter().collect())
        })
        .try_on(&caches.nodes, "a node changed", move |change| {
            let host_ips_in_pool = |node: &Option<Arc<Node>>| {
                for_nodes.filter_in_pool(loadbalancer::host_addresses(None, node.as_slice()))
            };
            let changed =
                node_addresses_changed(change) || host_ips_in_pool(&change.old) != host_ips_in_pool(&change.new);
            Ok(if changed { for_nodes.keys_where(is_managed)? } else { Vec::new() })
        });
    builder.run(controller, triggers);
}

/// Returns whether a node's load balancer addresses changed, or the ports that it cannot serve on them.
pub fn node_addresses_changed(change: &Change<Node>) -> bool {
    let addresses_of = |node: &Option<Arc<Node>>| {
        (loadbalancer::service_addresses(node.as_slice()), loadbalancer::node_addresses(node.as_slice()))
    };
    addresses_of(&change.old) != addresses_of(&change.new)
        || change.old.as_deref().map(taken_ports).unwrap_or_default()
            != change.new.as_deref().map(taken_ports).unwrap_or_default()
}

/// Uses one worker, so that two Services cannot get the same address.
struct LoadBalancerController {
    caches: Caches,
    pool: Pool,
}

impl Controller for LoadBalancerController {
    const NAME: &'static str = "service-lb-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.services)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(service) = self.caches.services.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let mut input =
            Input { service: &service, addresses: &[], port_conflict: None, allocations: Allocations::new(), now };
        // The common case: the Service gets no address from this controller, so skip the scans below.
        if !is_managed(&service) {
            return Ok(loadbalancer::plan(&input));
        }
        let (mut nodes, services) = (self.caches.nodes.read()?.list(), self.caches.services.read()?.list());
        // The slice of the `kubernetes` Service lists the API servers.
        let servers = self.caches.slices.read()?.get("default", "kubernetes");
        let host_addresses = loadbalancer::host_addresses(servers.as_deref(), &nodes);
        input.allocations = pool::allocate(
            &service,
            &PoolState { pool: &self.pool, services: &services, host_addresses: &host_addresses },
        );
        if loadbalancer::uses_node_addresses(&service, &self.pool) {
            let reserved = loadbalancer::reserved_ports(servers.as_deref(), &nodes);
            input.port_conflict = loadbalancer::port_conflict(&service, &services, &reserved, &self.pool);
        }
        // With `externalTrafficPolicy: Local`, publish only the nodes that have a ready endpoint.
        if is_local(&service) {
            let slices = self.caches.slices_of(&item.key)?;
            let hosts: BTreeSet<&str> =
                slices.iter().flat_map(|slice| loadbalancer::ready_endpoint_nodes(slice)).collect();
            nodes.retain(|node| hosts.contains(object::name(&**node)));
        }
        Ok(loadbalancer::plan(&Input { addresses: &loadbalancer::service_addresses(&nodes), ..input }))
    }
}

impl LoadBalancerController {
    /// Returns the other Services that a change affects.
    fn affected_others(&self, change: &Change<Service>) -> Result<Vec<Key>, NotSynced> {
        let pool_ips_of =
            |service: &Option<Arc<Service>>| self.filter_in_pool(service.iter().flat_map(|cached| ingress_ips(cached)));
        let (old_ips, new_ips) = (pool_ips_of(&change.old), pool_ips_of(&change.new));
        let request_changed = change.old.as_ref().filter(|old| is_managed(old)).is_some_and(|old| {
            change.new.as_ref().is_none_or(|new| {
                new.spec != old.spec || pool::requested_addresses(new) != pool::requested_addresses(old)
            })
        });
        Ok(if request_changed || !old_ips.is_subset(&new_ips) {
            // Another Service may be waiting for what this one released.
            self.keys_where(is_managed)?
        } else if old_ips != new_ips {
            self.keys_where(|other| ingress_ips(other).any(|ip| new_ips.contains(&ip)))?
        } else {
            Vec::new()
        })
    }

    fn filter_in_pool(&self, addresses: impl IntoIterator<Item = IpAddr>) -> BTreeSet<IpAddr> {
        addresses.into_iter().filter(|ip| self.pool.contains(*ip)).collect()
    }

    fn keys_where(&self, predicate: impl Fn(&Service) -> bool) -> Result<Vec<Key>, NotSynced> {
        Ok(self
            .caches
            .services
            .read()?
            .list()
            .iter()
            .filter(|service| predicate(service))
            .map(|service| Key::of(&**service))
            .collect())
    }
}
