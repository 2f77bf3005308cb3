//! The order in which pods are deleted on scale-down. Pure.

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
    sync::Arc,
};

use api::well_known::DELETION_COST_ANNOTATION;
use jiff::Timestamp;
use shared::views::pod::Pod;

use crate::framework::pod_util;

/// The number of related active pods on each node. Colocated pods are deleted first.
pub type PodsPerNode = BTreeMap<String, usize>;

pub fn count_per_node<'a>(related: impl IntoIterator<Item = &'a Arc<Pod>>) -> PodsPerNode {
    let mut counts = PodsPerNode::new();
    for pod in related {
        let node = pod_util::node(pod);
        if pod_util::is_active(pod) && !node.is_empty() {
            *counts.entry(node.to_owned()).or_default() += 1;
        }
    }
    counts
}

/// Returns the first `count` pods to delete, in order.
pub fn to_delete(pods: &[Arc<Pod>], count: usize, pods_per_node: &PodsPerNode, now: Timestamp) -> Vec<Arc<Pod>> {
    if count == 0 {
        return Vec::new();
    }
    let mut ranked: Vec<(Rank, &Arc<Pod>)> = pods.iter().map(|p| (rank(p, pods_per_node, now), p)).collect();
    ranked.sort_by(compare);
    // Rank again as if each pod's predecessors on its node were already deleted. Otherwise the most crowded node would
    // lose all of its pods, and the survivors might all be on another.
    let mut deleted_per_node: BTreeMap<String, usize> = BTreeMap::new();
    for (rank, pod) in &mut ranked {
        let deleted_on_node = deleted_per_node.entry(pod_util::node(pod).to_owned()).or_default();
        rank.colocated.0 = rank.colocated.0.saturating_sub(*deleted_on_node);
        *deleted_on_node += 1;
    }
    ranked.sort_by(compare);
    ranked.into_iter().take(count).map(|(_, p)| Arc::clone(p)).collect()
}

/// Compares field by field, in Kubernetes' documented order. The pod with the lesser rank is deleted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the pod is scheduled to a node.
    assigned: bool,
    /// `Pending`, then `Unknown`, then `Running`.
    phase: u8,
    ready: bool,
    cost: i64,
    colocated: Reverse<usize>,
    /// Ages are compared on a log2 scale, so that the choice among pods of similar age does not always hit the newest
    /// node.
    ready_age: u32,
    restarts: Reverse<i32>,
    age: u32,
}

fn rank(pod: &Pod, pods_per_node: &PodsPerNode, now: Timestamp) -> Rank {
    let node = pod_util::node(pod);
    let cost = client::object::annotation(pod, DELETION_COST_ANNOTATION).and_then(|c| c.parse().ok()).unwrap_or(0);
    Rank {
        assigned: !node.is_empty(),
        phase: match pod_util::phase(pod) {
            "Pending" | "" => 0,
            "Unknown" => 1,
            _ => 2,
        },
        ready: pod_util::is_ready(pod),
        cost,
        colocated: Reverse(pods_per_node.get(node).copied().unwrap_or(0)),
        ready_age: pod_util::ready_since(pod).map_or(0, |t| log2_age(t, now)),
        restarts: Reverse(pod_util::max_restart_count(pod)),
        age: pod.metadata.creation_timestamp.as_ref().map_or(0, |t| log2_age(t.0, now)),
    }
}

fn log2_age(since: Timestamp, now: Timestamp) -> u32 {
    let seconds = now.duration_since(since).as_secs().max(0).unsigned_abs();
    seconds.checked_ilog2().map_or(0, |m| m + 1)
}

/// Breaks ties by UID, which is stable but independent of names.
fn compare((a, p): &(Rank, &Arc<Pod>), (b, q): &(Rank, &Arc<Pod>)) -> Ordering {
    a.cmp(b).then_with(|| p.metadata.uid.cmp(&q.metadata.uid))
}

#[cfg(test)]
mod tests {
    use shared::views::pod::ContainerStatus;

    use super::*;
    use crate::testing::{at, pod, running, time};

    fn names(pods: &[Arc<Pod>]) -> Vec<&str> {
        pods.iter().map(|p| p.metadata.name.as_deref().expect("a name")).collect()
    }

    #[test]
    fn deletes_least_useful_pods_first() {
        let created = |mut p: Pod, second: i64| {
            p.metadata.creation_timestamp = Some(time(second));
            p
        };
        let restarted = |mut p: Pod, restart_count: i32| {
            p.status.as_mut().expect("a status").container_statuses =
                Some(vec![ContainerStatus { restart_count, ..ContainerStatus::default() }]);
            p
        };
        let cheap = |mut p: Pod| {
            p.metadata.annotations = Some(crate::testing::labels(&[(DELETION_COST_ANNOTATION, "-5")]));
            p
        };
        let mut pending = pod("pending");
        pending.spec.as_mut().expect("a spec").node_name = Some("a".into());
        let pods: Vec<Arc<Pod>> = [
            created(running("old", "a", Some(100)), 50),
            created(running("new", "a", Some(100)), 990),
            restarted(running("restarted", "a", Some(100)), 4),
            running("just-ready", "a", Some(995)),
            running("crowded", "b", Some(1)),
            cheap(running("cheap", "a", Some(1))),
            running("unready", "a", None),
            pending,
            pod("unassigned"),
        ]
        .into_iter()
        .map(Arc::new)
        .collect();
        let pods_per_node = PodsPerNode::from([("a".to_owned(), 1), ("b".to_owned(), 2)]);
        let order = to_delete(&pods, pods.len(), &pods_per_node, at(1000));
        assert_eq!(
            names(&order),
            ["unassigned", "pending", "unready", "cheap", "crowded", "just-ready", "restarted", "new", "old"]
        );
        assert_eq!(names(&to_delete(&pods, 2, &pods_per_node, at(1000))), ["unassigned", "pending"]);
    }

    #[test]
    fn survivors_stay_spread_over_nodes() {
        let pod_on = |name: &str, node: &str| Arc::new(running(name, node, Some(1)));
        let pods = [pod_on("a", "x"), pod_on("b", "x"), pod_on("c", "x"), pod_on("d", "y"), pod_on("e", "y")];
        let order = to_delete(&pods, 3, &count_per_node(&pods), at(1000));
        assert_eq!(names(&order), ["a", "b", "d"]);
    }
}
