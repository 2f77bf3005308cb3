//! Evaluates NetworkPolicies. What cannot be decided, such as an `ipBlock` for an unknown address, counts as allowed.

mod connection;

use std::net::IpAddr;

use api::{meta::selector::Selector, net::dns_service};
use shared::network_policy::{DNS_LABELS, INGRESS_LABELS, PeerPod, SYSTEM_NAMESPACE, labels, port_range};

pub use self::connection::Connection;
use crate::{
    index::{Index, PodGroup},
    views::{
        Labels, Port, View,
        network::{NetworkPolicy, PolicyPeer, PolicyPort, PolicyRule},
        pod::Pod,
    },
};

const DNS_PORT: u16 = 53;

/// The port of a pod that a connection goes to.
#[derive(Clone, Copy)]
pub struct Destination<'g, 'a> {
    pub group: &'g PodGroup<'a>,
    pub pod: &'a Pod,
    pub port: u16,
    pub protocol: &'a str,
}

pub struct Policies<'g, 'a> {
    index: &'g Index<'a>,
    /// The policies that isolate each pod group, by its position.
    ingress: Vec<Vec<&'a NetworkPolicy>>,
    egress: Vec<Vec<&'a NetworkPolicy>>,
}

impl<'g, 'a> Policies<'g, 'a> {
    pub fn new(index: &'g Index<'a>) -> Policies<'g, 'a> {
        let empty = vec![Vec::new(); index.groups.all.len()];
        let mut policies = Policies { index, ingress: empty.clone(), egress: empty };
        for policy in index.cluster.network_policies.iter() {
            let groups = index.groups.select(policy.namespace(), &policy.spec.pod_selector.0);
            for direction in &policy.spec.policy_types {
                let isolating = if direction == "Egress" { &mut policies.egress } else { &mut policies.ingress };
                for group in groups.iter().filter(|group| !group.spec.host_network) {
                    isolating[group.position].push(policy);
                }
            }
        }
        policies
    }

    pub fn isolating(&self, to: Destination<'_, 'a>) -> &[&'a NetworkPolicy] {
        &self.ingress[to.group.position]
    }

    /// The policy to edit if the destination does not admit the built-in ingress of its own node.
    pub fn blocking_ingress(&self, to: Destination<'_, 'a>) -> Option<&'a NetworkPolicy> {
        let node = self.index.cluster.nodes.get("", &to.pod.spec.node_name);
        let sources = Vec::from_iter(node.into_iter().flat_map(|node| node.pod_gateways()));
        blocking(self.isolating(to), |policy| &policy.spec.ingress, &|policy, rule| {
            allows_port(rule, to) && self.allows_system_pod(policy, rule, &INGRESS_LABELS, &sources)
        })
    }

    /// The policy to edit if a client may not connect to the destination.
    pub fn blocking_egress(&self, from: &PodGroup<'a>, to: Destination<'_, 'a>) -> Option<&'a NetworkPolicy> {
        blocking(&self.egress[from.position], |policy| &policy.spec.egress, &|policy, rule| {
            allows_port(rule, to) && self.allows_peer(policy, rule, to.pod.namespace(), to.group.labels)
        })
    }

    /// The policy to edit if a client could not query CoreDNS pods, for which the built-in cluster DNS stands. An
    /// `ipBlock` must have the address of their Service, or the pod network.
    pub fn blocking_dns(&self, from: &PodGroup<'a>) -> Option<&'a NetworkPolicy> {
        let cluster = self.index.cluster;
        let service = cluster.services.get(dns_service::NAMESPACE, dns_service::NAME);
        let mut addresses = Vec::from_iter(service.and_then(|service| service.spec.cluster_ip.parse::<IpAddr>().ok()));
        if !addresses.is_empty() {
            match from.pods.iter().find_map(|pod| pod.status.pod_ip.parse().ok()) {
                Some(ip) => addresses.push(ip),
                None => addresses.extend(cluster.nodes.iter().take(1).flat_map(|node| node.pod_gateways())),
            }
        }
        blocking(&self.egress[from.position], |policy| &policy.spec.egress, &|policy, rule| {
            allows_dns_port(rule) && self.allows_system_pod(policy, rule, &DNS_LABELS, &addresses)
        })
    }

    /// The policy to edit if a CNI plugin would keep a client from the built-in cluster DNS, which is not a pod.
    pub fn blocking_node_dns(&self, from: &PodGroup<'a>) -> Option<&'a NetworkPolicy> {
        blocking(&self.egress[from.position], |policy| &policy.spec.egress, &|_, rule| {
            allows_dns_port(rule) && (rule.peers.is_empty() || rule.peers.iter().any(|peer| peer.ip_block.is_some()))
        })
    }

    pub fn selects(&self, policy: &NetworkPolicy, peer: &PolicyPeer, namespace: &str, labels: &Labels) -> bool {
        let namespace_labels = self.index.cluster.namespaces.get("", namespace).map(|it| &it.metadata.labels);
        // Any selector may match an unknown namespace.
        let everything = Selector::everything();
        let namespaces = peer.namespace_selector.as_ref().map(|it| namespace_labels.map_or(&everything, |_| &it.0));
        let pods = peer.pod_selector.as_ref().map(|it| &it.0);
        let pod = PeerPod { namespace, namespace_labels, labels: Some(labels) };
        peer.ip_block.is_some() || pod.is_selected(policy.namespace(), namespaces, pods)
    }

    /// `addresses` is empty if the pod's are unknown.
    fn allows_system_pod(
        &self,
        policy: &NetworkPolicy,
        rule: &PolicyRule,
        pod_labels: &[(&str, &str)],
        addresses: &[IpAddr],
    ) -> bool {
        let selects = |peer: &PolicyPeer| match &peer.ip_block {
            Some(block) => addresses.is_empty() || addresses.iter().any(|ip| block.contains(*ip)),
            None => self.selects(policy, peer, SYSTEM_NAMESPACE, &labels(pod_labels)),
        };
        rule.peers.is_empty() || rule.peers.iter().any(selects)
    }

    fn allows_peer(&self, policy: &NetworkPolicy, rule: &PolicyRule, namespace: &str, labels: &Labels) -> bool {
        rule.peers.is_empty() || rule.peers.iter().any(|peer| self.selects(policy, peer, namespace, labels))
    }
}

pub fn allows_port(rule: &PolicyRule, to: Destination<'_, '_>) -> bool {
    let matches = |allowed: &PolicyPort| {
        let contains = |first: u16| port_range(first, allowed.end_port).contains(&to.port);
        allowed.protocol == to.protocol
            && allowed.port.as_ref().is_none_or(|port| to.pod.port_number(port, to.protocol).is_some_and(contains))
    };
    rule.ports.is_empty() || rule.ports.iter().any(matches)
}

fn allows_dns_port(rule: &PolicyRule) -> bool {
    let is_dns = |allowed: &PolicyPort| match &allowed.port {
        _ if allowed.protocol != "UDP" => false,
        Some(Port::Number(first)) => port_range(*first, allowed.end_port).contains(&DNS_PORT),
        Some(Port::Name(name)) => name == "dns",
        None => true,
    };
    rule.ports.is_empty() || rule.ports.iter().any(is_dns)
}

/// Of the isolating policies, one with rules is more likely to be wrong than a default deny.
fn blocking<'a>(
    isolating: &[&'a NetworkPolicy],
    rules: fn(&NetworkPolicy) -> &[PolicyRule],
    allows: &dyn Fn(&NetworkPolicy, &PolicyRule) -> bool,
) -> Option<&'a NetworkPolicy> {
    if isolating.iter().any(|policy| rules(policy).iter().any(|rule| allows(policy, rule))) {
        return None;
    }
    isolating.iter().copied().min_by_key(|policy| rules(policy).is_empty())
}
