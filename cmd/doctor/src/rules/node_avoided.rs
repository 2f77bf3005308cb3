//! Other nodes send no new connections to a node, because it does not respond to their probes.

use std::collections::BTreeMap;

use api::well_known::AVOIDED_NODES_ANNOTATION;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut observers_by_node = BTreeMap::<&str, Vec<&str>>::new();
    // A node that is down cannot update its annotation.
    for observer in index.cluster.nodes.iter().filter(|node| !diagnosis.is_explained(node.id())) {
        let Some(names) = observer.metadata.annotations.get(AVOIDED_NODES_ANNOTATION) else { continue };
        for name in names.split(',') {
            observers_by_node.entry(name).or_default().push(observer.name());
        }
    }
    for (name, observers) in observers_by_node {
        let Some(node) = index.cluster.nodes.get("", name) else { continue };
        let evidence = format!("These nodes avoid it: {}", text::list(observers.iter()));
        if diagnosis.is_explained(node.id()) {
            diagnosis.note(node.id(), evidence);
            continue;
        }
        // Only a warning: an error would let one node's report hide the problems of another node's pods.
        let problem = Problem::new(node.id(), "The node does not respond to other nodes, so their traffic avoids it")
            .warning()
            .evidence(&evidence)
            .evidence("Check its power and link, and any firewall between these nodes")
            .affects(index.active_pods_of(node.id()));
        diagnosis.report(problem);
    }
}
