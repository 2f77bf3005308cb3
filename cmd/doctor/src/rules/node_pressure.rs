//! A node is short of memory, disk space or process IDs.

use super::disk_filling::{disks_of, with_users};
use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

const CONDITIONS: [(&str, &str); 3] =
    [("MemoryPressure", "memory"), ("DiskPressure", "disk space"), ("PIDPressure", "process IDs")];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for node in index.cluster.nodes.iter() {
        if diagnosis.is_explained(node.id()) {
            continue;
        }
        for (kind, resource) in CONDITIONS {
            let Some(condition) = node.status.conditions.if_true(kind) else { continue };
            let evicted = index.pods_of(node.id()).filter(|pod| pod.status.reason == "Evicted").map(View::id);
            let evicted = Vec::from_iter(evicted);
            let has_failed = condition.reason == "DiskFailed";
            let cause = if has_failed {
                "The disk of the node's local volumes has failed, so it gets no new pods".to_owned()
            } else if evicted.is_empty() {
                format!("The node is low on {resource} ({kind}), so it rejects new pods")
            } else {
                format!("The node is low on {resource} ({kind}), so it evicts and rejects pods")
            };
            let mut problem = Problem::new(node.id(), cause).affects(evicted);
            if kind == "DiskPressure" && !has_failed {
                problem = with_users(index, node, disks_of(index, node).next(), problem);
            }
            diagnosis.report(problem.evidence(&condition.message));
        }
    }
}
