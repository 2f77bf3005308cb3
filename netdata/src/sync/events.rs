//! Turns the events of caches, timers and the kernel into work for the next sync.

use std::sync::Arc;

use client::{CacheUpdate, Subscription, object};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use shared::{
    avoided_nodes::AvoidedNodes,
    port_grant::{self, SYSTEM_NAMESPACE},
    views::{endpoint_slice::EndpointSlice, service::Service},
};
use tokio::sync::{mpsc, watch};

use super::{FamilyConfig, ServiceProxy, SyncState, sleep_until_opt};
use crate::{
    host::monitor,
    podnet::{self, Network, host_ports, node_addresses},
    proxy::{
        index::Exists,
        ruleset::{Owner, Rules},
    },
};

/// The loop's event sources.
pub(super) struct Changes {
    services: Subscription<Service>,
    slices: Subscription<EndpointSlice>,
    namespaces: Subscription<Namespace>,
    nodes: Subscription<Node>,
    pods: Subscription<Pod>,
    network: watch::Receiver<Option<Network>>,
    avoided: watch::Receiver<AvoidedNodes>,
    /// Signals that our tables were deleted.
    table_deletions: mpsc::Receiver<()>,
}

impl ServiceProxy {
    pub(super) fn subscribe(&self) -> Changes {
        Changes {
            services: self.services.subscribe(),
            slices: self.slices.subscribe(),
            namespaces: self.namespaces.subscribe(),
            nodes: self.nodes.subscribe(),
            pods: self.pods.subscribe(),
            network: self.settings.network.clone(),
            avoided: self.settings.avoided.clone(),
            table_deletions: monitor::watch_table_deletion(self.settings.names.table.clone()),
        }
    }

    /// Waits for one event and records it. Returns false when the caches are dropped.
    pub(super) async fn next_event(&self, state: &mut SyncState, changes: &mut Changes) -> bool {
        let (retry, check) = (sleep_until_opt(state.retry_at), sleep_until_opt(state.next_table_check));
        tokio::select! {
            update = changes.services.next() => match update {
                None => return false,
                Some(CacheUpdate::Resync) => self.relist(state),
                Some(CacheUpdate::Change(change)) => {
                    self.with_index(|index| index.set_service(&change.key, change.new.clone()));
                    state.dirty.insert(Owner::Service(change.key.clone()));
                }
            },
            update = changes.slices.next() => match update {
                None => return false,
                Some(CacheUpdate::Resync) => self.relist(state),
                Some(CacheUpdate::Change(change)) => {
                    let affected = self.with_index(|index| index.set_slice(change.old.as_deref(), change.new.as_ref()));
                    state.dirty.extend(affected.into_iter().map(Owner::Service));
                    let [old, new] = [&change.old, &change.new].map(|slice| slice.as_ref()?.last_change_time);
                    if let Some(new) = new.filter(|_| old != new) {
                        state.trigger_times.entry(change.key.clone()).or_insert(new);
                    }
                }
            },
            update = changes.namespaces.next() => match update {
                None => return false,
                Some(CacheUpdate::Resync) => self.relist(state),
                Some(CacheUpdate::Change(change)) if changes_cluster_settings(&change) => self.relist(state),
                Some(CacheUpdate::Change(change)) => {
                    let exists = if change.new.is_some() { Exists::Yes } else { Exists::No };
                    self.with_index(|index| index.set_namespace(&change.key.name, exists));
                }
            },
            update = changes.nodes.next() => match update {
                None => return false,
                // Only this node's zone and the nodes' addresses and routes affect the rules.
                Some(CacheUpdate::Change(change)) if self.zone().is_none_or(|zone| zone == state.zone) => {
                    self.with_index(|index| index.set_node(&change.key.name, change.new.as_deref()));
                    let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().map(node_addresses::all));
                    let [old_routes, new_routes] =
                        [&change.old, &change.new].map(|node| node.as_deref().map(podnet::routing_fields));
                    if old.map(Vec::from_iter) != new.map(Vec::from_iter) || old_routes != new_routes {
                        state.dirty.insert(Owner::Clients);
                    }
                }
                Some(_) => self.relist(state),
            },
            update = changes.pods.next() => match update {
                None => return false,
                Some(CacheUpdate::Resync) => self.relist(state),
                Some(CacheUpdate::Change(change)) => {
                    // Only a pod's ports and IPs affect the rules.
                    let rules = |pod: &Option<Arc<Pod>>| -> Vec<Option<Rules>> {
                        let of_family = |config: &FamilyConfig| host_ports::pod_rules(&config.proxy, pod.as_deref()?);
                        self.settings.configs.iter().map(of_family).collect()
                    };
                    if rules(&change.old) != rules(&change.new) {
                        state.dirty.insert(Owner::Pod(change.key.clone()));
                    }
                }
            },
            () = self.cni_changed.notified() => state.dirty.extend([Owner::Clients]),
            Ok(()) = changes.network.changed() => {}
            Ok(()) = changes.avoided.changed() => {}
            () = retry => state.retry_at = None,
            () = check => state.next_table_check = None,
            Some(()) = changes.table_deletions.recv() => state.next_table_check = None,
        }
        true
    }
}

/// Returns whether a namespace's change decides whether `externalIPs` need a grant, or which components are disabled.
fn changes_cluster_settings(change: &client::Change<Namespace>) -> bool {
    let [old, new] = [&change.old, &change.new].map(|it| {
        let namespace = it.as_deref()?;
        Some((port_grant::is_required(namespace), object::annotation(namespace, api::components::ANNOTATION)))
    });
    change.key.name == SYSTEM_NAMESPACE && old != new
}
