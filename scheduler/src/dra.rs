//! Dynamic Resource Allocation (DRA): allocates devices to a pod's ResourceClaims.
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>
//!
//! - [`inventory`], pure: the devices of all drivers; [`capacity`]: consumable capacity of shared devices
//! - [`select`], pure: which devices match a request
//! - [`allocate`](mod@allocate), pure: which devices a pod's claims get on a node
//! - [`extended_resources`], pure: the claim for a pod's extended resources
//! - this file: the state of a pod's claims for one scheduling cycle
//! - `bind`: the writes before the pod is bound; `binding_conditions`: what it then waits for
//!
//! Invariant: no device resources are watched until a pod has a claim or an extended resource.
//!
//! Invariant: allocated devices count as taken from the decision until the cache shows the allocation, or the write has
//! certainly failed.

pub mod allocate;
mod bind;
mod binding_conditions;
pub mod capacity;
pub mod extended_resources;
pub mod inventory;
pub mod select;

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
};

use allocate::{AllocationProblem, Request, allocate, devices};
use api::scheduling::extended_resources::claim_name;
use bind::can_release;
pub use bind::{delete_stale_claim, record_extended_claim, release_claims, reserve_claims};
pub use binding_conditions::{BindingFailure, has_binding_conditions, wait_until_ready};
use capacity::Share;
use client::{Cache, Change, CheckedCache, Client, Key, Object, object};
use inventory::{Inventory, id};
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use select::{DeviceAlternative, SelectorCache};
use shared::{
    resource_claim::{
        MAX_CONSUMERS, POD_CLAIM_NAME_ANNOTATION, allocated_devices, consumers, is_allocated, is_not_needed,
        is_reserved_for, name_of, requested_devices,
    },
    views::pod::Pod,
};
use tokio::{sync::mpsc, task::JoinSet};

use self::{allocate::AllocationError, extended_resources::ExtendedResources};
use crate::{
    node_info::NodeFacts,
    prefilter::{
        PreFilterError,
        PreFilterError::{ClaimPending, Unschedulable},
    },
};

/// Capacity of the channel of changes to the scheduler. Senders wait when it is full.
const CHANGE_BUFFER: usize = 64;

/// A pod's reference to a claim.
#[derive(Clone, Debug, PartialEq)]
pub struct PodClaim {
    /// `None` until it is generated from its template.
    pub name: Option<String>,
    /// Whether it is generated for this pod from a ResourceClaimTemplate.
    pub is_generated: bool,
}

pub fn pod_claims(pod: &Pod) -> Vec<PodClaim> {
    let statuses = pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref());
    let claims = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let claim = |claim: &k8s_openapi::api::core::v1::PodResourceClaim| PodClaim {
        name: name_of(claim, statuses).map(str::to_owned),
        is_generated: claim.resource_claim_template_name.is_some(),
    };
    claims.filter(|claim| !is_not_needed(claim, statuses)).map(claim).collect()
}

/// A pod that has claims.
#[derive(Clone, Copy)]
pub struct Claimant<'a> {
    pub key: &'a Key,
    pub uid: &'a str,
    pub claims: &'a [PodClaim],
}

/// The state of a pod's claims for one scheduling cycle.
#[derive(Debug)]
pub struct ClaimState {
    /// The claims that are already allocated.
    allocated_claims: Vec<Arc<ResourceClaim>>,
    /// The inventory indexes of the allocated claims' devices that have taints which the pod does not tolerate.
    tainted_devices: Vec<usize>,
    /// Whether a binding condition of an allocated claim failed or timed out.
    binding_failed: bool,
    /// The claim and the requests for these resources are the last in `problem`.
    pub extended: ExtendedResources,
    problem: AllocationProblem,
}

/// Compares by identity.
impl PartialEq for ClaimState {
    fn eq(&self, other: &ClaimState) -> bool {
        std::ptr::eq(self, other)
    }
}

/// A claim, with its new allocation if it had none.
pub type ClaimAllocation = (Arc<ResourceClaim>, Option<AllocationResult>);

impl ClaimState {
    pub fn check(&self, facts: &NodeFacts) -> Result<(), AllocationError> {
        let node = facts.as_affinity_node();
        let is_on_node = |claim: &Arc<ResourceClaim>| {
            let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
            let nodes = allocation.and_then(|allocation| allocation.node_selector.as_ref());
            nodes.is_none_or(|nodes| nodes.node_selector_terms.iter().any(|term| node.matches(term)))
        };
        if !self.allocated_claims.iter().all(is_on_node) {
            return Err(AllocationError::Unavailable("resourceclaim not available on the node".to_owned()));
        }
        if self.binding_failed {
            return Err(AllocationError::Unavailable("resourceclaim has devices that cannot be made ready".to_owned()));
        }
        if self.tainted_devices.iter().any(|index| self.problem.inventory.devices[*index].may_be_on(node.name)) {
            return Err(AllocationError::Unavailable("resourceclaim has tainted devices".to_owned()));
        }
        if self.problem.requests.is_empty() { Ok(()) } else { self.allocate(facts).map(drop) }
    }

    fn allocate(&self, facts: &NodeFacts) -> Result<Vec<AllocationResult>, AllocationError> {
        let first_extended = self.problem.requests.len() - self.extended.requests.len();
        // The requests that a device plugin serves on this node.
        let mut skipped = Vec::new();
        for (index, request) in self.extended.requests.iter().enumerate() {
            if !self.extended.provides(&request.resource, &facts.allocatable) {
                skipped.push(first_extended + index);
            }
        }
        allocate(&self.problem, &skipped, facts.as_affinity_node())
    }

    /// Returns the claims to reserve and allocate for a pod on a node.
    pub fn allocations(&self, pod_uid: &str, facts: &NodeFacts) -> Result<Vec<ClaimAllocation>, AllocationError> {
        let unreserved = self.allocated_claims.iter().filter(|claim| !is_reserved_for(claim, pod_uid));
        let unreserved = unreserved.map(|claim| (Arc::clone(claim), None));
        let mut claims = self.problem.claims.clone();
        if !self.extended.requests.is_empty() {
            // The last claim has only the requests that DRA serves on this node.
            claims.pop();
            claims.extend(self.extended.on_node(&facts.allocatable).claim());
        }
        let new = claims.into_iter().zip(self.allocate(facts)?.into_iter().map(Some));
        Ok(unreserved.chain(new).collect())
    }

    /// Returns the allocated claims that can be deallocated when the pod fits nowhere.
    pub fn deallocatable(&self, pod_uid: &str) -> Vec<Arc<ResourceClaim>> {
        self.allocated_claims.iter().filter(|claim| can_release(claim, pod_uid)).cloned().collect()
    }
}

struct Caches {
    claims: CheckedCache<ResourceClaim>,
    classes: CheckedCache<DeviceClass>,
    slices: CheckedCache<ResourceSlice>,
    rules: CheckedCache<DeviceTaintRule>,
    /// The tasks that forward cache changes. Dropping the set stops them.
    _feeds: JoinSet<()>,
}

/// The scheduler's DRA state.
pub struct DraManager {
    client: Client,
    /// `None` until the first pod with a claim.
    caches: Option<Caches>,
    change_sender: mpsc::Sender<Option<Key>>,
    /// Changed claims, whose pods should be retried. `None` means any pod that waits for a device.
    pub changes: mpsc::Receiver<Option<Key>>,
    /// The inventory, and the revisions of the ResourceSlice and DeviceTaintRule caches that it was built from.
    inventory: Option<([u64; 2], Arc<Inventory>)>,
    selector_cache: SelectorCache,
    /// Allocations being written. Each counts while its writer holds the `Arc`.
    assumed_allocations: Vec<Weak<Vec<ClaimAllocation>>>,
    /// The IDs of temporarily excluded devices. Each list counts while the caller of `exclude` holds the `Arc`.
    excluded_devices: Vec<Weak<Vec<String>>>,
}

impl DraManager {
    pub fn new(client: Client) -> DraManager {
        let (change_sender, changes) = mpsc::channel(CHANGE_BUFFER);
        let selector_cache = SelectorCache::default();
        let (assumed_allocations, excluded_devices) = (Vec::new(), Vec::new());
        DraManager {
            client,
            caches: None,
            change_sender,
            changes,
            inventory: None,
            selector_cache,
            assumed_allocations,
            excluded_devices,
        }
    }

    /// Resolves a pod's claims. The first call starts the caches.
    pub fn resolve(&mut self, pod: Claimant<'_>, object: Option<&Pod>) -> Result<Arc<ClaimState>, PreFilterError> {
        let (client, changed) = (&self.client, &self.change_sender);
        let Caches { claims, classes, slices, rules, .. } =
            self.caches.get_or_insert_with(|| start_caches(client, changed));
        let (claims, classes, slices, rules) = (claims.read()?, classes.read()?, slices.read()?, rules.read()?);
        let revision = [slices.revision(), rules.revision()];
        if self.inventory.as_ref().is_none_or(|(built_from, _)| *built_from != revision) {
            let all_slices = slices.list();
            self.selector_cache.retain(&all_slices);
            self.inventory = Some((revision, Arc::new(Inventory::new(all_slices).with_taint_rules(&rules.list()))));
        }
        let inventory = self.inventory.as_ref().map(|(_, inventory)| Arc::clone(inventory)).unwrap_or_default();
        let pending: Vec<Arc<Vec<ClaimAllocation>>> =
            self.assumed_allocations.iter().filter_map(Weak::upgrade).collect();
        let assumed =
            || pending.iter().flat_map(|allocations| allocations.iter()).filter(|(_, allocation)| allocation.is_some());
        let (mut allocated, mut unallocated, mut requests) = (Vec::new(), Vec::new(), Vec::new());
        let (mut tainted, mut has_failed, now) = (Vec::new(), false, binding_conditions::now());
        if let Some(existing) = claims.get(&pod.key.namespace, &claim_name(&pod.key.name, pod.uid)) {
            return Err(existing_claim_error(existing, pod.uid));
        }
        let extended = object.map(|object| ExtendedResources::new(object, &classes.list())).unwrap_or_default();
        if extended.has_lost_its_class() {
            return Err(Unschedulable("no device class provides the pod's extended resources any more".to_owned()));
        }
        let listed = pod.claims.iter().map(|pod_claim| find_claim(claims, pod, pod_claim));
        for claim in listed.chain(extended.claim().map(Ok)) {
            let claim = claim?;
            if is_allocated(&claim) {
                if !is_reserved_for(&claim, pod.uid) && consumers(&claim).len() >= MAX_CONSUMERS {
                    return Err(Unschedulable("resourceclaim in use".to_owned()));
                }
                has_failed |= binding_conditions::time_left(&claim, now).is_err();
                for allocated_device in allocated_devices(&claim) {
                    let tolerations = allocated_device.tolerations.as_deref().unwrap_or_default();
                    let indexes = inventory
                        .find(&id(&allocated_device.driver, &allocated_device.pool, &allocated_device.device))
                        .iter();
                    tainted.extend(indexes.filter(|index| inventory.devices[**index].is_tainted(tolerations, now)));
                }
                allocated.push(claim);
                continue;
            }
            if assumed().any(|(other, _)| Key::of(&**other) == Key::of(&*claim)) {
                return Err(ClaimPending);
            }
            self.selector_cache.start_claim(&claim, now);
            for request in requested_devices(&claim).into_iter().flat_map(|devices| devices.requests.iter().flatten()) {
                let mut choices = Vec::new();
                for alternative in DeviceAlternative::all(request) {
                    let Some(class) = classes.get("", alternative.class) else {
                        let message =
                            format!("request {}: device class {} does not exist", alternative.name, alternative.class);
                        return Err(Unschedulable(message));
                    };
                    let Some(choice) = self.selector_cache.choice(&inventory, &claim, alternative, class) else {
                        let message = format!(
                            "claim {}: its device selectors exceed the evaluation cost limit",
                            Key::of(&*claim)
                        );
                        return Err(Unschedulable(message));
                    };
                    choices.push(choice);
                }
                requests.push(Request { claim_index: unallocated.len(), choices });
            }
            unallocated.push(claim);
        }
        let (mut taken, mut shared) = (HashSet::new(), HashMap::<usize, Vec<Share>>::new());
        if !requests.is_empty() {
            let all_claims = claims.list();
            let persisted = all_claims.iter().filter_map(|claim| claim.status.as_ref()?.allocation.as_ref());
            // Do not count allocations twice once the cache shows them. A claim for extended resources has no UID yet.
            let is_cached = |claim: &ResourceClaim| {
                claims.get(object::namespace(claim), object::name(claim)).is_some_and(|cached| is_allocated(&cached))
            };
            let assumed = assumed().filter(|(claim, _)| !is_cached(claim));
            let in_use = persisted.chain(assumed.filter_map(|(_, allocation)| allocation.as_ref())).flat_map(devices);
            for allocated_device in in_use.filter(|device| device.admin_access != Some(true)) {
                for index in
                    inventory.find(&id(&allocated_device.driver, &allocated_device.pool, &allocated_device.device))
                {
                    match allocated_device.share_id {
                        None => drop(taken.insert(*index)),
                        Some(_) => {
                            shared.entry(*index).or_default().push(capacity::consumed_capacity(allocated_device))
                        }
                    }
                }
            }
        }
        for excluded in self.excluded_devices.iter().filter_map(Weak::upgrade) {
            taken.extend(excluded.iter().flat_map(|device| inventory.find(device)));
        }
        let problem = AllocationProblem {
            inventory,
            exclusively_allocated: taken,
            existing_shares: shared,
            claims: unallocated,
            requests,
        };
        Ok(Arc::new(ClaimState {
            allocated_claims: allocated,
            tainted_devices: tainted,
            binding_failed: has_failed,
            extended,
            problem,
        }))
    }

    /// Excludes these devices, whose binding conditions failed, from allocation until the returned value is dropped.
    pub fn exclude(&mut self, devices: Vec<String>) -> Arc<Vec<String>> {
        let devices = Arc::new(devices);
        self.excluded_devices.retain(|other| other.strong_count() > 0);
        self.excluded_devices.push(Arc::downgrade(&devices));
        devices
    }

    /// Counts these allocations as taken until the returned value is dropped.
    pub fn assume(&mut self, allocations: Vec<ClaimAllocation>) -> Arc<Vec<ClaimAllocation>> {
        let allocations = Arc::new(allocations);
        self.assumed_allocations.retain(|other| other.strong_count() > 0);
        self.assumed_allocations.push(Arc::downgrade(&allocations));
        allocations
    }
}

/// Starts watching the DRA resources.
fn start_caches(client: &Client, changed: &mpsc::Sender<Option<Key>>) -> Caches {
    let mut feeds = JoinSet::new();
    let (claims, classes, slices, rules) =
        (client.checked_cache(), client.checked_cache(), client.checked_cache(), client.checked_cache());
    forward_changes(&mut feeds, &claims, changed, affected_claim);
    forward_changes(&mut feeds, &classes, changed, |_| None);
    forward_changes(&mut feeds, &slices, changed, |_| None);
    forward_changes(&mut feeds, &rules, changed, |_| None);
    Caches { claims, classes, slices, rules, _feeds: feeds }
}

/// Forwards a cache's changes. Each is sent as the claim's key if only that claim's pods can benefit, and as `None`
/// otherwise.
fn forward_changes<K: Object>(
    feeds: &mut JoinSet<()>,
    cache: &CheckedCache<K>,
    changed: &mpsc::Sender<Option<Key>>,
    affected_claim: fn(&Change<K>) -> Option<Key>,
) {
    let (cache, changed, mut changes) = (cache.clone(), changed.clone(), cache.subscribe());
    feeds.spawn(async move {
        cache.synced().await;
        let mut affected = None;
        while changed.send(affected).await.is_ok() {
            let Some(update) = changes.next().await else { return };
            affected = update.change().and_then(affected_claim);
        }
    });
}

/// Returns the changed claim, or `None` if it released devices, which may help any waiting pod.
fn affected_claim(change: &Change<ResourceClaim>) -> Option<Key> {
    let old_allocation = allocation(change.old.as_ref());
    let is_released = old_allocation.is_some() && old_allocation != allocation(change.new.as_ref());
    (!is_released).then(|| change.key.clone())
}

fn allocation(claim: Option<&Arc<ResourceClaim>>) -> Option<&AllocationResult> {
    claim?.status.as_ref()?.allocation.as_ref()
}

/// A pod is not bound while the name of the claim for its extended resources is taken. Quotas charge that claim to the
/// pod, so the pod must not get a device plugin's devices as well.
fn existing_claim_error(claim: Arc<ResourceClaim>, pod_uid: &str) -> PreFilterError {
    let name = object::name(&*claim);
    if object::controller(&*claim).is_none_or(|owner| owner.uid != pod_uid) {
        return Unschedulable(format!("resourceclaim {name:?} was not created for this pod"));
    }
    if object::is_deleting(&*claim) && !is_allocated(&claim) {
        return Unschedulable(format!("resourceclaim {name:?} is being deleted"));
    }
    PreFilterError::StaleClaim(claim)
}

fn find_claim(
    claims: &Cache<ResourceClaim>,
    pod: Claimant<'_>,
    pod_claim: &PodClaim,
) -> Result<Arc<ResourceClaim>, PreFilterError> {
    let Key { namespace, name: pod_name } = pod.key;
    let name = pod_claim.name.as_ref().ok_or(ClaimPending)?;
    let claim =
        claims.get(namespace, name).ok_or_else(|| Unschedulable(format!("resourceclaim \"{name}\" not found")))?;
    if object::is_deleting(&*claim) {
        return Err(Unschedulable(format!("resourceclaim \"{name}\" is being deleted")));
    }
    let is_for_pod = object::annotation(&*claim, POD_CLAIM_NAME_ANNOTATION).is_some()
        && object::controller(&*claim).is_some_and(|owner| owner.uid == pod.uid);
    if pod_claim.is_generated && !is_for_pod {
        let message = "was not created for pod";
        return Err(Unschedulable(format!(
            "ResourceClaim {namespace}/{name} {message} {namespace}/{pod_name} (pod is not owner)"
        )));
    }
    Ok(claim)
}

#[cfg(test)]
mod tests;
