//! A node is short of memory, disk space or process IDs.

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
            let cause = match condition.reason.as_str() {
                "DiskFailed" => "The disk of the node's local volumes has failed, so it gets no new pods".to_owned(),
                _ => format!("The node is low on {resource} ({kind}), so it evicts and rejects pods"),
            };
            let evicted = index.pods_of(node.id()).filter(|pod| pod.status.reason == "Evicted").map(View::id);
            diagnosis.report(Problem::new(node.id(), cause).evidence(&condition.message).affects(evicted));
        }
    }
}
