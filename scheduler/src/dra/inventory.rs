//! The devices of all drivers, and the nodes from which they are accessible. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api::{meta::quantity::Quantity, scheduling::node_affinity::Node};
use k8s_openapi::{
    api::{
        core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm},
        resource::v1::{
            Counter, Device, DeviceAttribute, DeviceCapacity, DeviceTaint, DeviceTaintRule, DeviceToleration,
            ResourceSlice, ResourceSliceSpec,
        },
    },
    jiff::Timestamp,
};
use shared::{
    resource_claim::{blocks_scheduling, rule_selects},
    resources,
};

use super::capacity::{Share, consumed_amount};

/// One device in its ResourceSlice.
#[derive(Clone, Debug)]
pub struct DeviceEntry {
    pub slice: Arc<ResourceSlice>,
    /// The device's position in the slice.
    index: usize,
    /// Whether all slices of its pool have been published.
    pub is_pool_complete: bool,
    /// Taints from DeviceTaintRules.
    rule_taints: Vec<DeviceTaint>,
}

impl DeviceEntry {
    pub fn device(&self) -> Option<&Device> {
        self.slice.spec.devices.as_ref()?.get(self.index)
    }

    pub fn driver(&self) -> &str {
        &self.slice.spec.driver
    }

    pub fn pool(&self) -> &str {
        &self.slice.spec.pool.name
    }

    pub fn attribute(&self, name: &str) -> Option<&DeviceAttribute> {
        let attributes = self.device()?.attributes.as_ref()?;
        let unqualified = || attributes.get(name.strip_prefix(self.driver())?.strip_prefix('/')?);
        attributes.get(name).or_else(unqualified)
    }

    /// Returns whether it has a taint that these tolerations do not cover.
    pub fn is_tainted(&self, tolerations: &[DeviceToleration], now: Timestamp) -> bool {
        let device_taints = self.device().into_iter().flat_map(|device| device.taints.iter().flatten());
        device_taints.chain(&self.rule_taints).any(|taint| blocks_scheduling(taint, tolerations, now))
    }

    /// Returns whether it allows multiple allocations.
    pub fn is_shared(&self) -> bool {
        self.device().is_some_and(|device| device.allow_multiple_allocations == Some(true))
    }

    fn capacity(&self) -> impl Iterator<Item = (&String, &DeviceCapacity)> {
        self.device().into_iter().flat_map(|device| device.capacity.iter().flatten())
    }

    /// Returns whether its total capacity covers the request, regardless of allocations.
    pub fn has_capacity(&self, requested: &Share) -> bool {
        requested.iter().all(|(name, amount)| {
            let mut capacities = self
                .capacity()
                .filter(|(capacity_name, _)| self.strip_domain(capacity_name) == self.strip_domain(name));
            capacities.any(|(_, capacity)| *amount <= resources::parse(&capacity.value))
        })
    }

    /// Returns the capacity that a request would consume, or `None` if the policy cannot satisfy it.
    pub fn share(&self, requested: &Share) -> Option<Share> {
        let requested_amount = |name: &str| {
            requested
                .iter()
                .find(|(requested_name, _)| self.strip_domain(requested_name) == self.strip_domain(name))
                .map(|(_, amount)| *amount)
        };
        self.capacity()
            .map(|(name, capacity)| Some((name.clone(), consumed_amount(capacity, requested_amount(name))?)))
            .collect()
    }

    /// Returns whether its capacity covers all of these shares.
    pub fn covers_shares<'a>(&self, shares: impl Iterator<Item = &'a Share> + Clone) -> bool {
        self.capacity().all(|(name, capacity)| {
            let consumed: Quantity = shares.clone().filter_map(|share| share.get(name).copied()).sum();
            consumed <= resources::parse(&capacity.value)
        })
    }

    /// Strips the optional driver domain from a name.
    fn strip_domain<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(self.driver()).and_then(|rest| rest.strip_prefix('/')).unwrap_or(name)
    }

    /// Returns its consumption of the pool's shared counters, by set and name.
    pub fn consumed_counters(&self) -> impl Iterator<Item = ((&str, &str), Quantity)> {
        let sets = self.device().and_then(|device| device.consumes_counters.as_deref()).unwrap_or_default();
        sets.iter().flat_map(|set| {
            let amount = |counter: &Counter| resources::parse(&counter.value);
            set.counters.iter().map(move |(name, counter)| ((&*set.counter_set, &**name), amount(counter)))
        })
    }

    fn is_same_pool(&self, other: &DeviceEntry) -> bool {
        (self.driver(), self.pool(), &self.slice.spec.node_name)
            == (other.driver(), other.pool(), &other.slice.spec.node_name)
    }

    /// Returns its node if it is node-local.
    fn local_node(&self) -> Option<&str> {
        let (spec, device) = (&self.slice.spec, self.device()?);
        let name = spec.node_name.as_deref().or(device.node_name.as_deref());
        name.filter(|name| !name.is_empty())
    }

    /// Returns whether it is not local to another node. Devices of different nodes may have the same name.
    pub fn may_be_on(&self, node: &str) -> bool {
        self.local_node().is_none_or(|local_node| local_node == node)
    }

    /// Returns whether it must be prepared after each allocation.
    fn has_binding_conditions(&self) -> bool {
        self.device()
            .is_some_and(|device| device.binding_conditions.as_ref().is_some_and(|conditions| !conditions.is_empty()))
    }

    /// Returns its node selector. `None` means all nodes, unless it has a [`DeviceEntry::local_node`].
    fn nodes(&self) -> Option<&NodeSelector> {
        let device_selector = || self.device()?.node_selector.as_ref();
        self.slice.spec.node_selector.as_ref().or_else(device_selector)
    }
}

/// Returns a device's fully qualified ID.
pub fn id(driver: &str, pool: &str, device: &str) -> String {
    format!("{driver}/{pool}/{device}")
}

/// Counter totals by pool, set and name.
type Counters = HashMap<(String, String, String), Quantity>;

#[derive(Debug, Default)]
pub struct Inventory {
    pub devices: Vec<DeviceEntry>,
    /// Indexes into `devices` by device ID. An ID can map to several devices, because nothing keeps names unique across
    /// nodes.
    ids: HashMap<String, Vec<usize>>,
    /// The indexes of the node-local devices, by node name.
    by_node: HashMap<String, Vec<usize>>,
    /// The devices that are not node-local.
    non_local: Vec<usize>,
    pub counters: Counters,
}

impl Inventory {
    /// Uses only the newest generation of each pool.
    pub fn new(mut slices: Vec<Arc<ResourceSlice>>) -> Inventory {
        slices.sort_by_cached_key(|slice| (pool_id(&slice.spec), slice.metadata.name.clone()));
        // For each pool: its newest generation, and the number of slices of that generation.
        let mut pools: BTreeMap<String, (i64, i64)> = BTreeMap::new();
        for ResourceSlice { spec, .. } in slices.iter().map(|slice| &**slice) {
            let (newest, count) = pools.entry(pool_id(spec)).or_default();
            match spec.pool.generation.cmp(newest) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Equal => *count += 1,
                std::cmp::Ordering::Greater => (*newest, *count) = (spec.pool.generation, 1),
            }
        }
        let mut inventory = Inventory::default();
        for slice in slices {
            let spec = &slice.spec;
            let (newest, count) = pools.get(&pool_id(spec)).copied().unwrap_or_default();
            if spec.pool.generation < newest {
                continue;
            }
            for set in spec.shared_counters.iter().flatten() {
                for (name, counter) in &set.counters {
                    let counter_key = (pool_id(spec), set.name.clone(), name.clone());
                    inventory.counters.insert(counter_key, resources::parse(&counter.value));
                }
            }
            let is_pool_complete = count == spec.pool.resource_slice_count;
            for index in 0..spec.devices.as_ref().map_or(0, Vec::len) {
                inventory.add(DeviceEntry {
                    slice: Arc::clone(&slice),
                    index,
                    is_pool_complete,
                    rule_taints: Vec::new(),
                });
            }
        }
        inventory
    }

    /// Adds the taints of DeviceTaintRules.
    pub fn with_taint_rules(mut self, rules: &[Arc<DeviceTaintRule>]) -> Inventory {
        for item in &mut self.devices {
            let name = item.device().map_or("", |device| &device.name);
            let matching_rules = rules.iter().filter(|rule| rule_selects(rule, [item.driver(), item.pool(), name]));
            item.rule_taints = matching_rules.map(|rule| rule.spec.taint.clone()).collect();
        }
        self
    }

    fn add(&mut self, item: DeviceEntry) {
        let Some(device) = item.device() else { return };
        let (index, id) = (self.devices.len(), id(item.driver(), item.pool(), &device.name));
        match item.local_node() {
            Some(node) => self.by_node.entry(node.to_owned()).or_default().push(index),
            None => self.non_local.push(index),
        }
        self.ids.entry(id).or_default().push(index);
        self.devices.push(item);
    }

    pub fn find(&self, id: &str) -> &[usize] {
        self.ids.get(id).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the devices accessible from a node, those without binding conditions first.
    pub fn accessible_from(&self, node: Node<'_>) -> Vec<usize> {
        let is_accessible = |index: &usize| {
            let terms = self.devices[*index].nodes().map(|nodes| &nodes.node_selector_terms);
            terms.is_none_or(|terms| terms.iter().any(|term| node.matches(term)))
        };
        let local = self.by_node.get(node.name).into_iter().flatten().copied();
        let mut accessible: Vec<usize> = local.chain(self.non_local.iter().copied().filter(is_accessible)).collect();
        accessible.sort_by_key(|index| self.devices[*index].has_binding_conditions());
        accessible
    }

    /// Returns whether the devices in use exceed a shared counter of the given device's pool.
    pub fn exceeds_shared_counters(&self, device_index: usize, is_used: impl Fn(&usize) -> bool) -> bool {
        let mut remaining: HashMap<(&str, &str), Quantity> = HashMap::new();
        let device = &self.devices[device_index];
        // A pool's devices are contiguous.
        let is_in_pool = |index: &usize| self.devices[*index].is_same_pool(device);
        let before = (0..device_index).rev().take_while(is_in_pool);
        let used_in_pool = before.chain((device_index..self.devices.len()).take_while(is_in_pool)).filter(is_used);
        for ((set, name), amount) in used_in_pool.flat_map(|index| self.devices[index].consumed_counters()) {
            let total = || {
                let counter_key = (pool_id(&device.slice.spec), set.to_owned(), name.to_owned());
                self.counters.get(&counter_key).copied().unwrap_or_default()
            };
            let remaining = remaining.entry((set, name)).or_insert_with(total);
            *remaining = *remaining - amount;
        }
        remaining.values().any(|remaining| remaining.is_negative())
    }

    /// Returns the node selector for an allocation of these devices, or `None` for all nodes.
    pub fn node_selector_for(&self, used: &[usize], node: &str) -> Option<NodeSelector> {
        let binds = |item: &DeviceEntry| item.device().is_some_and(|device| device.binds_to_node == Some(true));
        if used.iter().map(|index| &self.devices[*index]).any(|item| item.local_node().is_some() || binds(item)) {
            let by_name = NodeSelectorRequirement {
                key: "metadata.name".to_owned(),
                operator: "In".to_owned(),
                values: Some(vec![node.to_owned()]),
            };
            let term = NodeSelectorTerm { match_expressions: None, match_fields: Some(vec![by_name]) };
            return Some(NodeSelector { node_selector_terms: vec![term] });
        }
        let mut merged = NodeSelectorTerm::default();
        for term in
            used.iter().filter_map(|index| self.devices[*index].nodes()).flat_map(|nodes| &nodes.node_selector_terms)
        {
            for (to, from) in [
                (&mut merged.match_expressions, &term.match_expressions),
                (&mut merged.match_fields, &term.match_fields),
            ] {
                for requirement in from.iter().flatten() {
                    let to = to.get_or_insert_default();
                    if !to.contains(requirement) {
                        to.push(requirement.clone());
                    }
                }
            }
        }
        (merged != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![merged] })
    }
}

/// Identifies a pool. Includes the node name, so that a node's slices cannot affect another node's pool of the same
/// name.
fn pool_id(spec: &ResourceSliceSpec) -> String {
    format!("{}/{}/{}", spec.driver, spec.pool.name, spec.node_name.as_deref().unwrap_or_default())
}
