//! Dynamic Resource Allocation (DRA): prepares a pod's ResourceClaims before its sandbox is created, and unprepares
//! them afterwards. <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>
//!
//! - `drivers`: the registered drivers, and calls to them
//! - `monitor`: whether a driver is alive, and the health of its devices
//!
//! Invariant: a claim is checkpointed before its driver is called, so it can always be unprepared.

mod drivers;
mod monitor;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use client::{Client, object};
use host::{paths::Paths, util::keyed_mutex::KeyedMutex};
use k8s_openapi::api::{
    core::v1::{
        Container, ContainerExtendedResourceRequest, Pod, PodResourceClaim, PodResourceClaimStatus,
        ResourceClaim as ContainerClaim,
    },
    resource::v1::{DeviceRequestAllocationResult, ResourceClaim},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shared::resource_claim::{extended_claim_status, is_not_needed, is_reserved_for, name_of};
use utils::with_causes;

pub use self::{
    drivers::{Drivers, Instance},
    monitor::monitor,
};
use super::checkpoint;
use crate::plugins::messages::dra::{
    self as messages, NodePrepareResourcesRequest, NodePrepareResourcesResponse, NodeUnprepareResourcesRequest,
    NodeUnprepareResourcesResponse,
};

/// The checkpoint of prepared claims in a pod's directory.
const CHECKPOINT_FILE: &str = "claims.json";
/// Stands for the claim of a pod's extended resources. No entry in its spec can have this name.
const EXTENDED_RESOURCES: &str = "<extended-resources>";
const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";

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
    /// The allocated devices that no other claim may have.
    exclusive_devices: BTreeSet<String>,
    /// Empty while the result of preparing is uncertain.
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
    /// The entry in the container's `resources.claims`. Extended resources have none.
    pub reference: Option<ContainerClaim>,
    pub namespace: String,
    pub name: String,
    pub devices: Vec<Device>,
}

impl PreparedClaim {
    fn new(name_in_pod: String, claim: &ResourceClaim) -> PreparedClaim {
        let results = allocation_results(claim);
        let exclusive = results.iter().filter(|result| result.admin_access != Some(true) && result.share_id.is_none());
        PreparedClaim {
            claim: name_in_pod,
            namespace: object::namespace(claim).to_owned(),
            name: object::name(claim).to_owned(),
            uid: object::uid(claim).to_owned(),
            drivers: drivers_for(results, UNPREPARE),
            exclusive_devices: exclusive
                .map(|result| device_id(&result.driver, &result.pool, &result.device))
                .collect(),
            devices: Vec::new(),
        }
    }

    /// The control plane frees the devices of a force-deleted pod, although the node has not unprepared them.
    fn check_conflict(&self, other: &PreparedClaim) -> Result<(), String> {
        let PreparedClaim { namespace, name, uid, .. } = other;
        if *uid == self.uid {
            return Ok(());
        }
        if *namespace == self.namespace && *name == self.name {
            return Err(format!("old ResourceClaim with same name {name} and different UID {uid} still exists"));
        }
        match self.exclusive_devices.intersection(&other.exclusive_devices).next() {
            Some(device) => Err(format!("device {device} is still prepared for another ResourceClaim")),
            None => Ok(()),
        }
    }

    fn message(&self) -> messages::Claim {
        messages::Claim { namespace: self.namespace.clone(), uid: self.uid.clone(), name: self.name.clone() }
    }
}

/// The node's prepared claims.
pub struct Manager {
    pub drivers: Arc<Drivers>,
    paths: Paths,
    /// Per-claim locks by UID, since pods may share a claim.
    claim_locks: KeyedMutex,
    /// The pod directory and UID of released claims that a checkpoint still lists, because the disk took no write. No
    /// claim is prepared in that state, which bounds the set.
    unrecorded_releases: Mutex<BTreeSet<(PathBuf, String)>>,
}

impl Manager {
    pub fn new(paths: Paths) -> Manager {
        Manager {
            drivers: Arc::default(),
            paths,
            claim_locks: KeyedMutex::default(),
            unrecorded_releases: Mutex::default(),
        }
    }

    /// Prepares a pod's claims. Idempotent.
    pub async fn prepare(&self, client: &Client, pod: &Pod) -> Result<(), String> {
        // Check all claims first, so that a pod which cannot start holds no device.
        let mut claims = Vec::new();
        for pod_claim in pod_claims(pod) {
            let claim = get_claim(client, pod, &pod_claim).await?;
            for driver in drivers_for(allocation_results(&claim), PREPARE) {
                self.drivers.instances_of(&driver)?;
            }
            claims.push((pod_claim.name, claim));
        }
        for (name, claim) in claims {
            self.prepare_claim(object::uid(pod), name, &claim).await?;
        }
        Ok(())
    }

    async fn prepare_claim(&self, pod_uid: &str, name_in_pod: String, claim: &ResourceClaim) -> Result<(), String> {
        let dir = self.paths.pod(pod_uid).map_err(|error| error.to_string())?;
        let mut prepared = PreparedClaim::new(name_in_pod, claim);
        let _guard = self.claim_locks.acquire(&prepared.uid).await;
        let mut own = read_checkpoint(&dir)?;
        if !own.iter().any(|other| other.uid == prepared.uid) {
            self.claims_of_other_pods(&dir)?.iter().try_for_each(|other| prepared.check_conflict(other))?;
        }
        own.retain(|other| other.claim != prepared.claim);
        let save = |prepared: &PreparedClaim| {
            checkpoint::write(&dir, CHECKPOINT_FILE, &own.iter().chain([prepared]).collect::<Vec<_>>())
        };
        save(&prepared)?;
        self.unrecorded_releases.lock().remove(&(dir.clone(), prepared.uid.clone()));
        for driver in drivers_for(allocation_results(claim), PREPARE) {
            let devices = self.prepare_one(&driver, &prepared).await?;
            prepared.devices.extend(devices);
        }
        save(&prepared)
    }

    /// Unprepares a pod's claims, except those that other pods on the node use. One that fails does not hold up the rest.
    pub async fn release(&self, pod_uid: &str) -> Result<(), String> {
        let dir = self.paths.pod(pod_uid).map_err(|error| error.to_string())?;
        let mut remaining = read_checkpoint(&dir)?;
        let mut result = Ok(());
        for claim in remaining.clone() {
            let _guard = self.claim_locks.acquire(&claim.uid).await;
            let is_shared = self.claims_of_other_pods(&dir)?.iter().any(|other| other.uid == claim.uid);
            if !is_shared && let Err(error) = self.unprepare(&claim).await {
                result = Err(error);
                continue;
            }
            remaining.retain(|other| *other != claim);
            if !checkpoint::write_released(&dir, CHECKPOINT_FILE, &remaining)? {
                self.unrecorded_releases.lock().insert((dir.clone(), claim.uid));
            }
        }
        result
    }

    async fn unprepare(&self, claim: &PreparedClaim) -> Result<(), String> {
        for driver in &claim.drivers {
            let request = NodeUnprepareResourcesRequest { claims: vec![claim.message()] };
            let response: NodeUnprepareResourcesResponse = self.drivers.call(driver, UNPREPARE, &request).await?;
            let error = response.claims.get(&claim.uid).map_or("the driver skipped it", |result| &result.error);
            if !error.is_empty() {
                return Err(format!("{UNPREPARE} failed for ResourceClaim {}: {error}", claim.name));
            }
        }
        Ok(())
    }

    fn claims_of_other_pods(&self, dir: &Path) -> Result<Vec<PreparedClaim>, String> {
        let mut others = checkpoint::read_other_pods::<Vec<PreparedClaim>>(&self.paths.pods(), dir, CHECKPOINT_FILE)?;
        for (pod_dir, uid) in self.unrecorded_releases.lock().iter() {
            if let Some(claims) = others.get_mut(pod_dir) {
                claims.retain(|claim| claim.uid != *uid);
            }
        }
        Ok(others.into_values().flatten().collect())
    }

    async fn prepare_one(&self, driver: &str, claim: &PreparedClaim) -> Result<Vec<Device>, String> {
        let request = NodePrepareResourcesRequest { claims: vec![claim.message()] };
        let response: NodePrepareResourcesResponse = self.drivers.call(driver, PREPARE, &request).await?;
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

    /// Returns the CDI device names of a container's claims.
    pub fn cdi_names(&self, pod: &Pod, container: &Container) -> Result<BTreeSet<String>, String> {
        let by_claim = self.claim_devices(pod, container)?;
        Ok(by_claim.into_iter().flat_map(|claim| claim.devices).flat_map(|device| device.names).collect())
    }

    /// Returns a container's devices by claim.
    pub fn claim_devices(&self, pod: &Pod, container: &Container) -> Result<Vec<ClaimDevices>, String> {
        let references = container_claims(pod, container);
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
            let reference = Some(reference).filter(|reference| reference.name != EXTENDED_RESOURCES);
            by_claim.push(ClaimDevices {
                reference,
                namespace: claim.namespace.clone(),
                name: claim.name.clone(),
                devices,
            });
        }
        Ok(by_claim)
    }
}

pub fn device_id(driver: &str, pool: &str, device: &str) -> String {
    format!("{driver}/{pool}/{device}")
}

/// Returns the claims that a pod needs, with that of its extended resources.
fn pod_claims(pod: &Pod) -> Vec<PodResourceClaim> {
    let listed = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let extended = extended_claim_status(pod).map(|status| PodResourceClaim {
        name: EXTENDED_RESOURCES.to_owned(),
        resource_claim_name: Some(status.resource_claim_name.clone()),
        ..PodResourceClaim::default()
    });
    listed.filter(|claim| !is_not_needed(claim, claim_statuses(pod))).cloned().chain(extended).collect()
}

/// Returns a container's references to [`pod_claims`].
fn container_claims(pod: &Pod, container: &Container) -> Vec<ContainerClaim> {
    let needed = pod_claims(pod);
    let listed = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
    let mut claims: Vec<_> =
        listed.filter(|claim| needed.iter().any(|other| other.name == claim.name)).cloned().collect();
    for mapping in request_mappings(pod, container) {
        claims
            .push(ContainerClaim { name: EXTENDED_RESOURCES.to_owned(), request: Some(mapping.request_name.clone()) });
    }
    claims
}

/// Returns the extended resources that a container gets from DRA drivers.
pub fn request_mappings<'a>(
    pod: &'a Pod,
    container: &'a Container,
) -> impl Iterator<Item = &'a ContainerExtendedResourceRequest> {
    let mappings = extended_claim_status(pod).into_iter().flat_map(|status| &status.request_mappings);
    mappings.filter(|mapping| mapping.container_name == container.name)
}

fn claim_statuses(pod: &Pod) -> Option<&[PodResourceClaimStatus]> {
    pod.status.as_ref()?.resource_claim_statuses.as_deref()
}

/// Fetches a claim, and checks that the pod may use it.
async fn get_claim(client: &Client, pod: &Pod, pod_claim: &PodResourceClaim) -> Result<ResourceClaim, String> {
    let name = name_of(pod_claim, claim_statuses(pod));
    let name = name.ok_or_else(|| format!("claim {} has not been created yet", pod_claim.name))?;
    let claim: ResourceClaim = client.get(object::namespace(pod), name).await.map_err(|error| with_causes(&error))?;
    let is_owned = object::controller(&claim).is_some_and(|owner| owner.uid == object::uid(pod));
    if pod_claim.resource_claim_name.is_none() && !is_owned {
        return Err(format!("resource claim {name} was not created for the pod"));
    }
    if !is_reserved_for(&claim, object::uid(pod)) {
        return Err(format!("resource claim {name} is not reserved for the pod"));
    }
    Ok(claim)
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
