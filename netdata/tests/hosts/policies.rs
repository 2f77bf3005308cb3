//! Checks the rules for random NetworkPolicies against a model of the Kubernetes documentation.

mod packet;

use std::collections::BTreeMap;

use harness::policies::{PolicyPeer, PolicyScenario, allows, seeds_with_multiplier};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use netdata::policy::compile::{self, LocalPod};
use packet::{Packet, Rules};
use serde_json::{Value, from_value};
use shared::network_policy::{MANAGED_BY, MANAGER, PEER, peer_selectors};

use super::*;

/// Multiplies the number of seeds (`POLICY_ROUNDS`): a simulated round is much cheaper than one with real connections.
const SIMULATED_ROUNDS: u64 = 20;

/// Builds the peer EndpointSlices that the controller would write.
fn slices(scenario: &PolicyScenario) -> Vec<Value> {
    let mut slices = Vec::new();
    let mut published = std::collections::BTreeSet::new();
    for policy in &scenario.policies {
        let (meta, typed) = (&policy["metadata"], from_value::<NetworkPolicy>(policy.clone()).unwrap());
        let policy_namespace = meta["namespace"].as_str().unwrap();
        for peer in peer_selectors(&typed) {
            let namespace = peer.set.slice_namespace(policy_namespace);
            if !published.insert((namespace.to_owned(), peer.set.clone())) {
                continue;
            }
            let owner =
                json!({"apiVersion": "v1", "kind": "Namespace", "name": namespace, "uid": "u", "controller": true});
            let is_selected = |endpoint: &&PolicyPeer| {
                endpoint.namespace.is_some_and(|namespace| {
                    peer.matches(
                        policy_namespace,
                        namespace,
                        scenario.namespaces.get(namespace),
                        Some(&endpoint.labels),
                    )
                })
            };
            let mut endpoint_groups = BTreeMap::<_, Vec<Value>>::new();
            for endpoint in scenario.peers.iter().filter(is_selected) {
                let ports = endpoint.ports.iter().filter(|port| peer.ports.contains(&(port.0, port.1)));
                let ports: Vec<_> = ports.copied().collect();
                for ip in endpoint.ips {
                    endpoint_groups
                        .entry((Family::of(ip), ports.clone()))
                        .or_default()
                        .push(json!({"addresses": [ip]}));
                }
            }
            for (number, ((family, ports), endpoints)) in endpoint_groups.into_iter().enumerate() {
                let port = |port: &(&str, &str, u16)| json!({"name": port.0, "protocol": port.1, "port": port.2});
                let ports: Vec<Value> = ports.iter().map(port).collect();
                let name = format!("{}-{number}", peer.set.as_str());
                slices.push(json!({"metadata": {"name": name, "namespace": namespace, "ownerReferences": [owner],
                        "labels": {PEER: peer.set.as_str(), MANAGED_BY: MANAGER}},
                    "addressType": family.name(), "endpoints": endpoints, "ports": ports}));
            }
        }
    }
    slices
}

/// Builds the Pod objects, without status.
fn pods(scenario: &PolicyScenario) -> Vec<Value> {
    let pod = |endpoint: &PolicyPeer| {
        let port = |port: &(&str, &str, u16)| json!({"name": port.0, "protocol": port.1, "containerPort": port.2});
        let ports: Vec<Value> = endpoint.ports.iter().map(port).collect();
        let (namespace, name) = (endpoint.namespace?, endpoint.name);
        Some(json!({"metadata": {"name": name, "namespace": namespace, "uid": uid(namespace, name),
                "labels": endpoint.labels},
            "spec": {"nodeName": format!("node-{name}"), "containers": [{"name": "c", "ports": ports}]}}))
    };
    scenario.peers.iter().filter_map(pod).collect()
}

fn uid(namespace: &str, name: &str) -> String {
    format!("{namespace}-{name}")
}

fn typed<T: serde::de::DeserializeOwned>(objects: &[Value]) -> Vec<Arc<T>> {
    objects.iter().map(|object| Arc::new(from_value(object.clone()).unwrap())).collect()
}

#[test]
fn rules_match_network_policy_model() {
    let pods_of =
        |node: u8| [2, 3, 4].map(|pod| [format!("10.244.{node}.{pod}"), format!("fd00:10:244:{node}::{pod}")]);
    let ips = [1, 2].into_iter().flat_map(pods_of).chain([["192.168.77.9", "fd77::9"].map(str::to_owned)]);
    let ips: Vec<[IpAddr; 2]> = ips.map(|ips| ips.map(|ip| ip.parse().unwrap())).collect();
    let names = Names::new("0000000a");
    for seed in seeds_with_multiplier(SIMULATED_ROUNDS) {
        let scenario = PolicyScenario::new(seed, &ips);
        let (policies, slices, pods) = (typed(&scenario.policies), typed(&slices(&scenario)), typed(&pods(&scenario)));
        let scripts = [(0, Family::V4), (1, Family::V6)].map(|(family_index, family)| {
            let member = |(endpoint, pod): (usize, &Arc<_>)| LocalPod {
                ip: scenario.ip(endpoint, family_index),
                pod: Arc::clone(pod),
            };
            let members: Vec<LocalPod> = pods.iter().enumerate().map(member).collect();
            compile::compile(
                &names,
                netdata::podnet::cni::NetworkMode::Bridge,
                family,
                &members,
                &policies,
                &slices,
                &Default::default(),
            )
            .script
        });
        let rules = scripts.each_ref().map(|script| Rules::read(script));
        for connection in scenario.connections() {
            let (from, to) =
                (scenario.ip(connection.from, connection.family), scenario.ip(connection.to, connection.family));
            let protocol = if connection.protocol == "TCP" { "tcp" } else { "udp" };
            let is_allowed =
                rules[connection.family].allows_packet(&Packet { from, to, protocol, port: connection.port });
            let expected = allows(&scenario, &connection);
            let details = || [scenario.describe(&connection), scenario.reproduction(), scripts.concat()].join("\n");
            assert!(is_allowed == expected, "allowed is {is_allowed}, expected {expected}: {}", details());
        }
    }
}
