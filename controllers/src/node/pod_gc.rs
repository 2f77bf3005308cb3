//! Pod garbage collection (PodGC): deletes pods whose node is gone, terminating pods that were never scheduled or are
//! on an out-of-service node, and the oldest terminated pods beyond a threshold.

use std::{collections::HashMap, sync::Arc, time::Duration};

use client::{DeleteOptions, object};
use jiff::Timestamp;
use serde_json::json;
use shared::views::pod::Pod;

use crate::framework::{
    plan::{ObjectRef, Plan, Step, Subresource, Write},
    pod_util::{self, remaining},
};

/// How long the pods of a missing node are kept: long enough for a node that is only re-registering to return.
const QUARANTINE_TIME: Duration = Duration::from_secs(40);

/// How long a missing node is remembered. A pod that is bound to it later gets a new quarantine.
const MISSING_NODE_RETENTION: Duration = Duration::from_secs(600);

/// The maximum number of terminated pods that are kept.
pub const TERMINATED_POD_THRESHOLD: usize = 12_500;

/// When each missing node was first found missing.
#[derive(Default)]
pub struct MissingNodes(HashMap<String, Timestamp>);

impl MissingNodes {
    /// Returns since when a node has been missing. Recording a new one forgets those past their retention.
    pub fn observe(&mut self, node: &str, now: Timestamp) -> Timestamp {
        if let Some(since) = self.0.get(node) {
            return *since;
        }
        self.0.retain(|_, since| remaining(*since, MISSING_NODE_RETENTION, now).is_some());
        self.0.insert(node.to_owned(), now);
        now
    }

    pub fn forget(&mut self, node: &str) {
        self.0.remove(node);
    }
}

pub struct Input<'a> {
    pub pod: &'a Pod,
    /// Since when the pod's node has been missing.
    pub node_missing_since: Option<Timestamp>,
    /// Whether the node is marked out of service.
    pub is_out_of_service: bool,
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let pod = input.pod;
    if pod_util::node(pod).is_empty() {
        // No kubelet will ever finish this deletion.
        let deletion = object::is_deleting(pod).then(|| delete(pod));
        return Plan::nothing().then(Step::parallel(deletion.into_iter().collect()));
    }
    let message = match input.node_missing_since {
        None if input.is_out_of_service && object::is_deleting(pod) => "PodGC: node is out of service",
        None => return Plan::nothing(),
        Some(missing_since) => {
            if let Some(delay) = remaining(missing_since, QUARANTINE_TIME, input.now) {
                return Plan::nothing().requeue_after(Some(delay));
            }
            "PodGC: node no longer exists"
        }
    };
    let failed = (!pod_util::is_finished(pod)).then(|| mark_failed(pod, message, input.now));
    Plan::nothing().then(Step::parallel(failed.into_iter().collect())).then(Step::parallel(vec![delete(pod)]))
}

/// Deletes the oldest terminated pods beyond `max`.
pub fn delete_excess_terminated(pods: &[Arc<Pod>], max: usize) -> Plan {
    let is_terminated = |pod: &&Pod| pod_util::is_finished(pod) && !object::is_deleting(*pod);
    let mut terminated: Vec<&Pod> = pods.iter().map(|pod| &**pod).filter(is_terminated).collect();
    let surplus = terminated.len().saturating_sub(max);
    if surplus == 0 {
        return Plan::nothing();
    }
    let created_at = |pod: &Pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    terminated.sort_by(|a, b| (created_at(a), object::name(*a)).cmp(&(created_at(b), object::name(*b))));
    Plan::nothing().then(Step::parallel(terminated.into_iter().take(surplus).map(delete).collect()))
}

fn delete(pod: &Pod) -> Write {
    Write::delete(ObjectRef::of(pod), DeleteOptions::uid(object::uid(pod)).grace(0))
}

/// Marks the pod `Failed`, so that its controller can count it.
fn mark_failed(pod: &Pod, message: &str, now: Timestamp) -> Write {
    let conditions = pod_util::with_disruption_target(pod, "DeletionByPodGC", message, now);
    let patch = json!({
        "metadata": { "uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version },
        "status": { "phase": "Failed", "conditions": conditions },
    });
    Write::merge(ObjectRef::of(pod), Subresource::Status, patch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{at, pod, running, time},
    };

    #[test]
    fn forgets_nodes_that_are_long_gone() {
        let mut missing = MissingNodes::default();
        for (node, now, since) in [("a", 0, 0), ("b", 500, 500), ("a", 501, 0), ("c", 700, 700), ("b", 701, 500)] {
            assert_eq!(missing.observe(node, at(now)), at(since), "{node} at {now}");
        }
        assert!(!missing.0.contains_key("a"));
    }

    #[test]
    fn deletes_only_orphaned_pods() {
        let mut terminating = pod("a");
        terminating.metadata.deletion_timestamp = Some(time(1));
        let mut finished = running("a", "n", None);
        finished.status.as_mut().expect("a status").phase = Some("Succeeded".into());
        // Columns: case, pod, since when its node is missing, and the expected step count and requeue delay.
        let cases = [
            ("unscheduled", pod("a"), None, (0, None)),
            ("terminating and unscheduled", terminating, None, (1, None)),
            ("on a node", running("a", "n", None), None, (0, None)),
            ("node just gone", running("a", "n", None), Some(990), (0, Some(Duration::from_secs(30)))),
            ("node long gone", running("a", "n", None), Some(900), (2, None)),
            ("finished, node long gone", finished, Some(900), (1, None)),
        ];
        for (case, pod, missing_since, expected) in cases {
            let plan = plan(&Input {
                pod: &pod,
                node_missing_since: missing_since.map(at),
                is_out_of_service: false,
                now: at(1000),
            });
            assert_eq!((plan.steps.len(), plan.after), expected, "{case}");
        }
        let mut pod = running("a", "n", None);
        for steps in [0, 2] {
            let plan = plan(&Input { pod: &pod, node_missing_since: None, is_out_of_service: true, now: at(1000) });
            assert_eq!(plan.steps.len(), steps, "only a terminating pod is deleted");
            pod.metadata.deletion_timestamp = Some(time(1));
        }
    }

    #[test]
    fn deletes_oldest_terminated_pods() {
        let pod_in_phase = |name: &str, phase: &str, created: i64| {
            let mut pod = running(name, "n", None);
            pod.status.as_mut().expect("a status").phase = Some(phase.into());
            pod.metadata.creation_timestamp = Some(time(created));
            Arc::new(pod)
        };
        let pods = [
            pod_in_phase("runs", "Running", 1),
            pod_in_phase("d", "Failed", 4),
            pod_in_phase("b", "Succeeded", 3),
            pod_in_phase("c", "Failed", 3),
            pod_in_phase("a", "Succeeded", 5),
        ];
        let name = |write: &Write| match &write.action {
            Action::Delete { target, .. } => target.name.clone(),
            other => panic!("unexpected write: {other:?}"),
        };
        for (max, deleted) in [(4, vec![]), (3, vec!["b"]), (2, vec!["b", "c"])] {
            let names: Vec<String> = delete_excess_terminated(&pods, max).writes().map(name).collect();
            assert_eq!(names, deleted, "{max} at most");
        }
    }
}
