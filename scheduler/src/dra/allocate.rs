//! The DRA allocator: a backtracking search for the devices of a pod's claims on one node. Pure.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api::scheduling::node_affinity::Node;
use client::object;
use k8s_openapi::{
    api::resource::v1::{
        AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClass, DeviceConstraint,
        DeviceRequestAllocationResult, DeviceToleration, ResourceClaim,
    },
    apimachinery::pkg::api::resource::Quantity,
};
use shared::resource_claim::requested_devices;

use super::{
    capacity::{self, Share},
    inventory::{DeviceEntry, Inventory},
};

/// The maximum number of device picks tried per pod and node. Beyond that, the node is rejected as "timed out".
const MAX_TRIES: usize = 20_000;
/// The API's limit on an allocation result.
const MAX_DEVICES_PER_CLAIM: usize = 32;
/// The search recurses once per device, and a shared device can be picked without end: this bounds its stack.
const MAX_DEVICES_PER_POD: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    Exactly(usize),
    All,
}

/// One alternative for satisfying a request: the request itself, or one of its `firstAvailable` subrequests.
#[derive(Debug)]
pub struct Choice {
    /// `request`, or `request/alternative`.
    pub name: String,
    pub count: Count,
    /// Admin access, which ignores other allocations.
    pub is_admin: bool,
    /// The capacity requested from each device.
    pub capacity: Share,
    pub tolerations: Option<Vec<DeviceToleration>>,
    pub class: Arc<DeviceClass>,
    /// Which devices match, allocated or not, by inventory index.
    pub matches: Vec<bool>,
    /// Which matching devices are unusable: tainted, or with a request policy that rules out the requested capacity.
    pub unusable: Vec<bool>,
    /// The devices for which a selector failed, by inventory index.
    pub errors: HashMap<usize, String>,
}

/// One request of a claim, with its alternatives in order of preference.
#[derive(Debug)]
pub struct Request {
    /// An index into [`AllocationProblem::claims`].
    pub claim_index: usize,
    pub choices: Vec<Choice>,
}

/// A pod's requests and the available devices.
#[derive(Debug)]
pub struct AllocationProblem {
    pub inventory: Arc<Inventory>,
    /// The inventory indexes of exclusively allocated devices.
    pub exclusively_allocated: HashSet<usize>,
    /// The allocated shares of each shareable device, by inventory index.
    pub existing_shares: HashMap<usize, Vec<Share>>,
    pub claims: Vec<Arc<ResourceClaim>>,
    pub requests: Vec<Request>,
}

#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("{0}")]
    Unavailable(String),
    /// The pod then goes to no node, so that the mistake is noticed.
    #[error("{0}")]
    Selector(String),
}

/// Allocates devices for all claims, in claim order. The requests at the indexes `skipped` get none.
pub fn allocate(
    problem: &AllocationProblem,
    skipped: &[usize],
    node: Node<'_>,
) -> Result<Vec<AllocationResult>, AllocationError> {
    let accessible = problem.inventory.accessible_from(node);
    let (used, shares) = (HashSet::new(), HashMap::new());
    let is_shared = accessible.iter().any(|item| problem.inventory.devices[*item].is_shared());
    let mut search = Search {
        problem,
        accessible,
        has_shareable_device: is_shared,
        used,
        shares,
        picked: Vec::new(),
        skipped,
        tries: 0,
        error: None,
        selector_error: None,
    };
    let is_allocated = search.allocate_request(0);
    if let Some(message) = search.selector_error {
        return Err(AllocationError::Selector(message));
    }
    if is_allocated {
        let claims = problem.claims.iter().enumerate();
        return Ok(claims.map(|(index, claim)| search.result(index, claim, node.name)).collect());
    }
    Err(AllocationError::Unavailable(match search.error {
        _ if search.tries > MAX_TRIES => "timed out trying to allocate devices".to_owned(),
        Some(message) => message,
        None => "cannot allocate all claims".to_owned(),
    }))
}

/// One alternative of one request, as indexes into the problem.
#[derive(Clone, Copy)]
struct ChoiceId {
    request: usize,
    choice: usize,
}

struct PickedDevice {
    id: ChoiceId,
    device_index: usize,
    /// The consumed capacity, if the device is shareable.
    share: Option<Share>,
}

struct Search<'a> {
    problem: &'a AllocationProblem,
    /// The inventory indexes of the devices accessible from the node.
    accessible: Vec<usize>,
    /// Whether any of them is shareable.
    has_shareable_device: bool,
    // Invariant: each of `picked`, except those for admin access, is in `used` if it is exclusive and in `shares` if
    // it is shareable. Both are keyed by inventory index.
    used: HashSet<usize>,
    shares: HashMap<usize, Vec<Share>>,
    picked: Vec<PickedDevice>,
    skipped: &'a [usize],
    tries: usize,
    error: Option<String>,
    selector_error: Option<String>,
}

impl Search<'_> {
    /// Satisfies this request and all later ones.
    fn allocate_request(&mut self, request: usize) -> bool {
        let Some(Request { choices, .. }) = self.problem.requests.get(request) else { return true };
        if self.skipped.contains(&request) {
            return self.allocate_request(request + 1);
        }
        (0..choices.len()).any(|choice| match choices[choice].count {
            Count::Exactly(count) => self.pick(ChoiceId { request, choice }, count, 0),
            Count::All => self.pick_all(ChoiceId { request, choice }),
        })
    }

    /// Picks `count` more devices from `accessible[from..]`, then continues with the next request.
    fn pick(&mut self, id: ChoiceId, count: usize, from: usize) -> bool {
        if count == 0 {
            return self.allocate_request(id.request + 1);
        }
        if !self.within_device_limits(id.request, count) {
            return false;
        }
        let problem = self.problem;
        // Stop where too few devices remain. A shareable device can be picked repeatedly, so one may be enough.
        let min_devices = if self.has_shareable_device { 1 } else { count };
        for index in from..(self.accessible.len() + 1).saturating_sub(min_devices) {
            if self.tries > MAX_TRIES {
                return false;
            }
            let device_index = self.accessible[index];
            if !problem.exclusively_allocated.contains(&device_index) && self.has_selector_error(id, device_index) {
                return false;
            }
            if problem.inventory.devices[device_index].is_pool_complete && self.try_pick(id, device_index) {
                if self.pick(
                    id,
                    count - 1,
                    if problem.inventory.devices[device_index].is_shared() { index } else { index + 1 },
                ) {
                    return true;
                }
                self.undo_pick();
            }
        }
        false
    }

    /// Picks all matching devices. Fails if any is unavailable.
    fn pick_all(&mut self, id: ChoiceId) -> bool {
        if self.accessible.clone().into_iter().any(|device_index| self.has_selector_error(id, device_index)) {
            return false;
        }
        let (problem, before) = (self.problem, self.picked.len());
        let choice = self.choice(id);
        let matching: Vec<usize> = self.accessible.iter().copied().filter(|item| choice.matches[*item]).collect();
        if let Some(item) =
            matching.iter().map(|item| &problem.inventory.devices[*item]).find(|item| !item.is_pool_complete)
        {
            let claim = &problem.claims[problem.requests[id.request].claim_index];
            self.error = Some(format!(
                "claim {}, request {}: asks for all devices, but resource pool {}/{} is currently being updated",
                client::Key::of(&**claim),
                choice.name,
                item.driver(),
                item.pool()
            ));
            return false;
        }
        let is_possible = !matching.is_empty() && self.within_device_limits(id.request, matching.len());
        if is_possible && matching.iter().all(|item| self.try_pick(id, *item)) && self.allocate_request(id.request + 1)
        {
            return true;
        }
        while self.picked.len() > before {
            self.undo_pick();
        }
        false
    }

    /// Whether a selector has failed, for this device or for one that the search reached earlier.
    fn has_selector_error(&mut self, id: ChoiceId, device_index: usize) -> bool {
        if self.selector_error.is_none() {
            self.selector_error = self.choice(id).errors.get(&device_index).cloned();
        }
        self.selector_error.is_some()
    }

    /// Whether a request may get `count` more devices. Records the reason if not.
    fn within_device_limits(&mut self, request: usize, count: usize) -> bool {
        let (problem, claim) = (self.problem, self.problem.requests[request].claim_index);
        let picked_for_claim =
            self.picked.iter().filter(|picked| problem.requests[picked.id.request].claim_index == claim).count();
        let message = if count > MAX_DEVICES_PER_CLAIM - picked_for_claim {
            format!("exceeds the claim limit of {MAX_DEVICES_PER_CLAIM} devices")
        } else if count > MAX_DEVICES_PER_POD - self.picked.len() {
            format!("exceeds the limit of {MAX_DEVICES_PER_POD} devices for one pod")
        } else {
            return true;
        };
        self.error = Some(format!("claim {}: {message}", client::Key::of(&*problem.claims[claim])));
        false
    }

    fn choice(&self, id: ChoiceId) -> &'_ Choice {
        &self.problem.requests[id.request].choices[id.choice]
    }

    /// Picks a device if it is available.
    fn try_pick(&mut self, id: ChoiceId, device_index: usize) -> bool {
        // Every search path passes here, so the limit is enforced here.
        self.tries += 1;
        if self.tries > MAX_TRIES {
            return false;
        }
        let (problem, choice, claim) = (self.problem, self.choice(id), self.problem.requests[id.request].claim_index);
        let is_same_claim_and_device = |other: &PickedDevice| {
            other.device_index == device_index && problem.requests[other.id.request].claim_index == claim
        };
        let (device, is_admin) = (&problem.inventory.devices[device_index], choice.is_admin);
        let is_unavailable = |device_index: usize| {
            if device.is_shared() { self.is_exclusively_allocated(device_index) } else { self.is_in_use(device_index) }
        };
        let already_picked = !device.is_shared() && self.picked.iter().any(is_same_claim_and_device);
        if !choice.matches[device_index]
            || choice.unusable[device_index]
            || !is_admin && is_unavailable(device_index)
            || already_picked
        {
            return false;
        }
        let share = if device.is_shared() { device.share(&choice.capacity) } else { None };
        if !is_admin && share.is_some() && !device.covers_shares(self.allocated_shares(device_index).chain(&share)) {
            return false;
        }
        let constraints =
            requested_devices(&problem.claims[claim]).into_iter().flat_map(|entry| entry.constraints.iter().flatten());
        if !constraints.into_iter().all(|constraint| self.satisfies(constraint, claim, &choice.name, device_index)) {
            return false;
        }
        self.picked.push(PickedDevice { id, device_index, share: share.clone() });
        if is_admin {
            return true;
        }
        match share {
            Some(share) => self.shares.entry(device_index).or_default().push(share),
            None => drop(self.used.insert(device_index)),
        }
        if device.consumed_counters().next().is_some()
            && problem.inventory.exceeds_shared_counters(device_index, |index| self.is_in_use(*index))
        {
            self.undo_pick();
            return false;
        }
        true
    }

    /// Returns whether the device is allocated, wholly or in part.
    fn is_in_use(&self, device_index: usize) -> bool {
        self.is_exclusively_allocated(device_index) || self.allocated_shares(device_index).next().is_some()
    }

    fn is_exclusively_allocated(&self, device_index: usize) -> bool {
        self.problem.exclusively_allocated.contains(&device_index) || self.used.contains(&device_index)
    }

    /// Returns the allocated shares of a device.
    fn allocated_shares(&self, device_index: usize) -> impl Iterator<Item = &Share> + Clone {
        [&self.problem.existing_shares, &self.shares]
            .into_iter()
            .flat_map(move |shares| shares.get(&device_index))
            .flatten()
    }

    fn undo_pick(&mut self) {
        let Some(last) = self.picked.pop() else { return };
        if self.choice(last.id).is_admin {
            return;
        }
        match last.share {
            // Shares are released in reverse order.
            Some(_) => drop(self.shares.get_mut(&last.device_index).and_then(Vec::pop)),
            None => drop(self.used.remove(&last.device_index)),
        }
    }

    /// Returns whether a device satisfies a constraint together with the claim's earlier picks.
    fn satisfies(&self, constraint: &DeviceConstraint, claim: usize, name: &str, device_index: usize) -> bool {
        let applies_to = |name: &str| {
            let request_names = constraint.requests.as_deref().unwrap_or_default();
            request_names.is_empty() || request_names.iter().any(|entry| refers_to_request(entry, name))
        };
        if !applies_to(name) {
            return true;
        }
        let items = &self.problem.inventory.devices;
        let others = self.picked.iter().filter(|other| {
            self.problem.requests[other.id.request].claim_index == claim && applies_to(&self.choice(other.id).name)
        });
        let mut others = others.map(|other| &items[other.device_index]);
        let differ =
            |left: &DeviceEntry, other: &DeviceEntry, name: &str| left.attribute(name) != other.attribute(name);
        match (&constraint.match_attribute, &constraint.distinct_attribute) {
            (Some(name), _) => {
                items[device_index].attribute(name).is_some()
                    && others.all(|entry| !differ(entry, &items[device_index], name))
            }
            (_, Some(name)) => {
                items[device_index].attribute(name).is_some()
                    && others.all(|entry| differ(entry, &items[device_index], name))
            }
            // A constraint type from a newer API version cannot be checked, so no device satisfies it.
            (None, None) => false,
        }
    }

    /// Builds a claim's allocation result.
    fn result(&self, claim_index: usize, claim: &ResourceClaim, node: &str) -> AllocationResult {
        let picks: Vec<&PickedDevice> = self
            .picked
            .iter()
            .filter(|entry| self.problem.requests[entry.id.request].claim_index == claim_index)
            .collect();
        let mut results = Vec::with_capacity(picks.len());
        let mut config: Vec<DeviceAllocationConfiguration> = Vec::new();
        let mut names: Vec<&str> = Vec::new();
        for (index, picked) in picks.iter().enumerate() {
            let (item, choice) = (&self.problem.inventory.devices[picked.device_index], self.choice(picked.id));
            let device = item.device().cloned().unwrap_or_default();
            let amounts =
                |share: &Share| share.iter().map(|(name, entry)| (name.clone(), Quantity(entry.to_string()))).collect();
            results.push(DeviceRequestAllocationResult {
                request: choice.name.clone(),
                driver: item.driver().to_owned(),
                pool: item.pool().to_owned(),
                device: device.name,
                binding_conditions: device.binding_conditions,
                binding_failure_conditions: device.binding_failure_conditions,
                share_id: picked.share.as_ref().map(|_| capacity::share_id(object::uid(claim), index)),
                consumed_capacity: picked.share.as_ref().filter(|share| !share.is_empty()).map(amounts),
                admin_access: choice.is_admin.then_some(true),
                tolerations: choice.tolerations.clone(),
                skip_node_operations: item.slice.spec.skip_node_operations.clone(),
            });
            if !names.contains(&&*choice.name) {
                names.push(&choice.name);
                config.extend(choice.class.spec.iter().flat_map(|spec| spec.config.iter().flatten()).map(|entry| {
                    DeviceAllocationConfiguration {
                        opaque: entry.opaque.clone(),
                        requests: Some(vec![choice.name.clone()]),
                        source: "FromClass".to_owned(),
                    }
                }));
            }
        }
        for entry in requested_devices(claim).into_iter().flat_map(|devices| devices.config.iter().flatten()) {
            let requests = entry.requests.as_deref().unwrap_or_default();
            if requests.is_empty()
                || requests.iter().any(|entry| names.iter().any(|name| refers_to_request(entry, name)))
            {
                config.push(DeviceAllocationConfiguration {
                    opaque: entry.opaque.clone(),
                    requests: entry.requests.clone(),
                    source: "FromClaim".to_owned(),
                });
            }
        }
        let used: Vec<usize> = picks.iter().map(|picked| picked.device_index).collect();
        AllocationResult {
            allocation_timestamp: None,
            devices: Some(DeviceAllocationResult {
                config: (!config.is_empty()).then_some(config),
                results: Some(results),
            }),
            node_selector: self.problem.inventory.node_selector_for(&used, node),
        }
    }
}

/// Returns whether `reference` names this request or its parent: `gpu` also matches `gpu/large`.
fn refers_to_request(reference: &str, name: &str) -> bool {
    name == reference || name.strip_prefix(reference).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns the devices of an allocation.
pub fn devices(allocation: &AllocationResult) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten())
}
