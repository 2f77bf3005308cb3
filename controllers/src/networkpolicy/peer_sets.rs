//! The peer sets that the policies have, parsed once and indexed by the labels that they require. Pure.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api::{
    meta::selector::{Labels, Selector},
    well_known::NAMESPACE_NAME_LABEL,
};
use client::{Key, object};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use shared::{
    network_policy::{self, PeerSelector, PeerSetId},
    views::pod::Pod,
};

/// How many different sets that may span namespaces the policies of one namespace may have. Each costs a slice for
/// every namespace with pods, which no ResourceQuota counts.
pub const MAX_SPANNING_SETS: usize = 256;

/// A set's ID and the namespace of its slices, which tells the local sets of different namespaces apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetKey {
    pub id: PeerSetId,
    pub slice_namespace: String,
}

impl SetKey {
    /// `namespace` is that of a policy or of a pod.
    pub fn new(id: &PeerSetId, namespace: &str) -> SetKey {
        SetKey { id: id.clone(), slice_namespace: id.slice_namespace(namespace).to_owned() }
    }
}

pub struct PeerSet {
    /// `None` for a local set.
    pub namespaces: Option<Selector>,
    pub pods: Selector,
    /// The names and protocols of the ports to resolve.
    pub ports: Vec<(String, String)>,
}

/// Invariant: a set is in `sets` and in `by_term` exactly while `by_policy` has it for some policy.
#[derive(Default)]
pub struct PeerSets {
    sets: HashMap<SetKey, Entry>,
    by_policy: HashMap<Key, BTreeSet<SetKey>>,
    by_term: HashMap<Term, HashSet<SetKey>>,
    /// By the policies' namespace: the sets that may span namespaces, and how many of its policies have each.
    spanning: HashMap<String, HashMap<SetKey, usize>>,
    /// The sets that a policy does not get, because of [`MAX_SPANNING_SETS`].
    refused: HashMap<Key, BTreeSet<SetKey>>,
    /// The policies whose copies have been complete since they last changed.
    copied: HashSet<Key>,
}

struct Entry {
    set: Arc<PeerSet>,
    policies: HashSet<Key>,
}

type Label = (String, String);

/// One thing that all pods of a set have in common.
#[derive(PartialEq, Eq, Hash)]
enum Term {
    /// Their namespace, and perhaps a label.
    Local(String, Option<Label>),
    NamespaceLabel(Label),
    /// Perhaps a label, in any namespace.
    Cluster(Option<Label>),
}

impl PeerSets {
    /// Records the present version of a policy. Returns the sets that are new, or that no policy has any more.
    pub fn update(&mut self, policy_key: &Key, policy: Option<&NetworkPolicy>) -> Vec<SetKey> {
        let mut changed = Vec::new();
        let mut current = BTreeSet::new();
        self.copied.remove(policy_key);
        self.refused.remove(policy_key);
        let previous = self.by_policy.remove(policy_key).unwrap_or_default();
        let mut spanning = self.spanning.remove(&policy_key.namespace).unwrap_or_default();
        for key in &previous {
            if let Some(policies) = spanning.remove(key).filter(|policies| *policies > 1) {
                spanning.insert(key.clone(), policies - 1);
            }
        }
        for peer in policy.map(network_policy::peer_selectors).unwrap_or_default() {
            let key = SetKey::new(&peer.set, &policy_key.namespace);
            let set = PeerSet::of(peer);
            if set.may_span_namespaces() && !current.contains(&key) {
                if spanning.len() >= MAX_SPANNING_SETS && !spanning.contains_key(&key) {
                    self.refused.entry(policy_key.clone()).or_default().insert(key);
                    continue;
                }
                *spanning.entry(key.clone()).or_default() += 1;
            }
            let entry = self.sets.entry(key.clone()).or_insert_with(|| {
                self.by_term.entry(set.term(&key)).or_default().insert(key.clone());
                changed.push(key.clone());
                Entry { set: Arc::new(set), policies: HashSet::new() }
            });
            entry.policies.insert(policy_key.clone());
            current.insert(key);
        }
        if !spanning.is_empty() {
            self.spanning.insert(policy_key.namespace.clone(), spanning);
        }
        for key in previous.difference(&current) {
            if self.release(key, policy_key) {
                changed.push(key.clone());
            }
        }
        if !current.is_empty() {
            self.by_policy.insert(policy_key.clone(), current);
        }
        changed
    }

    pub fn get(&self, key: &SetKey) -> Option<Arc<PeerSet>> {
        self.sets.get(key).map(|entry| Arc::clone(&entry.set))
    }

    pub fn policies(&self, key: &SetKey) -> impl Iterator<Item = &Key> {
        self.sets.get(key).into_iter().flat_map(|entry| &entry.policies)
    }

    pub fn refused_sets(&self, policy: &Key) -> BTreeSet<SetKey> {
        self.refused.get(policy).cloned().unwrap_or_default()
    }

    /// Returns the policies of a namespace that have refused sets.
    pub fn refused_policies(&self, namespace: &str) -> BTreeSet<Key> {
        self.refused.keys().filter(|policy| policy.namespace == namespace).cloned().collect()
    }

    pub fn has_room(&self, namespace: &str) -> bool {
        self.spanning.get(namespace).is_none_or(|sets| sets.len() < MAX_SPANNING_SETS)
    }

    pub fn mark_copied(&mut self, policy: Key) {
        if self.by_policy.contains_key(&policy) {
            self.copied.insert(policy);
        }
    }

    /// Whether each policy that has the set has a copy of it.
    pub fn is_copied(&self, key: &SetKey) -> bool {
        self.policies(key).all(|policy| self.copied.contains(policy))
    }

    /// Returns the sets that select a pod.
    pub fn selecting(&self, pod: &Pod, namespace_labels: Option<&Labels>) -> Vec<&SetKey> {
        let mut keys = self.candidates(pod, namespace_labels);
        keys.retain(|key| {
            let set = &self.sets[*key].set;
            set.selects_namespace(namespace_labels) && set.pods.matches(pod.metadata.labels.as_ref())
        });
        keys
    }

    fn candidates(&self, pod: &Pod, namespace_labels: Option<&Labels>) -> Vec<&SetKey> {
        let owned = |(key, value): (&String, &String)| (key.clone(), value.clone());
        let mut terms = Vec::from_iter(namespace_labels.into_iter().flatten().map(owned).map(Term::NamespaceLabel));
        for label in pod.metadata.labels.iter().flatten().map(owned).map(Some).chain([None]) {
            terms.extend([Term::Local(object::namespace(pod).to_owned(), label.clone()), Term::Cluster(label)]);
        }
        terms.iter().filter_map(|term| self.by_term.get(term)).flatten().collect()
    }

    /// Returns whether the policy was the last that had the set.
    fn release(&mut self, key: &SetKey, policy: &Key) -> bool {
        let Some(entry) = self.sets.get_mut(key) else { return false };
        entry.policies.remove(policy);
        if !entry.policies.is_empty() {
            return false;
        }
        let term = entry.set.term(key);
        self.sets.remove(key);
        let mut others = self.by_term.remove(&term).unwrap_or_default();
        others.remove(key);
        if !others.is_empty() {
            self.by_term.insert(term, others);
        }
        true
    }
}

impl PeerSet {
    fn of(PeerSelector { namespaces, pods, ports, .. }: PeerSelector<'_>) -> PeerSet {
        let ports = ports.into_iter().map(|(name, protocol)| (name.to_owned(), protocol.to_owned())).collect();
        PeerSet { namespaces, pods, ports }
    }

    /// A local set is only ever asked about its own namespace.
    pub fn selects_namespace(&self, labels: Option<&Labels>) -> bool {
        self.namespaces.as_ref().is_none_or(|selector| selector.matches(labels))
    }

    fn may_span_namespaces(&self) -> bool {
        let names_one =
            |selector: &Selector| selector.required_label().is_some_and(|(key, _)| key == NAMESPACE_NAME_LABEL);
        self.namespaces.as_ref().is_some_and(|selector| !names_one(selector))
    }

    fn term(&self, key: &SetKey) -> Term {
        let label =
            |selector: &Selector| selector.required_label().map(|(key, value)| (key.to_owned(), value.to_owned()));
        match &self.namespaces {
            None => Term::Local(key.slice_namespace.clone(), label(&self.pods)),
            Some(namespaces) => {
                label(namespaces).map_or_else(|| Term::Cluster(label(&self.pods)), Term::NamespaceLabel)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::testing::{labels, pod};

    /// Has a peer for each of `count` values of a namespace label.
    fn policy_with_peers(label: &str, count: usize) -> NetworkPolicy {
        let peer = |number: usize| json!({"namespaceSelector": {"matchLabels": {label: number.to_string()}}});
        from_value(json!({"spec": {"ingress": [{"from": Vec::from_iter((0..count).map(peer))}]}})).unwrap()
    }

    #[test]
    fn each_namespace_has_a_limit_of_sets_that_span_namespaces() {
        let mut sets = PeerSets::default();
        let (large, late) = (Key::new("a", "large"), Key::new("a", "late"));
        assert_eq!(sets.update(&large, Some(&policy_with_peers("x", 1000))).len(), MAX_SPANNING_SETS);
        assert_eq!(sets.refused_sets(&large).len(), 1000 - MAX_SPANNING_SETS);
        for (key, label, new_sets) in [
            (late.clone(), "y", 0),
            (Key::new("a", "equal"), "x", 0),
            (Key::new("a", "by-name"), NAMESPACE_NAME_LABEL, 1),
            (Key::new("b", "other"), "z", 1),
        ] {
            assert_eq!(sets.update(&key, Some(&policy_with_peers(label, 1))).len(), new_sets, "{key}");
        }
        assert_eq!(sets.refused_policies("a"), BTreeSet::from([large.clone(), late.clone()]));
        assert!(!sets.has_room("a"));
        assert_eq!(sets.update(&large, None).len(), MAX_SPANNING_SETS - 1);
        assert_eq!(sets.update(&late, Some(&policy_with_peers("y", 1))).len(), 1);
        assert!(sets.refused_policies("a").is_empty());
    }

    #[test]
    fn set_is_copied_once_all_its_policies_are() {
        let mut sets = PeerSets::default();
        let policies = [Key::new("a", "p"), Key::new("b", "p")];
        let key = sets.update(&policies[0], Some(&policy_with_peers("x", 1))).remove(0);
        sets.update(&policies[1], Some(&policy_with_peers("x", 1)));
        for policy in policies {
            assert!(!sets.is_copied(&key));
            sets.mark_copied(policy);
        }
        assert!(sets.is_copied(&key));
    }

    #[test]
    fn pod_is_matched_only_against_sets_that_may_select_it() {
        let mut sets = PeerSets::default();
        let mut keys = Vec::new();
        for name in (0..100).map(|number| number.to_string()) {
            let selector = json!({"matchLabels": {"app": name}});
            let from = json!([{"podSelector": selector}, {"namespaceSelector": selector}, {"namespaceSelector": {}},
                {"namespaceSelector": {}, "podSelector": selector}, {"podSelector": {}}]);
            let policy: NetworkPolicy = from_value(json!({"spec": {"ingress": [{"from": from}]}})).unwrap();
            for namespace in ["default", "other"] {
                let key = Key::new(namespace, &name);
                sets.update(&key, Some(&policy));
                assert!(sets.update(&key, Some(&policy)).is_empty());
                keys.push(key);
            }
        }
        assert_eq!(sets.sets.len(), 2 * 100 + 100 + 1 + 100 + 2);
        let mut pod = pod("a");
        pod.metadata.labels = Some(labels(&[("app", "7")]));
        let namespace_labels = labels(&[("app", "8")]);
        assert_eq!(sets.candidates(&pod, Some(&namespace_labels)).len(), 5);
        assert_eq!(sets.selecting(&pod, Some(&namespace_labels)).len(), 5);
        let dropped: usize = keys.iter().map(|key| sets.update(key, None).len()).sum();
        assert_eq!((dropped, sets.sets.len(), sets.by_term.len(), sets.by_policy.len()), (403, 0, 0, 0));
    }
}
