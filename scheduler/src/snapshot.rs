//! The scheduler's cache of nodes and the resources that their pods use, updated incrementally. Pure.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, VecDeque, btree_map::Entry},
    sync::Arc,
};

use api::{meta::selector::Labels, scheduling::pod_requests::Amounts};
use client::{Key, object};
use k8s_openapi::api::core::v1::Node;
use shared::views::pod::Compute;

use crate::{
    node_info::{NodeFacts, NodeInfo},
    pod_constraints::Namespaces,
    pod_info::PodInfo,
    topology_counts::{ConstraintCounts, Delta, ExistingTerms},
};

/// How many distinct constraint sets have their counts maintained. Each adds work to every pod change, and a miss costs
/// a scan of all pods.
const MAX_CACHED_COUNTS: usize = 32;

/// All nodes and their pods. A node's slot is its index in `nodes`. It keeps its slot while it exists, so that a cycle
/// can resume where the last one ended.
#[derive(Debug, Default)]
pub struct Snapshot {
    // Invariant: each slot's sums are exactly those of its `pods`.
    nodes: Vec<NodeInfo>,
    /// By node slot.
    pods: Vec<Vec<Arc<PodInfo>>>,
    // Invariant: the number of `nodes` whose Node object is known, not only their pods.
    node_count: usize,
    slots_by_name: HashMap<String, usize>,
    free_slots: Vec<usize>,
    // Invariant: the slot of each of `pods`.
    pod_slots: HashMap<Key, usize>,
    // Invariant: how many of `pods` have each priority.
    priorities: BTreeMap<i32, usize>,
    // Invariant: how many of `pods` each owner has, by their slots.
    owners: HashMap<String, HashMap<usize, u32>>,
    // Invariant: `existing_terms` and `cached_counts` count every known node and its pods.
    existing_terms: ExistingTerms,
    /// Most recently used first.
    cached_counts: VecDeque<ConstraintCounts>,
    namespaces: Namespaces,
    /// Each image's size by node slot.
    images: HashMap<Arc<str>, HashMap<usize, i64>>,
    // Invariant: the inverse of `images`, in the order in which each node reports them.
    images_by_slot: HashMap<usize, Vec<(Arc<str>, i64)>>,
}

impl Snapshot {
    pub fn has_images(&self) -> bool {
        !self.images.is_empty()
    }

    /// Returns an image's size on each node that has it, by node slot.
    pub fn image(&self, name: &str) -> Option<&HashMap<usize, i64>> {
        self.images.get(name)
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        self.node_count
    }

    /// Returns a node's index in [`Snapshot::slots`].
    pub fn slot_of(&self, node: &str) -> Option<usize> {
        self.slots_by_name.get(node).copied()
    }

    pub fn slots(&self) -> &[NodeInfo] {
        &self.nodes
    }

    pub fn pod(&self, key: &Key) -> Option<&PodInfo> {
        self.pods[*self.pod_slots.get(key)?].iter().map(|pod| &**pod).find(|pod| pod.key == *key)
    }

    /// Returns all pods on nodes.
    pub fn pods(&self) -> impl Iterator<Item = &PodInfo> {
        self.pods.iter().flatten().map(|pod| &**pod)
    }

    /// Returns the pods of the node in a slot.
    pub fn pods_on(&self, slot: usize) -> &[Arc<PodInfo>] {
        &self.pods[slot]
    }

    /// Returns whether any pod on a node has a lower priority than this one.
    pub fn has_lower_priority(&self, pod: &PodInfo) -> bool {
        self.priorities.first_key_value().is_some_and(|(lowest, _)| *lowest < pod.priority)
    }

    pub fn existing_terms(&self) -> &ExistingTerms {
        &self.existing_terms
    }

    /// Returns the counts for a pod's constraints, or `None` if it has none. They are cached after
    /// [`Snapshot::track_constraints`], and otherwise computed now.
    pub fn constraint_counts(&self, pod: &PodInfo) -> Option<Cow<'_, ConstraintCounts>> {
        let rules = pod.constraints.as_deref()?;
        if let Some(cached) = self.cached_counts.iter().find(|counts| counts.applies_to(pod)) {
            return Some(Cow::Borrowed(cached));
        }
        let mut counts = ConstraintCounts::new(pod, rules);
        for (node, pods) in self.nodes.iter().zip(&self.pods) {
            let Some(facts) = &node.facts else { continue };
            counts.count_node(facts, Delta::Add);
            pods.iter().for_each(|other| counts.count(other, facts, &self.namespaces, Delta::Add));
        }
        Some(Cow::Owned(counts))
    }

    /// Maintains counts for this pod and those with equal constraints from now on. Affects only speed.
    pub fn track_constraints(&mut self, pod: &PodInfo) {
        let cached =
            pod.constraints.as_ref().and_then(|_| self.cached_counts.iter().position(|counts| counts.applies_to(pod)));
        let cached = cached.and_then(|index| self.cached_counts.remove(index));
        if let Some(counts) = cached.or_else(|| self.constraint_counts(pod).map(Cow::into_owned)) {
            self.cached_counts.truncate(MAX_CACHED_COUNTS - 1);
            self.cached_counts.push_front(counts);
        }
    }

    /// Returns the number of an owner's pods by node slot.
    pub fn siblings(&self, owner: &str) -> Option<&HashMap<usize, u32>> {
        self.owners.get(owner)
    }

    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Sets or removes a namespace's labels, and returns whether that may change a decision.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) -> SchedulingImpact {
        let before = match labels.clone() {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        if before == labels {
            return SchedulingImpact::None;
        }
        // Cached counts may depend on its old labels.
        self.cached_counts.clear();
        SchedulingImpact::Relevant
    }

    /// Updates a node, and returns whether that may change a decision.
    pub fn set_node(&mut self, facts: NodeFacts) -> SchedulingImpact {
        let slot = self.get_or_create_slot(&facts.name);
        if self.nodes[slot].facts.as_ref() == Some(&facts) {
            return SchedulingImpact::None;
        }
        self.count_node(slot, Delta::Remove);
        self.node_count += usize::from(self.nodes[slot].facts.replace(facts).is_none());
        self.count_node(slot, Delta::Add);
        SchedulingImpact::Relevant
    }

    /// Updates a node's images. Follow it with [`Snapshot::set_node`], since it may create the node's slot. Images
    /// never affect feasibility.
    pub fn set_images(&mut self, node: &Node) {
        let slot = self.get_or_create_slot(object::name(node));
        // Most node updates leave the images unchanged.
        let current = self.images_by_slot.get(&slot).into_iter().flatten();
        if images(node).eq(current.map(|(name, size)| (&**name, *size))) {
            return;
        }
        self.forget_images(slot);
        for (name, size) in images(node) {
            let name = self.images.get_key_value(name).map_or_else(|| name.into(), |(name, _)| Arc::clone(name));
            self.images.entry(Arc::clone(&name)).or_default().insert(slot, size);
            self.images_by_slot.entry(slot).or_default().push((name, size));
        }
    }

    fn forget_images(&mut self, slot: usize) {
        for (name, _) in self.images_by_slot.remove(&slot).into_iter().flatten() {
            if let Some(nodes) = self.images.get_mut(&name) {
                nodes.remove(&slot);
                if nodes.is_empty() {
                    self.images.remove(&name);
                }
            }
        }
    }

    pub fn remove_node(&mut self, name: &str) {
        let Some(slot) = self.slots_by_name.get(name).copied() else { return };
        self.forget_images(slot);
        self.count_node(slot, Delta::Remove);
        self.node_count -= usize::from(self.nodes[slot].facts.take().is_some());
        self.release_slot(name);
    }

    /// Adds or replaces a pod on its node. A pod without a node is only removed.
    pub fn set_pod(&mut self, pod: impl Into<Arc<PodInfo>>) {
        let pod = pod.into();
        self.remove_pod(&pod.key);
        let Some(node) = &pod.node else { return };
        let slot = self.get_or_create_slot(node);
        let info = &mut self.nodes[slot];
        info.requested.add(&pod.requests);
        combine(&mut info.non_zero_requested, pod.non_zero_requests, i64::saturating_add);
        info.pod_count += 1;
        info.host_ports.extend(pod.host_ports.iter().cloned());
        if let Some(owner) = &pod.owner {
            *self.owners.entry(owner.clone()).or_default().entry(slot).or_default() += 1;
        }
        *self.priorities.entry(pod.priority).or_default() += 1;
        self.count_pod(slot, &pod, Delta::Add);
        self.pod_slots.insert(pod.key.clone(), slot);
        self.pods[slot].push(pod);
    }

    /// Removes a pod from its node and returns it.
    pub fn remove_pod(&mut self, key: &Key) -> Option<Arc<PodInfo>> {
        let slot = self.pod_slots.remove(key)?;
        let index = self.pods[slot].iter().rposition(|pod| pod.key == *key)?;
        let pod = self.pods[slot].swap_remove(index);
        self.count_pod(slot, &pod, Delta::Remove);
        if let Entry::Occupied(mut priority_count) = self.priorities.entry(pod.priority) {
            *priority_count.get_mut() -= 1;
            if *priority_count.get() == 0 {
                priority_count.remove();
            }
        }
        let info = &mut self.nodes[slot];
        if is_saturated(info) {
            (info.requested, info.non_zero_requested) = Default::default();
            for remaining in &self.pods[slot] {
                info.requested.add(&remaining.requests);
                combine(&mut info.non_zero_requested, remaining.non_zero_requests, i64::saturating_add);
            }
        } else {
            info.requested.subtract(&pod.requests);
            combine(&mut info.non_zero_requested, pod.non_zero_requests, i64::saturating_sub);
        }
        info.pod_count -= 1;
        for port in &pod.host_ports {
            if let Some(index) = info.host_ports.iter().position(|p| p == port) {
                info.host_ports.swap_remove(index);
            }
        }
        if let Some(owner) = &pod.owner
            && let Some(slots) = self.owners.get_mut(owner)
            && let Some(count) = slots.get_mut(&slot)
        {
            *count -= 1;
            if *count == 0 {
                slots.remove(&slot);
            }
            if slots.is_empty() {
                self.owners.remove(owner);
            }
        }
        pod.node.iter().for_each(|node| self.release_slot(node));
        Some(pod)
    }

    /// Adds a node and its pods to the topology counts, or removes them. Does nothing if the Node object is unknown.
    fn count_node(&mut self, slot: usize, delta: Delta) {
        let Some(facts) = &self.nodes[slot].facts else { return };
        self.cached_counts.iter_mut().for_each(|counts| counts.count_node(facts, delta));
        self.pods[slot].clone().iter().for_each(|pod| self.count_pod(slot, pod, delta));
    }

    fn count_pod(&mut self, slot: usize, pod: &PodInfo, delta: Delta) {
        let Some(facts) = &self.nodes[slot].facts else { return };
        self.existing_terms.count(pod, facts, delta);
        self.cached_counts.iter_mut().for_each(|counts| counts.count(pod, facts, &self.namespaces, delta));
    }

    fn get_or_create_slot(&mut self, name: &str) -> usize {
        if let Some(slot) = self.slots_by_name.get(name) {
            return *slot;
        }
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.pods.push(Vec::new());
            self.nodes.len() - 1
        });
        self.slots_by_name.insert(name.to_owned(), slot);
        slot
    }

    /// Frees a slot once neither the node nor any pod on it is known.
    fn release_slot(&mut self, node: &str) {
        let Some(slot) = self.slots_by_name.get(node).copied() else { return };
        let info = &mut self.nodes[slot];
        if info.facts.is_none() && info.pod_count == 0 {
            *info = NodeInfo::default();
            self.slots_by_name.remove(node);
            self.free_slots.push(slot);
        }
    }
}

/// The names of a node's images, each with its size.
fn images(node: &Node) -> impl Iterator<Item = (&str, i64)> {
    let node_images = node.status.iter().flat_map(|status| status.images.iter().flatten());
    node_images
        .flat_map(|image| image.names.iter().flatten().map(move |name| (name.as_str(), image.size_bytes.unwrap_or(0))))
}

/// Whether a sum has saturated, so that subtracting from it would give too little. That can happen because a pod
/// created with `nodeName` bypasses the scheduler, and is counted however much it requests.
fn is_saturated(NodeInfo { requested, non_zero_requested: non_zero, .. }: &NodeInfo) -> bool {
    let basic =
        [requested.milli_cpu, requested.memory, requested.ephemeral_storage, non_zero.milli_cpu, non_zero.memory];
    basic.iter().chain(requested.extended.values()).any(|sum| *sum == i64::MAX)
}

/// Saturates, because a pod bound without the scheduler may request more than an `i64` holds.
fn combine(sum: &mut Compute, other: Compute, operation: fn(i64, i64) -> i64) {
    sum.milli_cpu = operation(sum.milli_cpu, other.milli_cpu);
    sum.memory = operation(sum.memory, other.memory);
}

/// Whether a change to a node or a namespace can affect scheduling decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulingImpact {
    None,
    /// An unschedulable pod may fit now.
    Relevant,
}

#[cfg(test)]
mod tests {
    use api::{scheduling::host_port::HostPort, well_known::ZONE_LABEL};
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use shared::resources::Resources;

    use super::*;

    fn pod(name: &str, node: &str, cpu: i64) -> PodInfo {
        PodInfo {
            key: Key::new("d", name),
            requests: Resources { milli_cpu: cpu, ..Resources::default() },
            owner: Some("o".into()),
            host_ports: vec![HostPort { ip: String::new(), protocol: "TCP".into(), port: 80 }],
            node: Some(node.into()),
            ..PodInfo::default()
        }
    }

    #[test]
    fn sums_follow_every_change_and_slots_are_reused() {
        let mut snapshot = Snapshot::default();
        let facts = NodeFacts { name: "a".into(), ..NodeFacts::default() };
        assert_eq!(snapshot.set_node(facts.clone()), SchedulingImpact::Relevant);
        assert_eq!(snapshot.set_node(facts), SchedulingImpact::None);
        snapshot.set_pod(pod("x", "a", 100));
        snapshot.set_pod(pod("x", "a", 150));
        snapshot.set_pod(pod("y", "a", 50));
        let (info, siblings) = (&snapshot.slots()[0], snapshot.siblings("o").expect("pods"));
        assert_eq!((info.requested.milli_cpu, info.pod_count, siblings[&0], info.host_ports.len()), (200, 2, 2, 2));
        assert_eq!(snapshot.remove_pod(&Key::new("d", "x")).as_deref(), Some(&pod("x", "a", 150)));
        assert_eq!(snapshot.remove_pod(&Key::new("d", "x")), None);
        snapshot.remove_node("a");
        assert_eq!(snapshot.slots()[0].pod_count, 1, "the node is gone, its pod is not");
        snapshot.remove_pod(&Key::new("d", "y"));
        assert_eq!((&snapshot.slots()[0], snapshot.siblings("o")), (&NodeInfo::default(), None));
        snapshot.set_node(NodeFacts { name: "b".into(), ..NodeFacts::default() });
        assert_eq!(snapshot.slots().len(), 1);
    }

    /// A pod whose namespace, label, owner, termination and constraints derive from `bits`.
    fn constrained_pod(name: u8, bits: u16) -> PodInfo {
        let bit = |index: u16| usize::from(bits >> index & 1);
        let term = |index| {
            let mut term = json!({"labelSelector": {"matchLabels": {"app": bit(index).to_string()}}});
            term["topologyKey"] = [ZONE_LABEL, "host"][bit(index + 1)].into();
            term["namespaceSelector"] = [Value::Null, json!({"matchLabels": {"team": "1"}})][bit(index + 2)].clone();
            term
        };
        let rules = |index| {
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [term(index)],
                "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term(index + 1)}]})
        };
        let mut spread = term(8);
        spread["whenUnsatisfiable"] = ["DoNotSchedule", "ScheduleAnyway"][bit(11)].into();
        spread["maxSkew"] = 1.into();
        let selector = [Value::Null, json!({ZONE_LABEL: "0"})][bit(12)].clone();
        let pod = json!({
            "metadata": {"namespace": bit(0).to_string(), "name": name.to_string(), "labels": {"app": bit(1).to_string()}},
            "spec": {"affinity": {"podAffinity": rules(4), "podAntiAffinity": rules(6)},
                "topologySpreadConstraints": [spread], "nodeSelector": selector}});
        let pod = PodInfo::new(&Arc::new(serde_json::from_value(pod).expect("a pod")));
        PodInfo { owner: Some(bit(2).to_string()), terminating: bit(3) == 1, ..pod }
    }

    proptest! {
        #[test]
        fn incremental_counts_match_recount(
            pending in prop::collection::vec(any::<u16>(), 1..5),
            steps in prop::collection::vec((0..8_u8, 0..4_u8, any::<u16>()), 0..60),
        ) {
            let pending: Vec<PodInfo> = pending.into_iter().map(|bits| constrained_pod(0, bits)).collect();
            let mut incremental = Snapshot::default();
            for (step, index, bits) in steps {
                pending.iter().for_each(|pod| incremental.track_constraints(pod));
                let (name, value) = (index.to_string(), (bits % 3).to_string());
                let labels = [(ZONE_LABEL, &value), ("host", &name), ("team", &value)].into_iter().skip(usize::from(bits >> 15));
                let labels: Labels = labels.map(|(key, value)| (key.to_owned(), value.clone())).collect();
                match step {
                    0 | 1 => _ = incremental.set_node(NodeFacts { name, labels, ..NodeFacts::default() }),
                    2 => incremental.remove_node(&name),
                    3 => _ = incremental.set_namespace(&name, Some(labels)),
                    4 => drop(incremental.remove_pod(&constrained_pod(index, bits).key)),
                    _ => incremental.set_pod(PodInfo { node: Some(value), ..constrained_pod(index, bits) }),
                }
            }
            let mut rebuilt = Snapshot { namespaces: incremental.namespaces.clone(), ..Snapshot::default() };
            incremental.nodes.iter().filter_map(|node| node.facts.clone()).for_each(|node| _ = rebuilt.set_node(node));
            incremental.pods().for_each(|pod| rebuilt.set_pod(pod.clone()));
            prop_assert_eq!((incremental.existing_terms(), &incremental.priorities), (rebuilt.existing_terms(), &rebuilt.priorities));
            for pod in &pending {
                let [incremental, rebuilt] = [&incremental, &rebuilt].map(|snapshot| snapshot.constraint_counts(pod).expect("the pod has constraints"));
                prop_assert_eq!((&incremental.affinity, &incremental.anti_affinity, &incremental.preferred), (&rebuilt.affinity, &rebuilt.anti_affinity, &rebuilt.preferred));
                prop_assert_eq!((&incremental.spread, &incremental.soft_spread), (&rebuilt.spread, &rebuilt.soft_spread));
            }
        }
    }

    #[test]
    fn cached_counts_are_bounded() {
        let mut snapshot = Snapshot::default();
        let pending_pod = |index: usize| constrained_pod(0, (index as u16) << 4);
        for index in 0..2 * MAX_CACHED_COUNTS {
            snapshot.track_constraints(&pending_pod(0));
            snapshot.track_constraints(&pending_pod(index));
        }
        let is_cached = |index| matches!(snapshot.constraint_counts(&pending_pod(index)), Some(Cow::Borrowed(_)));
        assert_eq!(
            (snapshot.cached_counts.len(), [0, 1, 2 * MAX_CACHED_COUNTS - 1].map(is_cached)),
            (MAX_CACHED_COUNTS, [true, false, true])
        );
    }

    #[test]
    fn tracks_images_per_node() {
        let mut snapshot = Snapshot::default();
        for (name, image) in [("a", "one"), ("b", "one"), ("a", "two")] {
            let images = serde_json::json!([{"names": [image], "sizeBytes": 1}]);
            let node = serde_json::json!({"metadata": {"name": name}, "status": {"images": images}});
            let node: Node = serde_json::from_value(node).expect("a node");
            snapshot.set_images(&node);
            snapshot.set_node(NodeFacts::new(&node));
        }
        let nodes = |snapshot: &Snapshot| ["one", "two"].map(|image| snapshot.image(image).map_or(0, HashMap::len));
        assert_eq!((nodes(&snapshot), snapshot.node_count()), ([1, 1], 2));
        snapshot.remove_node("b");
        assert_eq!((nodes(&snapshot), snapshot.node_count()), ([0, 1], 1));
        snapshot.remove_node("a");
        assert!(!snapshot.has_images() && snapshot.images_by_slot.is_empty());
    }

    #[test]
    fn sums_saturate() {
        let mut snapshot = Snapshot::default();
        for name in ["x", "y"] {
            let non_zero = Compute { milli_cpu: 1, memory: i64::MAX };
            snapshot.set_pod(PodInfo { non_zero_requests: non_zero, ..pod(name, "a", 1) });
        }
        assert_eq!(snapshot.slots()[0].non_zero_requested, Compute { milli_cpu: 2, memory: i64::MAX });
    }

    #[test]
    fn sums_recover_from_saturation() {
        let mut snapshot = Snapshot::default();
        for (name, cpu) in [("small", 100), ("huge", i64::MAX), ("vast", i64::MAX)] {
            let non_zero = Compute { milli_cpu: cpu, memory: 0 };
            snapshot.set_pod(PodInfo { non_zero_requests: non_zero, ..pod(name, "a", cpu) });
        }
        for name in ["huge", "vast"] {
            snapshot.remove_pod(&Key::new("d", name));
        }
        let info = &snapshot.slots()[0];
        assert_eq!((info.requested.milli_cpu, info.non_zero_requested.milli_cpu), (100, 100));
    }
}
