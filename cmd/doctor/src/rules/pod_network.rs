//! A node's self-test cannot reach the API servers or the pods of another node, a part of its network fails, or it
//! drops packets.

use std::collections::HashMap;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, event::Event, node::Node},
};

/// A node repeats an event while it drops packets or reaches no API server, but its events are rate-limited.
const REPEAT_SECONDS: i64 = 600;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut recoveries = HashMap::new();
    for event in index.cluster.network_recoveries.iter().filter(|event| event.is_trusted()) {
        let time = recoveries.entry((event.involved_object.name.as_str(), subject(&event.message))).or_default();
        *time = event.last_seen().max(*time);
    }
    for node in index.cluster.nodes.iter() {
        let is_down = diagnosis.is_explained(node.id());
        let recent = |reason: &str| {
            let events = index.warnings(node).filter(|event| event.reason == reason);
            events.max_by_key(|event| event.last_seen()).filter(|event| index.age(event.last_seen()) <= REPEAT_SECONDS)
        };
        let has_recovered = |event: &Event| {
            recoveries.get(&(node.name(), subject(&event.message))).is_some_and(|time| *time >= event.last_seen())
        };
        if let Some(event) = recent("APIServerUnreachable").filter(|event| !has_recovered(event)) {
            let problem =
                Problem::new(node.id(), "The node's pods cannot reach the API server").evidence(&event.message);
            diagnosis.report(problem.shared());
        }
        // A node that is down cannot update its condition.
        if let Some(condition) = node.status.conditions.if_true("NetworkDegraded").filter(|_| !is_down) {
            let problem = Problem::new(node.id(), "A part of the node's network fails, although the node is Ready");
            diagnosis
                .report(problem.warning().shared().distinguished_by(&condition.message).evidence(&condition.message));
        }
        if let Some(event) = recent("NodeIPBlocked") {
            let problem = Problem::new(node.id(), "The node's pods cannot reach the address of another node");
            diagnosis.report(problem.warning().shared().distinguished_by(&event.message).evidence(&event.message));
        }
        if let Some(event) = recent("SpoofedPacketsDropped") {
            let problem = Problem::new(node.id(), "The node's anti-spoofing rules drop packets of a pod");
            diagnosis.report(problem.warning().evidence(&event.message));
        }
        if let Some(event) = recent("RoutedPacketsDropped") {
            let problem = Problem::new(node.id(), "The node drops the connections of a host that routes to its pods");
            diagnosis.report(problem.warning().evidence(&event.message));
        }
        for event in index.warnings(node).filter(|event| event.reason == "PodNetworkUnreachable") {
            let peer =
                text::between(&event.message, "on node ", ' ').and_then(|name| index.cluster.nodes.get("", name));
            let is_up = |node: &Node| {
                node.status
                    .conditions
                    .if_true("Ready")
                    .is_some_and(|ready| ready.last_transition_time <= event.last_seen())
            };
            if let Some(peer) = peer.filter(|peer| !has_recovered(event) && is_up(node) && is_up(peer)) {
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
