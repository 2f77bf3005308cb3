//! Bounds how far one namespace's NetworkPolicies expand on a node. Pure.
//!
//! The limit of a single policy is not enough: the node expands a policy again for each kind of pod that it selects,
//! and new pods of all namespaces wait for the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::{Key, object};
use k8s_openapi::api::{core::v1::Pod, networking::v1::NetworkPolicy};
use shared::network_policy::{self, Direction};

use super::compile::{LocalPod, container_port, selecting_policies};

/// Combinations of peers and ports: ten times those of the largest policy.
pub const MAX_COMBINATIONS_PER_NAMESPACE: usize = 500_000;

/// What a pod's rules depend on. Pods with the same profile share them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Profile {
    pub direction: Direction,
    /// Invariant: not empty.
    pub policies: BTreeSet<Key>,
    /// The pod's number for each named port of the policies' ingress rules.
    named_ports: Vec<Option<i32>>,
}

/// The local pods that have one profile.
pub struct Group<'p> {
    pub profile: Profile,
    /// Invariant: not empty.
    pub pods: Vec<&'p LocalPod>,
    /// If so, the pods are isolated and nothing is allowed.
    pub is_over_budget: bool,
}

/// Groups the isolated pods, and charges each group to its namespace in the order of `local_pods`.
pub fn groups<'p>(local_pods: &'p [LocalPod], policies: &[Arc<NetworkPolicy>]) -> Vec<Group<'p>> {
    let mut groups: Vec<Group<'p>> = Vec::new();
    let mut spent = BTreeMap::<&str, usize>::new();
    for local_pod in local_pods {
        for direction in [Direction::Ingress, Direction::Egress] {
            let Some((profile, cost)) = profile(&local_pod.pod, direction, policies) else { continue };
            if let Some(group) = groups.iter_mut().find(|group| group.profile == profile) {
                group.pods.push(local_pod);
                continue;
            }
            let spent = spent.entry(object::namespace(&*local_pod.pod)).or_default();
            let is_over_budget = *spent + cost > MAX_COMBINATIONS_PER_NAMESPACE;
            if !is_over_budget {
                *spent += cost;
            }
            groups.push(Group { profile, pods: vec![local_pod], is_over_budget });
        }
    }
    groups
}

/// Returns a pod's profile and its number of combinations, or `None` if no policy selects the pod.
fn profile(pod: &Pod, direction: Direction, policies: &[Arc<NetworkPolicy>]) -> Option<(Profile, usize)> {
    let mut profile = Profile { direction, policies: BTreeSet::new(), named_ports: Vec::new() };
    let mut cost = 0;
    for policy in selecting_policies(pod, direction, policies) {
        profile.policies.insert(Key::of(&**policy));
        for rule in network_policy::rules(policy).iter().filter(|rule| rule.direction == direction) {
            cost += rule.combinations();
            if direction == Direction::Ingress {
                let names = rule.ports.iter().filter_map(network_policy::port_name);
                profile.named_ports.extend(names.map(|name| container_port(pod, name)));
            }
        }
    }
    (!profile.policies.is_empty()).then_some((profile, cost))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn namespace_over_budget_loses_only_its_own_traffic() {
        let blocks: Value = (0..200).map(|n| json!({"ipBlock": {"cidr": format!("10.{n}.0.0/16")}})).collect();
        let ports: Value = (1..=200).map(|port| json!({"port": port})).collect();
        let policy = |namespace: &str, number: u8| {
            let spec = json!({"policyTypes": ["Ingress"], "ingress": [{"from": blocks, "ports": ports}]});
            let metadata = json!({"namespace": namespace, "name": number.to_string()});
            Arc::new(from_value::<NetworkPolicy>(json!({"metadata": metadata, "spec": spec})).unwrap())
        };
        let policies: Vec<_> = (0..13).map(|number| policy("tenant", number)).chain([policy("other", 0)]).collect();
        let pod = |namespace: &str, number: u8| LocalPod {
            ip: [10, 244, 1, number].into(),
            pod: Arc::new(from_value(json!({"metadata": {"namespace": namespace}})).unwrap()),
        };
        let pods: Vec<LocalPod> = [pod("tenant", 2)].into_iter().chain((3..23).map(|n| pod("other", n))).collect();
        let groups = groups(&pods, &policies);
        let summary = Vec::from_iter(groups.iter().map(|group| (group.pods.len(), group.is_over_budget)));
        assert_eq!(summary, [(1, true), (20, false)], "replicas are charged once");
    }
}
