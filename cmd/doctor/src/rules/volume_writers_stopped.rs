//! A node has stopped the pods that write to a claim, because the claim is over its size and the disk nearly full.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, pod::Pod},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for claim in index.cluster.claims.live() {
        let mut stopped = Vec::new();
        for pod in index.pods_of(claim.id()) {
            let Some(message) = node_message(index, pod) else { continue };
            if text::between(message, "nearly full, and persistentvolumeclaim \"", '"') == Some(claim.name()) {
                stopped.push((pod, message));
            }
        }
        // An evicted pod that was replaced outlives the hold.
        let Some((pod, message)) = stopped.iter().find(|(pod, _)| !pod.is_finished() || index.is_current(pod)) else {
            continue;
        };
        let cause = format!(
            "Node {} has stopped the pods that write to this claim, which is over its size on a nearly full disk",
            pod.spec.node_name
        );
        let problem = Problem::new(claim.id(), cause).field("spec.resources.requests.storage").evidence(message);
        let problem = problem.affects(stopped.iter().map(|(pod, _)| pod.id()));
        diagnosis.report(problem.next(text::kubectl("edit", claim.id())));
    }
}

/// Why the node has evicted a pod, or does not start it.
fn node_message<'a>(index: &Index<'a>, pod: &'a Pod) -> Option<&'a str> {
    if pod.status.reason == "Evicted" {
        return Some(&pod.status.message);
    }
    Some(&index.setup_failure(pod)?.message)
}
