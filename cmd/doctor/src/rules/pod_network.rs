//! A node's self-test cannot reach the pods of another node, or it drops a pod's packets as spoofed.

use std::collections::HashMap;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, node::Node},
};

/// A node repeats the event while packets are dropped, but its events are rate-limited.
const DROP_SECONDS: i64 = 600;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut recoveries = HashMap::new();
    for event in index.cluster.network_recoveries.iter() {
        let time = recoveries.entry((event.involved_object.name.as_str(), subject(&event.message))).or_default();
        *time = event.last_seen().max(*time);
    }
    for node in index.cluster.nodes.iter() {
        let mut recent = index.warnings(node).filter(|event| index.age(event.last_seen()) <= DROP_SECONDS);
        if let Some(event) = recent.find(|event| event.reason == "SpoofedPacketsDropped") {
            let problem = Problem::new(node.id(), "The node's anti-spoofing rules drop packets of a pod");
            diagnosis.report(problem.warning().evidence(&event.message));
        }
        for event in index.warnings(node).filter(|event| event.reason == "PodNetworkUnreachable") {
            let peer =
                text::between(&event.message, "on node ", ' ').and_then(|name| index.cluster.nodes.get("", name));
            let has_recovered =
                recoveries.get(&(node.name(), subject(&event.message))).is_some_and(|time| *time >= event.last_seen());
            let is_up = |node: &Node| {
                node.status
                    .conditions
                    .if_true("Ready")
                    .is_some_and(|ready| ready.last_transition_time <= event.last_seen())
            };
            if let Some(peer) = peer.filter(|peer| !has_recovered && is_up(node) && is_up(peer)) {
                let problem = Problem::new(node.id(), "Pods on different nodes cannot reach each other");
                diagnosis.report(problem.warning().shared().evidence(&event.message).affects([peer.id()]));
            }
        }
    }
}

/// The part that a failure's message shares with that of its recovery.
fn subject(message: &str) -> &str {
    message.split(" are ").next().unwrap_or_default()
}
