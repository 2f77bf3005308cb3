//! The identity of cluster DNS in NetworkPolicies: a CoreDNS pod of `kube-system`. Pure.
//!
//! The node serves cluster DNS, so every pod reaches it. For a pod that could not reach a DNS pod, it forwards nothing.

use std::{net::IpAddr, sync::Arc};

use api::{meta::selector::Labels, net::ip_family::Family};
use client::{Key, object};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use shared::network_policy::{self, DNS_LABELS, Direction, Rule};

use super::{
    budget::{self, Group},
    chain::Peer,
    compile::{LocalPod, PolicyVerdict, ip_block, numeric_port, selecting_policies},
};
use crate::{
    dns::{
        PORT,
        egress::{DeniedQueries, Transport},
    },
    nft::frontend::Protocol,
};

pub struct DnsPeer {
    pub ip: IpAddr,
    /// The labels of `kube-system`.
    pub namespace_labels: Option<Labels>,
}

impl DnsPeer {
    /// `local_pods` are those of the IP family of cluster DNS.
    pub fn denied_queries(&self, local_pods: &[LocalPod], policies: &[Arc<NetworkPolicy>]) -> DeniedQueries {
        let mut denied = DeniedQueries::new();
        for group in budget::groups(local_pods, policies) {
            for transport in [Transport::Udp, Transport::Tcp] {
                if group.profile.direction == Direction::Egress
                    && !self.evaluate(&group, transport, policies).is_allowed()
                {
                    denied.extend(group.pods.iter().map(|pod| (pod.ip, transport)));
                }
            }
        }
        denied
    }

    /// Evaluates the policies of a group that is isolated for egress.
    pub(super) fn evaluate(
        &self,
        group: &Group<'_>,
        transport: Transport,
        policies: &[Arc<NetworkPolicy>],
    ) -> PolicyVerdict {
        let pod = group.pods[0];
        let allows = |policy: &&Arc<NetworkPolicy>| {
            let is_peer = |peer: &NetworkPolicyPeer| self.is_selected_by(peer, object::namespace(&***policy), pod.ip);
            let allows = |rule: &Rule<'_>| {
                rule.direction == Direction::Egress
                    && (rule.ports.is_empty() || rule.ports.iter().any(|port| is_dns_port(port, transport)))
                    && (rule.peers.is_empty() || rule.peers.iter().any(is_peer))
            };
            network_policy::rules(policy).iter().any(allows)
        };
        let allowing =
            selecting_policies(&pod.pod, Direction::Egress, policies).filter(|_| !group.is_over_budget).find(allows);
        PolicyVerdict {
            selecting: group.profile.policies.clone(),
            allowed_by: allowing.map(|policy| Key::of(&**policy)),
        }
    }

    /// An `ipBlock` may name the Service's address, or the pod network, where a DNS pod would be.
    fn is_selected_by(&self, peer: &NetworkPolicyPeer, policy_namespace: &str, pod_ip: IpAddr) -> bool {
        let Some(block) = &peer.ip_block else {
            return network_policy::selects_system_pod(
                policy_namespace,
                peer,
                self.namespace_labels.as_ref(),
                &DNS_LABELS,
            );
        };
        let Some(Peer::IpBlock(range, except)) = ip_block(block, Family::of(self.ip)) else { return false };
        [self.ip, pod_ip].into_iter().any(|ip| range.contains(ip) && !except.iter().any(|part| part.contains(ip)))
    }
}

/// A rule for UDP counts for TCP too, which a resolver uses by itself for a large response.
fn is_dns_port(port: &NetworkPolicyPort, transport: Transport) -> bool {
    let is = |protocol, name| {
        network_policy::port_name(port) == Some(name) || numeric_port(port).is_some_and(|it| it.matches(protocol, PORT))
    };
    is(Protocol::Udp, ("dns", "UDP")) || transport == Transport::Tcp && is(Protocol::Tcp, ("dns-tcp", "TCP"))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_rule_that_would_reach_a_dns_pod_allows_forwarding() {
        let system = json!({"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}});
        let dns =
            DnsPeer { ip: [10, 96, 0, 10].into(), namespace_labels: from_value(system["matchLabels"].clone()).ok() };
        let pod = Arc::new(from_value(json!({"metadata": {"namespace": "n"}})).unwrap());
        let pods = [LocalPod { ip: [10, 244, 1, 2].into(), pod }];
        let udp = json!([{"port": 53, "protocol": "UDP"}]);
        let kube_dns = json!({"matchLabels": {"k8s-app": "kube-dns"}});
        let block = |cidr: &str, except: &[&str]| json!([{"to": [{"ipBlock": {"cidr": cidr, "except": except}}]}]);
        let (none, both) = (&[][..], &[Transport::Udp, Transport::Tcp][..]);
        for (egress, expected) in [
            (json!([]), both),
            (json!([{}]), none),
            (json!([{"ports": udp}]), none),
            (json!([{"ports": [{"port": "dns", "protocol": "UDP"}]}]), none),
            (json!([{"ports": [{"port": 53}]}]), &[Transport::Udp][..]),
            (json!([{"ports": [{"port": 443}]}]), both),
            (json!([{"to": [{"namespaceSelector": system}], "ports": udp}]), none),
            (json!([{"to": [{"namespaceSelector": {}, "podSelector": kube_dns}]}]), none),
            (json!([{"to": [{"podSelector": kube_dns}], "ports": udp}]), both),
            (block("10.96.0.10/32", &[]), none),
            (block("10.244.0.0/16", &[]), none),
            (block("0.0.0.0/0", &["10.0.0.0/8"]), both),
        ] {
            let policy = json!({"metadata": {"namespace": "n"}, "spec": {"policyTypes": ["Egress"], "egress": egress}});
            let denied = dns.denied_queries(&pods, &[Arc::new(from_value(policy).unwrap())]);
            assert_eq!(Vec::from_iter(denied.iter().map(|(_, transport)| *transport)), expected, "{egress}");
        }
    }
}
