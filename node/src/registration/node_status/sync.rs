//! The loop that registers the Node and keeps its status up to date.

use std::{sync::Arc, time::Duration};

use client::{Cache, Client, Heartbeat, Patch};
use host::{
    disk_health::{Content, DiskFaults},
    usage_history::UsageHistory,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeAddress, NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus};
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::{sync::watch, time::Instant};
use utils::Backoff;

use super::{
    NodeProperties, NotReady, add_advertised_resources, add_devices, conditions_differ, has_stale_network_condition,
    images, is_equivalent, is_overwritten,
    register::{register, save_flags},
    report_volume_disk, stale_addresses, status, status_patch,
};
use crate::{
    events::Events,
    eviction::Pressure,
    network::NetworkState,
    plugins::{csi, devices::Devices},
    preflight,
    registration::node_events,
};

/// Status is sent again after so long even if nothing changed.
const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// The minimum time before undoing another writer's change, so that two nodes with the same name do not fight in a hot
/// loop.
const REPAIR_DELAY: Duration = Duration::from_secs(10);
/// How often the status is compared with the images on the node, which change without notice.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The node's registration and readiness, as last reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    Unregistered,
    /// Registered but not ready, with the reason.
    NotReady(String),
    Ready,
}

/// An iteration inspects the host and makes up to three requests, each with its own deadline.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(180);

/// The inputs and output of the status loop.
#[derive(Clone)]
pub struct StatusLoop {
    pub client: Client,
    pub properties: NodeProperties,
    pub nodes: Arc<Cache<Node>>,
    /// Whether the pod network works, or why it does not.
    pub network: watch::Receiver<NetworkState>,
    pub devices: Arc<Devices>,
    pub runtime: Runtime,
    pub pressure: watch::Receiver<Pressure>,
    pub disk_faults: watch::Receiver<DiskFaults>,
    pub csi_drivers: Arc<csi::Drivers>,
    /// Publishes what was last reported.
    pub registration: watch::Sender<RegistrationState>,
    pub events: Events,
    /// Updated by this loop, which wakes often enough, so that sampling needs no timer.
    pub usage_history: Arc<Mutex<UsageHistory>>,
}

/// Syncs the Node until dropped.
pub async fn run(status_loop: StatusLoop, heartbeat: Arc<Heartbeat>) {
    let StatusLoop {
        client,
        mut properties,
        nodes,
        mut network,
        devices,
        runtime,
        mut pressure,
        mut disk_faults,
        csi_drivers,
        registration,
        events,
        usage_history,
    } = status_loop;
    let mut in_use_changed = csi_drivers.records.changed.subscribe();
    let mut device_changes = devices.changes();
    let mut changes = nodes.subscribe();
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    // The status that was last written, and when.
    let mut sent: Option<(NodeStatus, Instant)> = None;
    let mut registered = false;
    let mut removed_addresses = stale_addresses(&properties.flags);
    let mut resync_ticks = tokio::time::interval(RESYNC_INTERVAL);
    loop {
        heartbeat.beat();
        usage_history.lock().update();
        let observed = nodes.get("", &properties.name);
        if let Some(node) = &observed {
            properties.previous_uid.clone_from(&node.metadata.uid);
        }
        let has_pod_cidr = observed.as_ref().is_some_and(|n| n.spec.as_ref().is_some_and(|s| s.pod_cidr.is_some()));
        let faults = disk_faults.borrow_and_update().clone();
        let ready = match (has_pod_cidr, network.borrow_and_update().clone()) {
            (_, Err(cause)) => Err(NotReady::Network(cause)),
            (false, Ok(())) => Err(NotReady::NoPodCidr),
            (true, Ok(())) => faults.of(Content::Node).map(NotReady::Disk).map_or(Ok(()), Err),
        };
        let observed_status = observed.as_ref().and_then(|n| n.status.clone()).unwrap_or_default();
        // Compute transitions from the server's conditions if another writer changed them.
        let before = match &sent {
            Some((status, _)) if observed.is_none() || !conditions_differ(&observed_status, status) => status,
            Some(_) | None => &observed_status,
        };
        if let Some(addresses) = &observed_status.addresses {
            removed_addresses.retain(|address| addresses.contains(address));
        }
        let reported = pressure.borrow_and_update().clone();
        let mut current = status(&properties, &ready, &reported, before, Timestamp::now());
        if let Some(message) = faults.of(Content::LocalVolumes) {
            report_volume_disk(message, before, &mut current);
        }
        add_devices(&devices.resource_counts(), &mut current);
        add_advertised_resources(&observed_status, &mut current);
        current.runtime_handlers = Some(runtime_handlers(&runtime));
        current.volumes_in_use = Some(csi_drivers.records.volumes_in_use());
        // A status without images leaves them as they are.
        if faults.of(Content::Node).is_none() {
            let runtime = runtime.clone();
            let read = move || runtime.images().list().map(images).ok();
            tokio::select! {
                found = utils::spawn_blocking(read) => current.images = found.unwrap_or_default(),
                Ok(()) = disk_faults.changed() => continue,
            }
        }
        // If the Node was deleted while this agent runs, register it again.
        registered &= sent.is_none() || observed.is_some();
        let stale = match &sent {
            None => true,
            Some((status, at)) => {
                let elapsed = at.elapsed();
                !is_equivalent(status, &current)
                    || elapsed >= STATUS_REPORT_INTERVAL
                    || conditions_differ(&observed_status, &current)
                    || has_stale_network_condition(&observed_status, &current)
                    || elapsed >= REPAIR_DELAY && !removed_addresses.is_empty()
                    || elapsed >= REPAIR_DELAY && is_overwritten(&observed_status, &current)
            }
        };
        if stale || !registered {
            // A write may wait through a partition, during which the Node becomes NotReady. It must then fail, or the
            // return to Ready would get neither an event nor a transition time. Registration changes the Node itself.
            let version = observed.as_ref().filter(|_| registered).and_then(|n| n.metadata.resource_version.as_deref());
            let work = async {
                if !registered {
                    register(&client, &properties, &current).await?;
                    save_flags(&mut properties);
                }
                patch_status(&client, &properties.name, &current, &observed_status, &removed_addresses, version).await
            };
            match work.await {
                Ok(revision) => {
                    registered = true;
                    backoff.reset();
                    registration.send_replace(match ready {
                        Ok(()) => RegistrationState::Ready,
                        Err(cause) => RegistrationState::NotReady(cause.to_string()),
                    });
                    for note in node_events::transitions(&properties.name, before, &current) {
                        events.node(&properties.name, note);
                    }
                    sent = Some((current, Instant::now()));
                    // Wait until the cache reflects this write.
                    let seen = tokio::time::timeout(BACKOFF_MAX, nodes.wait_for(revision)).await;
                    if seen.is_err() {
                        tracing::debug!("timed out waiting for the node status to reach the cache");
                    }
                    continue;
                }
                Err(error) if error.is_conflict() => {
                    let _ = tokio::time::timeout(backoff.next_delay(), changes.next()).await;
                    continue;
                }
                Err(error) => {
                    if error.is_not_found() {
                        registered = false;
                    }
                    tracing::debug!(%error, "failed to update node status");
                    backoff.sleep().await;
                    continue;
                }
            }
        }
        tokio::select! {
            update = changes.next() => if update.is_none() { return },
            changed = network.changed() => if changed.is_err() { return },
            Ok(()) = device_changes.changed() => {}
            Ok(()) = in_use_changed.changed() => {}
            Ok(()) = pressure.changed() => {}
            Ok(()) = disk_faults.changed() => {}
            _ = resync_ticks.tick() => {}
        }
    }
}

/// Patches the status and returns the new revision. Fails with a conflict if the Node is not at `resource_version`.
pub async fn patch_status(
    client: &Client,
    name: &str,
    status: &NodeStatus,
    observed: &NodeStatus,
    removed_addresses: &[NodeAddress],
    resource_version: Option<&str>,
) -> Result<u64, client::Error> {
    let mut patch = serde_json::json!({"status": status_patch(status, observed, removed_addresses)});
    if let Some(version) = resource_version {
        patch["metadata"] = serde_json::json!({"resourceVersion": version});
    }
    let written = client.patch_status::<Node>("", name, &Patch::Strategic(patch)).await?;
    Ok(client::object::revision(&written))
}

fn runtime_handlers(runtime: &Runtime) -> Vec<NodeRuntimeHandler> {
    let user_namespaces = Some(preflight::check_user_namespaces().is_ok());
    let features = NodeRuntimeHandlerFeatures { recursive_read_only_mounts: Some(true), user_namespaces };
    let handler = |name: &str| NodeRuntimeHandler { name: Some(name.to_owned()), features: Some(features.clone()) };
    runtime.handlers().available().into_iter().map(handler).collect()
}
