//! Dynamic Resource Allocation (DRA): prepares a pod's ResourceClaims before its sandbox is created, and unprepares
//! them afterwards. <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>
//!
//! Invariant: a claim is checkpointed before its driver is called, so it can always be unprepared.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use client::{Client, DeleteOptions, ListParams, object};
use k8s_openapi::api::{
    core::v1::{Container, Pod},
    resource::v1::{DeviceRequestAllocationResult, ResourceClaim, ResourceSlice},
};
use parking_lot::Mutex;
use prost::Message;
use serde::{Deserialize, Serialize};
use shared::resource_claim::{is_reserved_for, name_of};
use tokio::time::Instant;
use utils::with_causes;

use super::checkpoint;
use crate::{
    paths::Paths,
    plugins::{
        grpc::{self, GrpcClient},
        messages::dra::{
            self as messages, NodePrepareResourcesRequest, NodePrepareResourcesResponse, NodeUnprepareResourcesRequest,
            NodeUnprepareResourcesResponse,
        },
    },
    util::{blocking::in_place, fs_tree::skip_read_only, keyed_mutex::KeyedMutex},
};

/// The checkpoint of prepared claims in a pod's directory.
const CHECKPOINT_FILE: &str = "claims.json";
/// Bounds a call to a driver; long enough for it to reconfigure a device.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// A driver's ResourceSlices are deleted once it has been gone this long.
const SLICE_CLEANUP_DELAY: Duration = Duration::from_secs(30);
/// Supported API versions, newest first, with their gRPC service paths.
const VERSIONS: [(&str, &str); 2] = [
    ("v1.DRAPlugin", "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin"),
    ("v1beta1.DRAPlugin", "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin"),
];
const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Driver {
    pub name: String,
    endpoint: PathBuf,
    /// The gRPC service path of the negotiated API version.
    service: &'static str,
}

impl Driver {
    /// Picks the newest of the driver's `versions` that is supported.
    pub fn negotiate(name: &str, versions: &[String], endpoint: PathBuf) -> Result<Driver, String> {
        let supported = VERSIONS.iter().find(|(version, _)| versions.iter().any(|it| it == version));
        let (_, service) = supported.ok_or_else(|| format!("none of the versions {versions:?} is supported"))?;
        Ok(Driver { name: name.to_owned(), endpoint, service })
    }
}

/// A claim that is prepared or being prepared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PreparedClaim {
    /// The claim's name in the pod spec.
    claim: String,
    namespace: String,
    name: String,
    uid: String,
    /// The drivers that must unprepare it.
    drivers: BTreeSet<String>,
    devices: Vec<Device>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Device {
    /// The requests that it serves; empty means all.
    requests: Vec<String>,
    /// CDI device names.
    pub names: Vec<String>,
    pub driver: String,
    pub pool: String,
    pub device: String,
    /// The share ID, if the device can be allocated more than once.
    pub share: Option<String>,
}

/// A container's devices from one claim.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimDevices {
    pub namespace: String,
    pub name: String,
    pub devices: Vec<Device>,
}

impl PreparedClaim {
    fn message(&self) -> messages::Claim {
        messages::Claim { namespace: self.namespace.clone(), uid: self.uid.clone(), name: self.name.clone() }
    }
}

/// The node's DRA drivers.
pub struct Drivers {
    paths: Paths,
    registered: Mutex<BTreeMap<String, Driver>>,
    /// When each missing driver disappeared.
    missing_since: Mutex<BTreeMap<String, Instant>>,
    /// Whether `missing_since` was seeded from existing ResourceSlices.
    seeded: AtomicBool,
    /// Per-claim locks by UID, since pods may share a claim.
    claim_locks: KeyedMutex,
}

impl Drivers {
    pub fn new(paths: Paths) -> Drivers {
        let (registered, missing_since) = (Mutex::default(), Mutex::default());
        Drivers { paths, registered, missing_since, seeded: AtomicBool::default(), claim_locks: KeyedMutex::default() }
    }

    /// Replaces the set of drivers, and deletes the ResourceSlices of those missing for [`SLICE_CLEANUP_DELAY`].
    pub async fn set_drivers(&self, registered: Vec<Driver>, client: &Client, node: &str) {
        if !self.seeded.load(Ordering::Acquire) {
            match node_slices(client, node).await {
                Ok(slices) => {
                    let drivers = slices.into_iter().map(|slice| (slice.spec.driver, Instant::now()));
                    self.missing_since.lock().extend(drivers);
                    self.seeded.store(true, Ordering::Release);
                }
                Err(error) => tracing::debug!(%error, "failed to list ResourceSlices"),
            }
        }
        let current: BTreeMap<String, Driver> =
            registered.into_iter().map(|driver| (driver.name.clone(), driver)).collect();
        let previous = std::mem::replace(&mut *self.registered.lock(), current.clone());
        let expired: Vec<String> = {
            let mut missing_since = self.missing_since.lock();
            missing_since.extend(
                previous.into_keys().filter(|name| !current.contains_key(name)).map(|name| (name, Instant::now())),
            );
            missing_since.retain(|name, _| !current.contains_key(name));
            missing_since
                .iter()
                .filter(|(_, since)| since.elapsed() > SLICE_CLEANUP_DELAY)
                .map(|(name, _)| name.clone())
                .collect()
        };
        for driver in expired {
            match delete_slices(client, node, &driver).await {
                Ok(()) => drop(self.missing_since.lock().remove(&driver)),
                Err(error) => {
                    tracing::debug!(driver, %error, "failed to delete the ResourceSlices of a removed driver")
                }
            }
        }
    }

    fn find(&self, name: &str) -> Result<Driver, String> {
        let registered = self.registered.lock().get(name).cloned();
        registered.ok_or_else(|| format!("DRA driver {name} is not registered"))
    }

    /// Prepares a pod's claims.
    pub async fn prepare(&self, client: &Client, pod: &Pod) -> Result<(), String> {
        let claim_statuses = pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref());
        let claims = pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default();
        if claims.is_empty() {
            return Ok(());
        }
        let failed = |reason: String| format!("failed to prepare dynamic resources: {reason}");
        let dir = self.paths.pod(object::uid(pod)).map_err(|error| error.to_string())?;
        for claim in claims {
            let name = name_of(claim, claim_statuses)
                .ok_or_else(|| failed(format!("claim {} has not been created yet", claim.name)))?;
            let found = client.get::<ResourceClaim>(object::namespace(pod), name).await;
            let found = found.map_err(|error| failed(with_causes(&error)))?;
            if !is_reserved_for(&found, object::uid(pod)) {
                return Err(failed(format!("resource claim {name} is not reserved for the pod")));
            }
            let results = allocation_results(&found);
            let prepared = PreparedClaim {
                claim: claim.name.clone(),
                namespace: object::namespace(&found).to_owned(),
                name: name.to_owned(),
                uid: object::uid(&found).to_owned(),
                drivers: drivers_for(results, UNPREPARE),
                devices: Vec::new(),
            };
            // Fail before checkpointing, so that an uncalled driver has nothing to unprepare.
            for driver in drivers_for(results, PREPARE) {
                self.find(&driver).map_err(failed)?;
            }
            let _guard = self.claim_locks.acquire(&prepared.uid).await;
            let mut prepared_claims = read_checkpoint(&dir)?;
            prepared_claims.retain(|other| other.claim != prepared.claim);
            prepared_claims.push(prepared.clone());
            checkpoint::write(&dir, CHECKPOINT_FILE, &prepared_claims)?;
            let mut devices = Vec::new();
            for driver in drivers_for(results, PREPARE) {
                devices.extend(self.prepare_one(&driver, &prepared).await.map_err(failed)?);
            }
            if let Some(prepared) = prepared_claims.last_mut() {
                prepared.devices = devices;
            }
            checkpoint::write(&dir, CHECKPOINT_FILE, &prepared_claims)?;
        }
        Ok(())
    }

    async fn prepare_one(&self, driver: &str, claim: &PreparedClaim) -> Result<Vec<Device>, String> {
        let request = NodePrepareResourcesRequest { claims: vec![claim.message()] };
        let response: NodePrepareResourcesResponse = self.call(driver, PREPARE, &request).await?;
        let result = response.claims.get(&claim.uid);
        let result =
            result.ok_or_else(|| format!("DRA driver {driver} returned no result for claim {}", claim.name))?;
        if !result.error.is_empty() {
            return Err(format!("{PREPARE} failed for ResourceClaim {}: {}", claim.name, result.error));
        }
        let device = |it: &messages::Device| Device {
            requests: it.request_names.clone(),
            names: it.cdi_device_ids.clone(),
            driver: driver.to_owned(),
            pool: it.pool_name.clone(),
            device: it.device_name.clone(),
            share: it.share_id.clone(),
        };
        Ok(result.devices.iter().map(device).collect())
    }

    async fn call<R: Message + Default + 'static>(
        &self,
        driver: &str,
        rpc: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, String> {
        let Driver { endpoint, service, .. } = self.find(driver)?;
        let work =
            async { GrpcClient::connect_unix(&endpoint).await?.call(&format!("{service}/{rpc}"), request).await };
        let result = tokio::time::timeout(CALL_TIMEOUT, work).await;
        let result = result.map_err(|_| format!("DRA driver {driver} timed out on {rpc} after {CALL_TIMEOUT:?}"))?;
        result.map_err(|error: grpc::Error| format!("DRA driver {driver}, {rpc}: {error}"))
    }

    /// Returns the CDI device names of a container's claims.
    pub fn cdi_names(&self, pod: &Pod, container: &Container) -> Result<BTreeSet<String>, String> {
        let by_claim = self.claim_devices(pod, container)?;
        Ok(by_claim.into_iter().flat_map(|claim| claim.devices).flat_map(|device| device.names).collect())
    }

    /// Returns a container's devices by claim.
    pub fn claim_devices(&self, pod: &Pod, container: &Container) -> Result<Vec<ClaimDevices>, String> {
        let references = container.resources.as_ref().and_then(|it| it.claims.as_deref()).unwrap_or_default();
        if references.is_empty() {
            return Ok(Vec::new());
        }
        let prepared_claims = read_checkpoint(&self.paths.pod(object::uid(pod)).map_err(|error| error.to_string())?)?;
        let mut by_claim = Vec::new();
        for reference in references {
            let claim = prepared_claims.iter().find(|prepared| prepared.claim == reference.name);
            let claim = claim.ok_or_else(|| format!("claim {} has not been prepared", reference.name))?;
            let is_requested = |device: &&Device| {
                let matches_request = |request: &String| {
                    reference.request.as_ref().is_none_or(|it| parent_request(request) == parent_request(it))
                };
                device.requests.is_empty() || device.requests.iter().any(matches_request)
            };
            let devices = claim.devices.iter().filter(is_requested).cloned().collect();
            by_claim.push(ClaimDevices { namespace: claim.namespace.clone(), name: claim.name.clone(), devices });
        }
        Ok(by_claim)
    }

    /// Unprepares a pod's claims, except those that other pods on the node use.
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let dir = self.paths.pod(pod_uid).map_err(|error| error.to_string())?;
        if !in_place(|| dir.join(CHECKPOINT_FILE).exists()) {
            return Ok(());
        }
        let mut prepared_claims = read_checkpoint(&dir)?;
        while let Some(claim) = prepared_claims.last() {
            let _guard = self.claim_locks.acquire(&claim.uid).await;
            let others = checkpoint::read_other_pods::<Vec<PreparedClaim>>(&self.paths.pods(), &dir, CHECKPOINT_FILE)?;
            let is_used = others.iter().flatten().any(|other| other.uid == claim.uid);
            for driver in claim.drivers.iter().filter(|_| !is_used) {
                let request = NodeUnprepareResourcesRequest { claims: vec![claim.message()] };
                let response: NodeUnprepareResourcesResponse = self.call(driver, UNPREPARE, &request).await?;
                let error = response.claims.get(&claim.uid).map(|result| result.error.clone()).unwrap_or_default();
                if !error.is_empty() {
                    return Err(format!("{UNPREPARE} failed for ResourceClaim {}: {error}", claim.name));
                }
            }
            prepared_claims.pop();
            checkpoint::write_released(&dir, CHECKPOINT_FILE, &prepared_claims)?;
        }
        skip_read_only(in_place(|| std::fs::remove_file(dir.join(CHECKPOINT_FILE))))
            .map_err(|error| format!("remove {CHECKPOINT_FILE}: {error}"))
    }
}

/// Strips the subrequest from a request name.
fn parent_request(request: &str) -> &str {
    request.split('/').next().unwrap_or_default()
}

fn allocation_results(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let devices = claim.status.as_ref().and_then(|status| status.allocation.as_ref()?.devices.as_ref());
    devices.and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}

/// Returns the drivers to call for an operation, honoring `skipNodeOperations`.
fn drivers_for(results: &[DeviceRequestAllocationResult], rpc: &str) -> BTreeSet<String> {
    let skips = |it: &&DeviceRequestAllocationResult| {
        it.skip_node_operations.iter().flatten().any(|skipped| skipped == "*" || skipped == rpc)
    };
    results.iter().filter(|result| !skips(result)).map(|result| result.driver.clone()).collect()
}

fn read_checkpoint(dir: &Path) -> Result<Vec<PreparedClaim>, String> {
    checkpoint::read(dir, CHECKPOINT_FILE)
}

/// Lists this node's ResourceSlices.
async fn node_slices(client: &Client, node: &str) -> client::Result<Vec<ResourceSlice>> {
    let params = ListParams::fields(format!("spec.nodeName={node}"));
    Ok(client.list::<ResourceSlice>("", &params).await?.items)
}

/// Deletes a driver's ResourceSlices on this node.
async fn delete_slices(client: &Client, node: &str, driver: &str) -> client::Result<()> {
    for slice in node_slices(client, node).await? {
        if slice.spec.driver == driver {
            let options = DeleteOptions::uid(object::uid(&slice));
            client.delete::<ResourceSlice>("", object::name(&slice), &options).await?;
        }
    }
    Ok(())
}
