//! DaemonSet planning: runs one pod on each eligible node. Pure.

pub(crate) mod controller;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    meta::selector::Selector,
    scheduling::{node_affinity, taint::tolerates},
    well_known::{
        DISK_PRESSURE_TAINT, MEMORY_PRESSURE_TAINT, NETWORK_UNAVAILABLE_TAINT, NOT_READY_TAINT, PID_PRESSURE_TAINT,
        UNREACHABLE_TAINT, UNSCHEDULABLE_TAINT,
    },
};
use client::{DeleteOptions, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus},
        core::v1::{
            Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod as WholePod, PodSpec, PodTemplateSpec,
            Toleration,
        },
    },
    apimachinery::pkg::{
        apis::meta::v1::{LabelSelector, ObjectMeta},
        util::intstr::IntOrString,
    },
};
use shared::views::pod::Pod;

use crate::{
    deployment::{Round, resolve_int_or_percent},
    framework::{
        controller_ref,
        history::{History, REVISION_HASH_LABEL, Revisioned},
        plan::{EventNote, ObjectRef, Plan, Step, Write, batch_size, earliest, reference, value},
        pod_util::{self, Availability},
    },
};

/// The most pods that one plan creates, and the most that it deletes.
const BURST_REPLICAS: usize = 250;
const TEMPLATE_GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
const TEMPLATE_GENERATION_LABEL: &str = "pod-template-generation";

/// Minimum age of a failed pod before it is replaced, so that a pod that the kubelet rejects is not recreated in a hot
/// loop.
const FAILED_POD_MIN_AGE: Duration = Duration::from_secs(10);

/// Tolerations added to every daemon pod. The last applies only to `hostNetwork` pods.
const DEFAULT_TOLERATIONS: [(&str, &str); 7] = [
    (NOT_READY_TAINT, "NoExecute"),
    (UNREACHABLE_TAINT, "NoExecute"),
    (DISK_PRESSURE_TAINT, "NoSchedule"),
    (MEMORY_PRESSURE_TAINT, "NoSchedule"),
    (PID_PRESSURE_TAINT, "NoSchedule"),
    (UNSCHEDULABLE_TAINT, "NoSchedule"),
    (NETWORK_UNAVAILABLE_TAINT, "NoSchedule"),
];

impl Revisioned for DaemonSet {
    const LABEL: &'static str = REVISION_HASH_LABEL;

    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }

    fn selector(&self) -> &LabelSelector {
        &self.spec.selector
    }

    fn revision_history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }

    fn collision_count(&self) -> i32 {
        self.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0)
    }
}

/// The observed state of one DaemonSet.
pub struct Input<'a> {
    pub set: &'a DaemonSet,
    /// Pods owned or selected by the set. Unrelated pods are ignored.
    pub pods: &'a [Arc<Pod>],
    pub nodes: &'a [Arc<Node>],
    pub revisions: &'a [Arc<ControllerRevision>],
    /// The error of the last attempt, if it failed.
    pub failure: Option<&'a str>,
    pub now: Timestamp,
}

/// Whether a node should run the daemon pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Eligibility {
    /// The node should have a pod.
    ShouldRun,
    /// No pod is created, but an existing one keeps running.
    KeepRunning,
    Excluded,
}

/// A node and the set's pods that are bound to or target it: bound pods first, then oldest first.
struct NodePods<'a> {
    name: &'a str,
    eligibility: Eligibility,
    pods: Vec<Arc<Pod>>,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let Input { set, now, .. } = *input;
    let selector = Selector::from_typed(&set.spec.selector);
    let (owned, claims) = controller_ref::claim_all(set, &selector, input.pods, pod_util::is_active);
    let plan = Plan::nothing().then(Step::parallel(claims));
    if object::is_deleting(set) || selector.is_everything() {
        return plan;
    }
    let history = History::of(set, input.revisions);
    let hash = object::label(&history.current, REVISION_HASH_LABEL).unwrap_or_default();
    let (spec, mut by_node) = (daemon_pod_spec(set), by_node(&owned));
    let mut entries: Vec<NodePods<'_>> = Vec::new();
    for node in input.nodes {
        let name = object::name(&**node);
        let pods = by_node.remove(name).unwrap_or_default();
        entries.push(NodePods { name, eligibility: eligibility(&spec, node), pods });
    }
    let desired = entries.iter().filter(|entry| entry.eligibility == Eligibility::ShouldRun).count();
    let limits = RolloutLimits::of(set, i32::try_from(desired).unwrap_or(i32::MAX));
    let mut changes =
        PodChanges { set, limits, hash, now, create: Vec::new(), delete: Vec::new(), requeue_after: None };
    entries.iter().for_each(|entry| changes.sync_node(entry));
    changes.rolling_update(&entries);
    // What remains in `by_node` belongs to nodes that do not exist. Delete only the pods that are not bound yet. Bound
    // ones are left to the pod garbage collector, which waits for the node to return.
    let without_node = by_node.into_iter().filter(|(node, _)| !node.is_empty()).flat_map(|(_, pods)| pods);
    changes.delete.extend(without_node.filter(|pod| pod_util::node(pod).is_empty()));
    let terminated = changes.delete.iter().filter_map(|pod| termination_event(pod));
    let plan = terminated.fold(plan, |plan, note| plan.with_event(reference(set), note));
    let (status, next_available) = status(input, &entries, hash);
    let (creates, deletes) = changes.steps(&spec);
    let write = Write::status(set, &value(&set.status), &value(&status)).into_iter().collect();
    let prune = history.prune(set, |old| {
        owned.iter().any(|pod| object::label(&**pod, REVISION_HASH_LABEL) == object::label(old, REVISION_HASH_LABEL))
    });
    let (status, after) = (Step::parallel(write), earliest(changes.requeue_after, next_available));
    let plan = plan.then(history.writes).requeue_after(after);
    // After a failure, write the status first. Otherwise a create or delete that keeps failing would abort every plan
    // before the status is updated.
    let steps = match input.failure {
        Some(_) => [status, deletes, creates],
        None => [deletes, creates, status],
    };
    steps.into_iter().chain([prune]).fold(plan, Plan::then)
}

/// Returns the template's pod spec with the default tolerations.
fn daemon_pod_spec(set: &DaemonSet) -> PodSpec {
    let mut spec = set.spec.template.spec.clone().unwrap_or_default();
    let defaults = if spec.host_network == Some(true) { &DEFAULT_TOLERATIONS[..] } else { &DEFAULT_TOLERATIONS[..6] };
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in defaults {
        let is_same = |item: &Toleration| item.key.as_deref() == Some(key) && item.effect.as_deref() == Some(effect);
        tolerations.retain(|item| !is_same(item));
        tolerations.push(Toleration {
            key: Some((*key).to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some((*effect).to_owned()),
            ..Toleration::default()
        });
    }
    spec
}

fn eligibility(pod: &PodSpec, node: &Node) -> Eligibility {
    let (name, no_labels) = (object::name(node), BTreeMap::new());
    let candidate = node_affinity::Node { name, labels: node.metadata.labels.as_ref().unwrap_or(&no_labels) };
    let affinity = pod.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let matches_node_name =
        pod.node_name.as_deref().is_none_or(|requested_node| requested_node.is_empty() || requested_node == name);
    if !matches_node_name || !candidate.satisfies(pod.node_selector.iter().flatten(), affinity) {
        return Eligibility::Excluded;
    }
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let tolerations = pod.tolerations.as_deref().unwrap_or_default();
    let untolerated = taints.filter(|taint| !tolerations.iter().any(|item| tolerates(item, taint)));
    let effects: BTreeSet<&str> = untolerated.map(|taint| taint.effect.as_str()).collect();
    match (effects.contains("NoExecute"), effects.contains("NoSchedule")) {
        (true, _) => Eligibility::Excluded,
        (_, true) => Eligibility::KeepRunning,
        (false, false) => Eligibility::ShouldRun,
    }
}

/// Returns the node that a pod is bound to or targets.
fn node_of(pod: &Pod) -> &str {
    let bound = pod_util::node(pod);
    if !bound.is_empty() {
        return bound;
    }
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.node_affinity.as_ref());
    let terms = affinity.and_then(|item| item.required_during_scheduling_ignored_during_execution.as_ref());
    let fields =
        terms.iter().flat_map(|item| &item.node_selector_terms).flat_map(|term| term.match_fields.iter().flatten());
    let target_node =
        fields.filter(|field| field.key == "metadata.name").find_map(|field| field.values.as_ref()?.first());
    target_node.map_or("", String::as_str)
}

fn by_node(pods: &[Arc<Pod>]) -> BTreeMap<String, Vec<Arc<Pod>>> {
    let mut grouped: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in pods {
        grouped.entry(node_of(pod).to_owned()).or_default().push(Arc::clone(pod));
    }
    for pods in grouped.values_mut() {
        pods.sort_by_key(|pod| {
            (pod_util::node(pod).is_empty(), pod.metadata.creation_timestamp.clone(), pod.metadata.name.clone())
        });
    }
    grouped
}

/// The limits of a rolling update, in nodes.
#[derive(Clone, Copy)]
struct RolloutLimits {
    desired: i32,
    max_surge: i32,
    max_unavailable: i32,
}

impl RolloutLimits {
    /// Returns `None` for the `OnDelete` strategy.
    fn of(set: &DaemonSet, desired: i32) -> Option<RolloutLimits> {
        let strategy = set.spec.update_strategy.as_ref();
        if strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete") {
            return None;
        }
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let resolve = |amount: Option<&IntOrString>| {
            amount.map_or(0, |amount| resolve_int_or_percent(amount, desired, Round::Up))
        };
        let max_surge = resolve(rolling.and_then(|item| item.max_surge.as_ref()));
        // Without a surge, allow at least one unavailable pod, or the rollout could not progress.
        let max_unavailable = resolve(rolling.and_then(|item| item.max_unavailable.as_ref())).max(1);
        Some(RolloutLimits { desired, max_surge, max_unavailable })
    }
}

/// Collects the pods to create and delete.
struct PodChanges<'a> {
    set: &'a DaemonSet,
    limits: Option<RolloutLimits>,
    /// The hash of the current template.
    hash: &'a str,
    now: Timestamp,
    /// The nodes that need a new pod.
    create: Vec<&'a str>,
    delete: Vec<Arc<Pod>>,
    requeue_after: Option<Duration>,
}

impl<'a> PodChanges<'a> {
    fn is_new(&self, pod: &Pod) -> bool {
        object::label(pod, REVISION_HASH_LABEL) == Some(self.hash)
    }

    /// Also schedules a requeue if the pod is ready but still within `minReadySeconds`.
    fn is_available(&mut self, pod: &Pod) -> bool {
        match pod_util::availability(pod, self.set.spec.min_ready_seconds.unwrap_or(0), self.now) {
            Availability::Available => !object::is_deleting(pod),
            Availability::In(delay) => {
                self.requeue_after = earliest(self.requeue_after, Some(delay));
                false
            }
            Availability::Unready => false,
        }
    }

    /// Keeps one pod on each eligible node and none on excluded nodes.
    fn sync_node(&mut self, entry: &NodePods<'a>) {
        let is_live = |pod: &&Arc<Pod>| !object::is_deleting(&***pod);
        if entry.eligibility == Eligibility::Excluded {
            self.delete.extend(entry.pods.iter().filter(is_live).cloned());
            return;
        }
        for terminated in entry.pods.iter().filter(is_live).filter(|pod| pod_util::is_finished(pod)) {
            let created_at = terminated.metadata.creation_timestamp.as_ref().map_or(self.now, |time| time.0);
            match pod_util::remaining(created_at, FAILED_POD_MIN_AGE, self.now) {
                Some(delay) => self.requeue_after = earliest(self.requeue_after, Some(delay)),
                None => self.delete.push(Arc::clone(terminated)),
            }
        }
        let allows_surge = self.limits.is_some_and(|limits| limits.max_surge > 0);
        // With a surge, the replacement does not wait for a terminating pod.
        let mut occupying = entry.pods.iter().filter(|pod| !allows_surge || is_live(pod));
        if occupying.next().is_none() {
            self.create.extend((entry.eligibility == Eligibility::ShouldRun).then_some(entry.name));
        }
        // Keep the first pod. With a surge, keep the first of the current template and the first of any other.
        let mut kept = BTreeSet::new();
        for pod in entry.pods.iter().filter(|pod| pod_util::is_active(pod)) {
            if !kept.insert(allows_surge && self.is_new(pod)) {
                self.delete.push(Arc::clone(pod));
            }
        }
    }

    /// Returns a node's first active pod of an old template, and its first of the current one.
    fn old_and_new(&self, entry: &NodePods<'_>) -> [Option<Arc<Pod>>; 2] {
        [false, true]
            .map(|is_new| entry.pods.iter().find(|pod| pod_util::is_active(pod) && self.is_new(pod) == is_new).cloned())
    }

    /// Replaces pods of old templates. Those on nodes that take no new pod are deleted without a replacement.
    fn rolling_update(&mut self, entries: &[NodePods<'a>]) {
        let entries: Vec<&NodePods<'a>> =
            entries.iter().filter(|entry| entry.eligibility != Eligibility::Excluded).collect();
        match self.limits {
            Some(limits) if limits.max_surge > 0 => self.update_with_surge(&entries, limits),
            Some(limits) => self.update_without_surge(&entries, limits),
            None => {}
        }
    }

    fn update_without_surge(&mut self, entries: &[&NodePods<'a>], limits: RolloutLimits) {
        let (mut budget, mut candidates) = (limits.max_unavailable, Vec::new());
        for entry in entries {
            match self.old_and_new(entry) {
                [Some(old), None] if self.is_available(&old) => candidates.push(old),
                // Deleting an unavailable pod costs no further availability.
                [Some(old), None] => {
                    self.delete.push(old);
                    budget -= 1;
                }
                [None, Some(new)] => budget -= i32::from(!self.is_available(&new)),
                [None, None] => budget -= i32::from(entry.eligibility == Eligibility::ShouldRun),
                // `sync_node` deletes one of the two.
                [Some(_), Some(_)] => budget -= 1,
            }
        }
        self.delete.extend(candidates.into_iter().take(usize::try_from(budget).unwrap_or(0)));
    }

    fn update_with_surge(&mut self, entries: &[&NodePods<'a>], limits: RolloutLimits) {
        let (mut budget, mut available) = (limits.max_surge, 0);
        let (mut candidates, mut misscheduled) = (Vec::new(), Vec::new());
        for entry in entries {
            let [old, new] = self.old_and_new(entry);
            let is_available = old.as_ref().or(new.as_ref()).is_some_and(|pod| self.is_available(pod));
            available += i32::from(is_available);
            let Some(old) = old else { continue };
            let has_finished_new_pod = entry
                .pods
                .iter()
                .any(|pod| self.is_new(pod) && pod_util::is_finished(pod) && !object::is_deleting(&**pod));
            match (new, entry.eligibility == Eligibility::ShouldRun, is_available) {
                (Some(new), ..) if !pod_util::is_ready(&old) || self.is_available(&new) => self.delete.push(old),
                (Some(_), ..) => budget -= 1,
                // Wait until `sync_node` deletes it, or a node that rejects pods would get new ones without a pause.
                (None, true, _) if has_finished_new_pod => budget -= 1,
                (None, true, true) => candidates.push(entry.name),
                (None, true, false) => self.create.push(entry.name),
                (None, false, true) => misscheduled.push(old),
                (None, false, false) => self.delete.push(old),
            }
        }
        self.create.extend(candidates.into_iter().take(usize::try_from(budget).unwrap_or(0)));
        self.delete.extend(misscheduled.into_iter().take(usize::try_from(available - limits.desired).unwrap_or(0)));
    }

    /// Returns the step that creates pods and the step that deletes them.
    fn steps(&self, spec: &PodSpec) -> (Step, Step) {
        let set_ref = reference(self.set);
        let batch = if self.create.is_empty() { 0 } else { batch_size(&self.set.spec.template, BURST_REPLICAS) };
        let create = self.create.iter().take(batch).map(|node| {
            Write::create(&new_pod(self.set, spec, self.hash, node)).with_events(
                set_ref.clone(),
                Some(EventNote::normal("SuccessfulCreate", "Created pod: {}")),
                Some(EventNote::warning("FailedCreate", "Error creating: {}")),
            )
        });
        let mut seen = BTreeSet::new();
        let delete =
            self.delete.iter().filter(|pod| seen.insert(object::uid(&***pod))).take(BURST_REPLICAS).map(|pod| {
                Write::delete(ObjectRef::of(&**pod), DeleteOptions::uid(object::uid(&**pod))).with_events(
                    set_ref.clone(),
                    Some(EventNote::normal("SuccessfulDelete", format!("Deleted pod: {}", object::name(&**pod)))),
                    Some(EventNote::warning("FailedDelete", "Error deleting: {}")),
                )
            });
        let delete = delete.collect();
        (Step::slow_start(create.collect()), Step::parallel(delete))
    }
}

/// Returns the event for a pod that is deleted because it has terminated.
fn termination_event(pod: &Pod) -> Option<EventNote> {
    let pod_description = format!("daemon pod {} on node {}", client::Key::of(pod), node_of(pod));
    match pod_util::phase(pod) {
        "Failed" => {
            Some(EventNote::warning("FailedDaemonPod", format!("Found failed {pod_description}, will try to kill it")))
        }
        "Succeeded" => Some(EventNote::normal(
            "SucceededDaemonPod",
            format!("Found succeeded {pod_description}, will try to delete it"),
        )),
        _ => None,
    }
}

/// Builds a pod that the scheduler will bind to `node`.
fn new_pod(set: &DaemonSet, spec: &PodSpec, hash: &str, node: &str) -> WholePod {
    let template_meta = set.spec.template.metadata.clone().unwrap_or_default();
    let mut labels = template_meta.labels.unwrap_or_default();
    labels.insert(REVISION_HASH_LABEL.to_owned(), hash.to_owned());
    if let Some(generation) = object::annotation(set, TEMPLATE_GENERATION_ANNOTATION) {
        labels.insert(TEMPLATE_GENERATION_LABEL.to_owned(), generation.to_owned());
    }
    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-", object::name(set))),
        namespace: set.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: template_meta.annotations,
        finalizers: template_meta.finalizers,
        owner_references: Some(vec![object::controller_reference(set)]),
        ..ObjectMeta::default()
    };
    let mut spec = spec.clone();
    // Replace the template's required node affinity with one that selects only this node. `eligibility` has already
    // checked the node against the original.
    let field = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None };
    let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
    WholePod { metadata, spec: Some(spec), status: None }
}

/// Returns the status and the delay until a pod becomes available.
fn status(input: &Input<'_>, entries: &[NodePods<'_>], hash: &str) -> (DaemonSetStatus, Option<Duration>) {
    let (set, mut next_available) = (input.set, None);
    let mut status = DaemonSetStatus {
        observed_generation: set.metadata.generation,
        collision_count: set.status.as_ref().and_then(|old| old.collision_count),
        conditions: set.status.as_ref().and_then(|old| old.conditions.clone()),
        ..DaemonSetStatus::default()
    };
    let (mut updated, mut available) = (0, 0);
    for entry in entries {
        if entry.eligibility != Eligibility::ShouldRun {
            status.number_misscheduled += i32::from(!entry.pods.is_empty());
            continue;
        }
        status.desired_number_scheduled += 1;
        // A terminating pod counts only if the node has no other.
        let Some(pod) = entry.pods.iter().find(|pod| !object::is_deleting(&***pod)).or(entry.pods.first()) else {
            continue;
        };
        status.current_number_scheduled += 1;
        status.number_ready += i32::from(pod_util::is_ready(pod));
        updated += i32::from(object::label(&**pod, REVISION_HASH_LABEL) == Some(hash));
        match pod_util::availability(pod, set.spec.min_ready_seconds.unwrap_or(0), input.now) {
            Availability::Available => available += 1,
            Availability::In(delay) => next_available = earliest(next_available, Some(delay)),
            Availability::Unready => {}
        }
    }
    let non_zero = |count: i32| (count != 0).then_some(count);
    status.updated_number_scheduled = non_zero(updated);
    status.number_available = non_zero(available);
    status.number_unavailable = non_zero(status.desired_number_scheduled - available);
    (status, next_available)
}

#[cfg(test)]
mod tests;
