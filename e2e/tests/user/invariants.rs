//! The invariants that must hold after each round, checked against the observed state. Pure.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    pub deployments: Vec<Deployment>,
    pub pods: Vec<Pod>,
    pub nodes: Vec<Node>,
    /// The errors of failed requests, by Service and client node.
    pub unreachable: BTreeMap<(String, String), String>,
    /// The server's failing readyz checks.
    pub failing_checks: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Deployment {
    pub name: String,
    pub desired: u64,
    pub available: u64,
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub name: String,
    pub uid: String,
    pub node: String,
    /// Whether the pod has not terminated.
    pub is_active: bool,
}

/// A node, as seen in the API and on its host.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    pub ready: bool,
    /// The number of pod network interfaces.
    pub links: usize,
    /// The pod UIDs found on the host, each with where: cgroup, mount, directory or process.
    pub pod_resources: BTreeSet<(&'static str, String)>,
    /// Pods whose container has an empty root directory.
    pub pods_with_empty_root: Vec<String>,
}

/// Returns all violated invariants.
pub fn violations(observed: &ObservedState) -> Vec<String> {
    let mut found = Vec::new();
    for check in &observed.failing_checks {
        found.push(format!("readyz check failed: {check}"));
    }
    for Deployment { name, desired, available } in &observed.deployments {
        if desired != available {
            found.push(format!("{name} has {available} pods available of {desired}"));
        }
    }
    for ((service, node), error) in &observed.unreachable {
        found.push(format!("{service} is unreachable from {node}: {error}"));
    }
    for node in &observed.nodes {
        found.extend(node_violations(node, &observed.pods));
    }
    found
}

fn node_violations(node: &Node, pods: &[Pod]) -> Vec<String> {
    let local_pods: Vec<&Pod> = pods.iter().filter(|p| p.node == node.name).collect();
    let mut found = Vec::new();
    if !node.ready {
        found.push(format!("{} is not Ready", node.name));
    }
    for (resource, uid) in node.pod_resources.iter().filter(|(_, uid)| local_pods.iter().all(|p| p.uid != *uid)) {
        found.push(format!("{} has a {resource} of pod {uid}, which no longer exists", node.name));
    }
    let active = local_pods.iter().filter(|p| p.is_active).count();
    if node.links != active {
        let names: Vec<&str> = local_pods.iter().filter(|p| p.is_active).map(|p| p.name.as_str()).collect();
        found.push(format!("{} has {} links for {active} pods: {}", node.name, node.links, names.join(", ")));
    }
    for pod in &node.pods_with_empty_root {
        found.push(format!("{pod} on {} has lost its files", node.name));
    }
    found
}

/// Whether a status is acceptable for a malformed request: success, rejection or throttling, but no server error.
pub fn is_acceptable(code: u16) -> bool {
    (200..500).contains(&code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> ObservedState {
        let pod = Pod { name: "p".into(), uid: "u".into(), node: "a".into(), is_active: true };
        let finished = Pod { name: "f".into(), uid: "f".into(), node: "a".into(), is_active: false };
        let pod_resources = [("mount", "u".to_owned()), ("cgroup", "f".to_owned())].into();
        let node = Node { name: "a".into(), ready: true, links: 1, pod_resources, pods_with_empty_root: Vec::new() };
        let deployment = Deployment { name: "d".into(), desired: 1, available: 1 };
        ObservedState {
            deployments: vec![deployment],
            pods: vec![pod, finished],
            nodes: vec![node],
            ..ObservedState::default()
        }
    }

    #[test]
    fn reports_each_violation() {
        assert_eq!(violations(&healthy()), Vec::<String>::new());
        type Change = fn(&mut ObservedState);
        let changes: [(Change, &str); 7] = [
            (|s| s.nodes[0].ready = false, "a is not Ready"),
            (|s| s.nodes[0].links = 2, "a has 2 links for 1 pods: p"),
            (|s| s.nodes[0].pods_with_empty_root.push("p".into()), "p on a has lost its files"),
            (|s| s.pods[0].uid = "v".into(), "a has a mount of pod u, which no longer exists"),
            (|s| s.deployments[0].available = 0, "d has 0 pods available of 1"),
            (|s| s.failing_checks.push("[-]cache failed".into()), "readyz check failed: [-]cache failed"),
            (
                |s| drop(s.unreachable.insert(("d".into(), "a".into()), "timeout".into())),
                "d is unreachable from a: timeout",
            ),
        ];
        for (change, text) in changes {
            let mut observed = healthy();
            change(&mut observed);
            assert_eq!(violations(&observed), [text]);
        }
        // A pod that is on another node must leave nothing behind on this one.
        let mut moved = healthy();
        moved.pods[0].node = "b".into();
        assert_eq!(violations(&moved).len(), 2, "a leaked mount and a leaked link");
    }

    #[test]
    fn server_errors_are_not_acceptable() {
        let acceptable: Vec<u16> = [0, 200, 201, 400, 404, 409, 413, 422, 429, 499, 500, 503]
            .into_iter()
            .filter(|c| is_acceptable(*c))
            .collect();
        assert_eq!(acceptable, [200, 201, 400, 404, 409, 413, 422, 429, 499]);
    }
}
