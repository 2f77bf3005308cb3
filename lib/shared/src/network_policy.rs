//! Resolves NetworkPolicy peers. Only the control plane sees all pods, so a controller publishes the addresses of each
//! [peer set](PeerSetId) in EndpointSlices, and nodes read those.

mod peer_set;

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use api::{
    meta::selector::{Labels, Selector},
    net::cidr::Cidr,
};
use client::{Cache, Key, Undecodable, object};
use k8s_openapi::{
    api::{
        core::v1::Namespace,
        networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec},
    },
    apimachinery::pkg::{
        apis::meta::v1::{LabelSelector, ObjectMeta},
        util::intstr::IntOrString,
    },
};

pub use self::peer_set::PeerSetId;

/// In a Node's `status.declaredFeatures`: the agent reads the slices of peer sets. See `api::release_0_3_0`.
pub const PEER_SETS_FEATURE: &str = "NetworkPolicyPeerSets";

/// The value of [`MANAGED_BY`] on those slices.
pub const MANAGER: &str = "networkpolicy-controller.minik8s.io";
/// The label that names a slice's controller.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The label that says whose addresses a slice lists: a [`PeerSetId`], or a [`Rule::peer_id`].
pub const PEER: &str = "networkpolicy.minik8s.io/peer";
/// The label on one slice of a policy's copy of a peer set, while other slices of it may be missing. See
/// `api::release_0_3_0`.
pub const INCOMPLETE: &str = "networkpolicy.minik8s.io/incomplete";

/// In policies, the built-in ingress and cluster DNS count as pods of this namespace.
pub const SYSTEM_NAMESPACE: &str = "kube-system";
/// The labels of the ingress. Policies that were written for k3s select the second.
pub const INGRESS_LABELS: [(&str, &str); 2] =
    [("minik8s.io/component", "ingress"), ("app.kubernetes.io/name", "traefik")];
/// The labels of cluster DNS, as on CoreDNS pods.
pub const DNS_LABELS: [(&str, &str); 1] = [("k8s-app", "kube-dns")];

/// Nodes expand each rule to its peers and their `except` entries, times its ports, for each pod that it selects. This
/// allows the address ranges of a country on several ports.
const MAX_PEERS_TIMES_PORTS: usize = 50_000;
/// Each peer that selects pods may have EndpointSlices of its own, which all nodes watch.
const MAX_SELECTOR_PEERS: usize = 1000;

/// Why nodes allow less than a policy appears to say.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyDefect {
    #[error("spec.podSelector is invalid: the policy isolates all pods of the namespace and allows no traffic")]
    PodSelector,
    #[error(
        "The policy allows no traffic: it has more than {} combinations of peers and ports, or more than {} \
         peers with selectors. Split it into several policies",
        MAX_PEERS_TIMES_PORTS,
        MAX_SELECTOR_PEERS
    )]
    TooLarge,
    #[error("{0:?} is not a CIDR: its ipBlock allows no traffic")]
    IpBlock(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

/// An ingress or egress rule. Empty `peers` or `ports` match everything.
pub struct Rule<'p> {
    pub direction: Direction,
    pub peers: &'p [NetworkPolicyPeer],
    pub ports: &'p [NetworkPolicyPort],
}

/// Returns the policies to enforce. One that cannot be decoded isolates all pods of its namespace and allows nothing.
pub fn list(cache: &Cache<NetworkPolicy>, namespaces: &Cache<Namespace>) -> Vec<Arc<NetworkPolicy>> {
    let names = || namespaces.list().iter().map(|namespace| object::name(&**namespace).to_owned()).collect();
    replace_undecodable(cache.list(), cache.undecodable(), names)
}

/// Like [`list`], for one namespace.
pub fn list_in(cache: &Cache<NetworkPolicy>, namespace: &str) -> Vec<Arc<NetworkPolicy>> {
    let mut policies =
        replace_undecodable(cache.list_in(namespace), cache.undecodable(), || vec![namespace.to_owned()]);
    policies.retain(|policy| object::namespace(&**policy) == namespace);
    policies
}

fn replace_undecodable(
    mut policies: Vec<Arc<NetworkPolicy>>,
    undecodable: Vec<Undecodable>,
    namespaces: impl FnOnce() -> Vec<String>,
) -> Vec<Arc<NetworkPolicy>> {
    let (unknown, mut keys): (Vec<Key>, Vec<Key>) =
        undecodable.into_iter().map(|policy| policy.key).partition(|key| key.namespace.is_empty());
    // The cache keeps the last version that it could decode.
    policies.retain(|policy| keys.is_empty() || !keys.contains(&Key::of(&**policy)));
    // One whose metadata is damaged too may belong to any namespace.
    if !unknown.is_empty() {
        keys.extend(namespaces().into_iter().map(|namespace| Key { namespace, name: String::new() }));
    }
    policies.extend(keys.into_iter().map(|key| Arc::new(deny_all(key))));
    policies
}

/// Returns a policy that isolates all pods of its namespace.
fn deny_all(Key { namespace, name }: Key) -> NetworkPolicy {
    let policy_types = Some(vec!["Ingress".to_owned(), "Egress".to_owned()]);
    NetworkPolicy {
        metadata: ObjectMeta { namespace: Some(namespace), name: Some(name), ..ObjectMeta::default() },
        spec: Some(NetworkPolicySpec { policy_types, ..NetworkPolicySpec::default() }),
    }
}

pub fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// A pod that a peer may select.
#[derive(Clone, Copy)]
pub struct PeerPod<'a> {
    pub namespace: &'a str,
    pub namespace_labels: Option<&'a Labels>,
    pub labels: Option<&'a Labels>,
}

impl PeerPod<'_> {
    /// Applies a peer's selectors. Without `namespaces` it selects the policy's namespace, and without `pods` all pods.
    pub fn is_selected(self, policy_namespace: &str, namespaces: Option<&Selector>, pods: Option<&Selector>) -> bool {
        let in_namespace = match namespaces {
            None => self.namespace == policy_namespace,
            Some(selector) => selector.matches(self.namespace_labels),
        };
        in_namespace && pods.is_none_or(|selector| selector.matches(self.labels))
    }
}

/// Whether a peer selects a pod of [`SYSTEM_NAMESPACE`], which has `namespace_labels`.
pub fn selects_system_pod(
    policy_namespace: &str,
    peer: &NetworkPolicyPeer,
    namespace_labels: Option<&Labels>,
    pod_labels: &[(&str, &str)],
) -> bool {
    let namespaces = peer.namespace_selector.as_ref().map(Selector::from_typed);
    let pods = peer.pod_selector.as_ref().map(Selector::from_typed);
    let pod_labels = labels(pod_labels);
    let pod = PeerPod { namespace: SYSTEM_NAMESPACE, namespace_labels, labels: Some(&pod_labels) };
    // A peer without selectors is an `ipBlock`.
    (namespaces.is_some() || pods.is_some()) && pod.is_selected(policy_namespace, namespaces.as_ref(), pods.as_ref())
}

/// Whether a policy denies the traffic in this direction that its rules do not allow.
pub fn isolates(policy: &NetworkPolicy, direction: Direction) -> bool {
    let name = match direction {
        Direction::Ingress => "Ingress",
        Direction::Egress => "Egress",
    };
    let types = policy.spec.iter().flat_map(|spec| spec.policy_types.iter().flatten());
    types.into_iter().any(|policy_type| policy_type == name)
}

/// Whether a policy applies to a pod of its namespace. An invalid selector selects all: it must not lift the isolation.
pub fn selects(policy: &NetworkPolicy, pod_labels: Option<&Labels>) -> bool {
    pod_selector(policy).is_none_or(|selector| selector.matches(pod_labels))
}

/// `None` if it is invalid.
fn pod_selector(policy: &NetworkPolicy) -> Option<Selector> {
    let selector = policy.spec.as_ref().and_then(|spec| spec.pod_selector.as_ref());
    Some(selector.map_or_else(Selector::everything, Selector::from_typed))
        .filter(|candidate| *candidate != Selector::nothing())
}

/// The first defect of a policy, if it has any.
pub fn defect(policy: &NetworkPolicy) -> Option<PolicyDefect> {
    /// Longer than any CIDR, and short enough for an event.
    const MAX_QUOTED_CHARS: usize = 64;
    let rules = declared_rules(policy);
    let blocks = rules.iter().flat_map(|rule| rule.peers).filter_map(|peer| peer.ip_block.as_ref());
    let mut cidrs = blocks.flat_map(|block| block.except.iter().flatten().chain([&block.cidr]));
    let invalid = cidrs.find(|text| text.parse::<Cidr>().is_err());
    disabling_defect(policy, &rules)
        .or(invalid.map(|text| PolicyDefect::IpBlock(text.chars().take(MAX_QUOTED_CHARS).collect())))
}

/// A defect because of which none of the rules apply.
fn disabling_defect(policy: &NetworkPolicy, rules: &[Rule<'_>]) -> Option<PolicyDefect> {
    let (mut combinations, mut selectors) = (0, 0);
    for rule in rules {
        let blocks = rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
        combinations += rule.combinations();
        // A rule without peers counts as one selector, because named ports make it select all pods.
        selectors += rule.peers.len().max(1) - blocks.count();
    }
    if combinations > MAX_PEERS_TIMES_PORTS || selectors > MAX_SELECTOR_PEERS {
        return Some(PolicyDefect::TooLarge);
    }
    pod_selector(policy).is_none().then_some(PolicyDefect::PodSelector)
}

/// The rules that apply: none if the policy is too large or its pod selector is invalid.
pub fn rules(policy: &NetworkPolicy) -> Vec<Rule<'_>> {
    let rules = declared_rules(policy);
    if disabling_defect(policy, &rules).is_some() { Vec::new() } else { rules }
}

fn declared_rules(policy: &NetworkPolicy) -> Vec<Rule<'_>> {
    let Some(spec) = &policy.spec else { return Vec::new() };
    let ingress = spec.ingress.iter().flatten().map(|rule| Rule {
        direction: Direction::Ingress,
        peers: rule.from.as_deref().unwrap_or_default(),
        ports: rule.ports.as_deref().unwrap_or_default(),
    });
    let egress = spec.egress.iter().flatten().map(|rule| Rule {
        direction: Direction::Egress,
        peers: rule.to.as_deref().unwrap_or_default(),
        ports: rule.ports.as_deref().unwrap_or_default(),
    });
    ingress.chain(egress).collect()
}

/// A port's name and its protocol.
pub type PortName<'p> = (&'p str, &'p str);

pub fn port_name(port: &NetworkPolicyPort) -> Option<PortName<'_>> {
    match &port.port {
        Some(IntOrString::String(name)) => Some((name, port.protocol.as_deref().unwrap_or("TCP"))),
        Some(IntOrString::Int(_)) | None => None,
    }
}

/// Returns the numbers from a rule's `port` to its `endPort`.
pub fn port_range<T: Copy + Ord>(port: T, end_port: Option<T>) -> RangeInclusive<T> {
    port..=end_port.map_or(port, |last| last.max(port))
}

impl<'p> Rule<'p> {
    /// Returns the number of its peers and their `except` entries, times that of its ports.
    pub fn combinations(&self) -> usize {
        let blocks = self.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
        let excepts: usize = blocks.map(|block| block.except.as_ref().map_or(0, Vec::len)).sum();
        (self.peers.len().max(1) + excepts) * self.ports.len().max(1)
    }

    /// Returns the named ports to resolve on the peers. Those of an ingress rule refer to the protected pod.
    fn peer_ports(&self) -> Vec<PortName<'p>> {
        match self.direction {
            Direction::Ingress => Vec::new(),
            Direction::Egress => self.ports.iter().filter_map(port_name).collect(),
        }
    }

    /// Returns the set of a peer, or that of all pods if the rule has no peers. An `ipBlock` has none.
    pub fn peer_set(&self, index: usize) -> Option<PeerSetId> {
        let everything = LabelSelector::default();
        let (namespaces, pods) = match self.peers.get(index) {
            None => (Some(&everything), None),
            Some(peer) if peer.ip_block.is_some() => return None,
            Some(peer) => (peer.namespace_selector.as_ref(), peer.pod_selector.as_ref()),
        };
        Some(PeerSetId::new(namespaces, pods.unwrap_or(&everything), &self.peer_ports()))
    }

    /// Returns the [`PEER`] of the policy's own copy of a peer set. It is derived from the selectors, not the position,
    /// so that an edited policy never matches another peer's slices. An agent without [`PEER_SETS_FEATURE`] knows only
    /// this form. See `api::release_0_3_0`.
    pub fn peer_id(&self, index: usize) -> String {
        let prefix = match self.direction {
            Direction::Ingress => "in",
            Direction::Egress => "out",
        };
        let ports = self.peer_ports();
        let selectors = self.peers.get(index).map(|peer| (&peer.namespace_selector, &peer.pod_selector));
        let text = serde_json::to_string(&(selectors, ports)).unwrap_or_default();
        let hash = utils::fnv(text.as_bytes());
        format!("{prefix}-{hash:016x}")
    }
}

/// A peer that selects pods.
pub struct PeerSelector<'p> {
    pub set: PeerSetId,
    /// See [`Rule::peer_id`].
    pub peer_id: String,
    /// `None` means the policy's namespace.
    pub namespaces: Option<Selector>,
    pub pods: Selector,
    /// The named ports to resolve on the selected pods.
    pub ports: Vec<PortName<'p>>,
}

impl PeerSelector<'_> {
    pub fn matches(
        &self,
        policy_namespace: &str,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        pod_labels: Option<&Labels>,
    ) -> bool {
        let pod = PeerPod { namespace, namespace_labels, labels: pod_labels };
        pod.is_selected(policy_namespace, self.namespaces.as_ref(), Some(&self.pods))
    }
}

/// Returns the peers of a policy that select pods, each once.
pub fn peer_selectors(policy: &NetworkPolicy) -> Vec<PeerSelector<'_>> {
    let mut selectors = Vec::new();
    let mut seen = BTreeSet::new();
    for rule in rules(policy) {
        let ports = rule.peer_ports();
        // Named ports make a rule without peers select all pods.
        let count = rule.peers.len().max(usize::from(!ports.is_empty()));
        for index in 0..count {
            let Some(set) = rule.peer_set(index) else { continue };
            let peer_id = rule.peer_id(index);
            if !seen.insert((set.clone(), peer_id.clone())) {
                continue;
            }
            let peer = rule.peers.get(index);
            let namespaces = match peer {
                Some(peer) => peer.namespace_selector.as_ref().map(Selector::from_typed),
                None => Some(Selector::everything()),
            };
            let pods =
                peer.and_then(|it| it.pod_selector.as_ref()).map_or_else(Selector::everything, Selector::from_typed);
            selectors.push(PeerSelector { set, peer_id, namespaces, pods, ports: ports.clone() });
        }
    }
    selectors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn undecodable_policy_isolates_each_namespace_that_it_may_be_in() {
        let old = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": {"policyTypes": ["Egress"]}});
        let old: Arc<NetworkPolicy> = Arc::new(serde_json::from_value(old).unwrap());
        for (key, expected, count) in [(Key::new("a", "p"), "a", 1), (Key::default(), "a b", 3)] {
            let undecodable = Undecodable { key, uid: String::new(), revision: 0, reason: String::new() };
            let namespaces = || vec!["a".to_owned(), "b".to_owned()];
            let policies = replace_undecodable(vec![Arc::clone(&old)], vec![undecodable], namespaces);
            let isolating = policies.iter().filter(|policy| isolates(policy, Direction::Ingress));
            let isolated: Vec<&str> = isolating.map(|policy| object::namespace(&**policy)).collect();
            assert_eq!((isolated.join(" ").as_str(), policies.len()), (expected, count));
        }
    }

    #[test]
    fn peers_select_by_pod_and_namespace_labels() {
        let policy: NetworkPolicy = serde_json::from_value(json!({"metadata": {"namespace": "n"}, "spec": {
            "ingress": [{"from": [
                {"podSelector": {"matchLabels": {"a": "b"}}},
                {"namespaceSelector": {"matchLabels": {"c": "d"}}},
                {"ipBlock": {"cidr": "10.0.0.0/8"}}], "ports": [{"port": "http"}]}],
            "egress": [{"ports": [{"port": "dns", "protocol": "UDP"}]}, {}]}}))
        .unwrap();
        let labels = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
        let (ab, cd) = (labels("a", "b"), labels("c", "d"));
        let found = |peer_selector: &PeerSelector<'_>| {
            // Each pod's namespace, namespace labels and own labels. The policy is in the namespace "n".
            let pods = [("n", None, Some(&ab)), ("n", None, None), ("m", None, Some(&ab)), ("m", Some(&cd), None)];
            pods.map(|(namespace, namespace_labels, pod)| peer_selector.matches("n", namespace, namespace_labels, pod))
        };
        let selectors: Vec<(String, [bool; 4], Vec<PortName<'_>>)> = peer_selectors(&policy)
            .iter()
            .map(|peer_selector| (peer_selector.peer_id.clone(), found(peer_selector), peer_selector.ports.clone()))
            .collect();
        let want = [
            // These values must stay stable across versions.
            ("in-a8840c1580689ae5", [true, false, false, false], vec![]),
            ("in-c4f5810507c4a72b", [false, false, false, true], vec![]),
            ("out-4fe24628ec70be56", [true; 4], vec![("dns", "UDP")]),
        ];
        assert_eq!(selectors, want.map(|(peer, found, ports)| (peer.to_owned(), found, ports)));
    }
}
