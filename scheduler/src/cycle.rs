//! The scheduling cycle: filters and scores nodes for one pod. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use crate::{
    filter::{self, RequeueOn},
    inter_pod::{Candidate, InterPodState},
    pod_info::PodInfo,
    score,
    snapshot::Snapshot,
};

/// Stop after finding this many feasible nodes, unless the profile's `percentageOfNodesToScore` asks for more. Scoring
/// further nodes takes time and rarely finds a much better one.
const MIN_FEASIBLE_NODES: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Node(String),
    /// No node fits. Carries the message for the pod's condition and event, and what must change before a retry:
    /// `RequeueOn::NodeOrPodChange` if a change to pods could help on any node.
    Unschedulable(String, RequeueOn),
}

/// Where the next search starts, so that load spreads over equal nodes and no node is always last.
#[derive(Debug, Default)]
pub struct Cursor(usize);

impl Cursor {
    /// Iterates over all indexes into the snapshot's node slots, starting here and wrapping around.
    pub fn slots_from_here(&self, slot_count: usize) -> impl Iterator<Item = usize> + use<> {
        let start = self.0.min(slot_count);
        (start..slot_count).chain(0..start)
    }

    /// Starts the next search after this slot.
    pub fn advance_past(&mut self, slot: usize) {
        self.0 = slot + 1;
    }
}

/// Finds the best node for a pod. Ties go to the first node found. The pod's nominated node is tried first and taken if
/// feasible: its volumes may be ready by now, or its victims gone.
pub fn decide(snapshot: &Snapshot, pod: &PodInfo, cursor: &mut Cursor) -> Decision {
    let slots = snapshot.slots();
    let max_feasible = MIN_FEASIBLE_NODES.max(snapshot.node_count() * pod.profile().percentage_of_nodes_to_score / 100);
    let inter_pod = InterPodState::for_pod(pod, snapshot).with_preferences(pod, snapshot);
    let nominated = pod.node.as_deref().and_then(|node| snapshot.slot_of(node));
    let mut feasible: Vec<Candidate> = Vec::new();
    let mut reasons = BTreeMap::new();
    let mut requeue_on = RequeueOn::NodeChange;
    for slot in Cursor(nominated.unwrap_or(cursor.0)).slots_from_here(slots.len()) {
        let node = &slots[slot];
        let Some(facts) = &node.facts else { continue };
        let candidate = Candidate { slot, node, facts, inter_pod: &inter_pod };
        match filter::check(pod, &candidate) {
            Ok(()) => {
                feasible.push(candidate);
                if nominated == Some(slot) || feasible.len() == max_feasible {
                    break;
                }
            }
            Err(rejection) if rejection.ends_cycle => {
                return Decision::Unschedulable(rejection.message.into_owned(), RequeueOn::NodeChange);
            }
            Err(rejection) => {
                requeue_on = requeue_on.max(rejection.requeue_on);
                for message in std::iter::once(rejection.message).chain(rejection.further_messages) {
                    *reasons.entry(message).or_default() += 1;
                }
            }
        }
    }
    match score::best(pod, &feasible) {
        Some(candidate) => {
            cursor.advance_past(candidate.slot);
            Decision::Node(candidate.facts.name.clone())
        }
        None => Decision::Unschedulable(unschedulable_message(snapshot.node_count(), reasons), requeue_on),
    }
}

/// `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable.`
fn unschedulable_message(node_count: usize, reasons: BTreeMap<Cow<str>, usize>) -> String {
    if node_count == 0 {
        return "no nodes available to schedule pods".to_owned();
    }
    let mut parts: Vec<String> = reasons.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    format!("0/{node_count} nodes are available: {}.", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::Key;
    use serde_json::{Value, json};

    use super::*;
    use crate::node_info::NodeFacts;

    /// A node with room for 3 pods. `extra` maps JSON pointers to the values to set there.
    fn node(name: &str, extra: Value) -> NodeFacts {
        let mut node = json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "spec": {},
            "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "3"}}});
        for (path, value) in extra.as_object().expect("an object of pointers") {
            let (parent, field) = path.rsplit_once('/').expect("a pointer");
            node.pointer_mut(parent).expect("a parent")[field] = value.clone();
        }
        NodeFacts::new(&serde_json::from_value(node).expect("a node"))
    }

    fn pod(name: &str, spec: Value) -> PodInfo {
        let mut spec = spec;
        if spec.get("containers").is_none() {
            spec["containers"] = json!([{"name": "c"}]);
        }
        let owner =
            json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r1", "controller": true}]);
        let pod = json!({"metadata": {"name": name, "namespace": "d", "ownerReferences": owner}, "spec": spec});
        PodInfo::new(&Arc::new(serde_json::from_value(pod).expect("a pod")))
    }

    fn cluster(nodes: Vec<NodeFacts>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for facts in nodes {
            snapshot.set_node(facts);
        }
        snapshot
    }

    #[test]
    fn explains_why_no_node_fits() {
        let large_request =
            json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "3", "memory": "8Gi"}}}]});
        let cases = [
            (vec![], json!({}), "no nodes available to schedule pods"),
            (
                vec![node("a", json!({})), node("b", json!({"/spec/unschedulable": true}))],
                large_request.clone(),
                "0/2 nodes are available: 1 Insufficient cpu, 1 Insufficient memory, 1 node(s) were unschedulable.",
            ),
            (
                vec![node("a", json!({})), node("b", json!({}))],
                json!({"nodeSelector": {"disk": "ssd"}}),
                "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.",
            ),
            (
                vec![node("a", json!({"/spec/taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}))],
                json!({"tolerations": [{"key": "k", "value": "other"}]}),
                "0/1 nodes are available: 1 node(s) had untolerated taint(s).",
            ),
        ];
        for (nodes, spec, expected) in cases {
            let decision = decide(&cluster(nodes), &pod("p", spec), &mut Cursor::default());
            assert_eq!(decision, Decision::Unschedulable(expected.to_owned(), RequeueOn::NodeChange));
        }
    }

    #[test]
    fn spreads_siblings_and_skips_full_nodes() {
        let mut snapshot = cluster(vec![node("a", json!({})), node("b", json!({}))]);
        let mut cursor = Cursor::default();
        let mut counts = BTreeMap::new();
        for i in 0..7 {
            let mut info = pod(&format!("p{i}"), json!({}));
            match decide(&snapshot, &info, &mut cursor) {
                Decision::Node(name) => {
                    *counts.entry(name.clone()).or_insert(0) += 1;
                    info.node = Some(name);
                    snapshot.set_pod(info);
                }
                Decision::Unschedulable(message, requeue_on) => {
                    assert_eq!((i, message.as_str()), (6, "0/2 nodes are available: 2 Too many pods."));
                    assert_eq!(requeue_on, RequeueOn::NodeOrPodChange);
                }
            }
        }
        assert_eq!(counts, BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 3)]));
        snapshot.remove_pod(&Key::new("d", "p0"));
        assert!(matches!(decide(&snapshot, &pod("q", json!({})), &mut cursor), Decision::Node(_)));
    }

    #[test]
    fn prefers_nominated_node() {
        let a = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
        let preferences = json!([{"weight": 1, "preference": a}]);
        let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}});
        let nodes =
            || vec![node("a", json!({})), node("b", json!({})), node("c", json!({"/spec/unschedulable": true}))];
        for (nominated, expected) in [(None, "a"), (Some("b"), "b"), (Some("c"), "a"), (Some("gone"), "a")] {
            let pod = PodInfo { node: nominated.map(str::to_owned), ..pod("p", json!({"affinity": affinity})) };
            let decision = decide(&cluster(nodes()), &pod, &mut Cursor::default());
            assert_eq!(decision, Decision::Node(expected.to_owned()), "{nominated:?}");
        }
    }

    #[test]
    fn host_ports_conflict_per_address() {
        let port = |ip: &str| json!({"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 80, "hostIP": ip}]}]});
        let mut snapshot = cluster(vec![node("a", json!({}))]);
        let mut first = pod("x", port("10.0.0.1"));
        first.node = Some("a".into());
        snapshot.set_pod(first);
        for (ip, fits) in [("10.0.0.2", true), ("10.0.0.1", false), ("0.0.0.0", false), ("", false)] {
            let decision = decide(&snapshot, &pod("y", port(ip)), &mut Cursor::default());
            assert_eq!(matches!(decision, Decision::Node(_)), fits, "{ip:?}: {decision:?}");
        }
        // An init container's port is released before the other containers start, unless it is a sidecar.
        for (policy, fits) in [(None, true), (Some("Always"), false)] {
            let ports = json!([{"containerPort": 1, "hostPort": 80}]);
            let init = json!({"initContainers": [{"name": "i", "restartPolicy": policy, "ports": ports}]});
            let decision = decide(&snapshot, &pod("z", init), &mut Cursor::default());
            assert_eq!(matches!(decision, Decision::Node(_)), fits, "{policy:?}: {decision:?}");
        }
    }

    #[test]
    fn restarting_all_containers_needs_the_declared_feature_or_an_earlier_agent() {
        let rules = json!([{"action": "RestartAllContainers"}]);
        let pod = pod("p", json!({"initContainers": [{"name": "i", "restartPolicyRules": rules}]}));
        for (features, runtime, fits) in [
            (json!(["RestartAllContainersOnContainerExits"]), "containerd://2", true),
            (json!([]), "containerd://2", false),
            (json!([]), "minik8s://0.1.0", true),
            (json!(["Other"]), "minik8s://0.1.0", false),
        ] {
            let info = json!({"containerRuntimeVersion": runtime});
            let node = node("a", json!({"/status/declaredFeatures": features, "/status/nodeInfo": info}));
            let decision = decide(&cluster(vec![node]), &pod, &mut Cursor::default());
            assert_eq!(matches!(decision, Decision::Node(_)), fits, "{features} {runtime}");
        }
    }
}
