//! A pod has no node.

use std::collections::{BTreeSet, HashMap};

use api::meta::quantity::Quantity;

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::{Condition, Labels, View, node::Node, pod::Pod},
};

/// The scheduler answers within milliseconds, but a claim may be provisioned first.
const SCHEDULING_SECONDS: i64 = 5;
/// Gates and slow provisioners hold pods back on purpose.
const WAITING_SECONDS: i64 = 60;

/// Parts of the scheduler's message and what they mean, the last filter first: its nodes passed all the others.
const CAUSES: &[(&str, &str)] = &[
    ("anti-affinity", "pod anti-affinity rules out every suitable node"),
    ("pod affinity", "no suitable node satisfies their pod affinity"),
    ("topology spread", "no suitable node satisfies their topology spread constraints"),
    ("PersistentVolume's node affinity", "their volume is on a node that cannot take them"),
    ("Too many pods", "every suitable node runs its maximum number of pods"),
    ("free ports", "their hostPort is in use on every suitable node"),
    ("untolerated taint", "they do not tolerate the nodes' taints"),
    ("were unschedulable", "the suitable nodes are cordoned"),
    ("node affinity/selector", "no node matches their nodeSelector or node affinity"),
    ("no nodes available", "the cluster has no nodes"),
    ("olumeclaim", "a PersistentVolumeClaim is not usable"),
    ("PersistentVolumeClaim", "a PersistentVolumeClaim is not usable"),
];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    // Explaining a failure reads all nodes, so replicas share the result.
    let mut explanations = HashMap::new();
    for pod in index.pods.iter().filter(|pod| pod.status.phase == "Pending") {
        let (spec, age) = (&pod.spec, index.age(pod.metadata.creation_timestamp));
        let condition = pod.status.conditions.if_false("PodScheduled").filter(|it| it.reason == "Unschedulable");
        if let Some(Condition { message, .. }) = condition {
            let waits_for_claim = message.contains("unbound immediate") && age < WAITING_SECONDS;
            if waits_for_claim || diagnosis.is_explained(pod.id()) && message.to_lowercase().contains("persistent") {
                continue;
            }
            let key = (message, &spec.node_selector);
            let explanation =
                explanations.entry(key).or_insert_with(|| explain(index, diagnosis, message, &spec.node_selector));
            if explanation.failed_node.is_some_and(|node| diagnosis.link(node, pod.id())) {
                continue;
            }
            let problem = Problem::of_pod(index, pod, format!("Pods cannot be scheduled: {}", explanation.cause));
            let problem = problem.evidence(message.split(" preemption:").next().unwrap_or_default());
            let problem = problem.evidence(&requests(pod, message)).evidence(&explanation.evidence);
            diagnosis.report(match &explanation.next {
                Some(command) => problem.shared().next(command),
                None => problem.next_edit(),
            });
        } else if let Some(gate) = spec.scheduling_gates.first() {
            if age >= WAITING_SECONDS {
                let problem =
                    Problem::of_pod(index, pod, format!("The scheduling gate {:?} holds pods back", gate.name));
                diagnosis.report(problem.evidence("A controller must remove it from spec.schedulingGates").shared());
            }
        } else if spec.node_name.is_empty() {
            if age >= SCHEDULING_SECONDS
                && spec.scheduler_name != "default-scheduler"
                && !diagnosis.is_explained(pod.id())
            {
                let problem = Problem::of_pod(
                    index,
                    pod,
                    format!("No scheduler named {:?} has scheduled the pods", spec.scheduler_name),
                );
                diagnosis.report(
                    problem.evidence("Start that scheduler, or remove spec.schedulerName").shared().next_edit(),
                );
            }
        } else if index.cluster.nodes.is_missing("", &spec.node_name) {
            let problem = Problem::of_pod(
                index,
                pod,
                format!("Pods are assigned to node {:?}, which does not exist", spec.node_name),
            );
            diagnosis
                .report(problem.evidence(&format!("Nodes: {}", index.cluster.nodes.names(""))).shared().next_edit());
        }
    }
}

#[derive(Default)]
struct Explanation<'a> {
    cause: String,
    evidence: String,
    /// Set if the fix is on the nodes, and therefore the same for all workloads.
    next: Option<String>,
    /// A node that would take the pod if it were not down or under pressure.
    failed_node: Option<Id<'a>>,
}

fn explain<'a>(index: &Index<'a>, diagnosis: &Diagnosis<'a>, message: &str, selector: &Labels) -> Explanation<'a> {
    let all = &index.cluster.nodes;
    let nodes =
        || all.iter().filter(|node| selector.iter().all(|(key, value)| node.metadata.labels.get(key) == Some(value)));
    let known = CAUSES.iter().find(|(part, _)| message.contains(part));
    let mut found = Explanation {
        cause: known.map_or("no node fits them", |(_, cause)| cause).to_owned(),
        ..Explanation::default()
    };
    if all.covers("") && all.is_empty() {
        found.cause = "the cluster has no nodes".to_owned();
        found.next = Some("minik8s help agent".to_owned());
    } else if all.covers("") && nodes().next().is_none() {
        found.cause = format!("no node matches the nodeSelector {}", text::labels(selector));
        found.next = Some("kubectl get nodes --show-labels".to_owned());
    } else if let Some(resource) = insufficient(message) {
        found.cause = format!("no node has enough free {resource}");
        let largest = nodes().filter_map(|node| node.status.allocatable.get(resource)?.parse::<Quantity>().ok()).max();
        found.evidence = largest.map(|amount| format!("The largest node has {amount} allocatable")).unwrap_or_default();
    } else if let Some(node) = nodes().find(|node| message.contains("were unschedulable") && node.spec.unschedulable) {
        found.evidence = format!("Node {} is cordoned", node.name());
        found.next = Some(format!("kubectl uncordon {}", text::quote(node.name())));
    } else if message.contains("untolerated taint") {
        let taints = nodes().flat_map(|node| &node.spec.taints).filter(|taint| taint.effect != "PreferNoSchedule");
        let taints: BTreeSet<String> =
            taints.map(|taint| format!("{}={}:{}", taint.key, taint.value, taint.effect).replace("=:", ":")).collect();
        if !taints.is_empty() {
            found.evidence = format!("Taints: {}", text::list(taints.iter()));
        }
        // Taints are checked first, so the tainted nodes may not match the affinity either.
        if selector.is_empty()
            && known.is_some_and(|(part, _)| part.contains("taint"))
            && message.contains("node affinity/")
        {
            found.cause =
                "each node has a taint that they do not tolerate, or does not match their node affinity".to_owned();
        }
        let is_general_purpose =
            |node: &&Node| node.spec.taints.iter().all(|it| it.key.starts_with("node.kubernetes.io/"));
        found.failed_node = nodes().filter(is_general_purpose).map(View::id).find(|node| diagnosis.is_explained(*node));
    }
    found
}

fn insufficient(message: &str) -> Option<&str> {
    Some(text::between(message, "Insufficient ", ' ')?.trim_end_matches(['.', ',']))
}

fn requests(pod: &Pod, message: &str) -> String {
    let Some(resource) = insufficient(message) else { return String::new() };
    let containers = pod.spec.all_containers().map(|container| (container.name.as_str(), &container.resources));
    let amounts = containers
        .chain([("the pod", &pod.spec.resources)])
        .filter_map(|(name, resources)| Some(format!("{} ({name})", resources.requests.get(resource)?)));
    format!("Requested {resource}: {}", text::list(amounts))
}
