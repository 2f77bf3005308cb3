//! Pod counts per topology domain. The snapshot updates them as pods and nodes change, so that no decision scans all
//! pods. Pure.
//!
//! Invariant: counting with [`Delta::Remove`] exactly undoes counting with [`Delta::Add`].

use std::{collections::HashMap, hash::Hash};

use api::well_known::ZONE_LABEL;

use crate::{
    node_affinity::{selects, untolerated},
    node_info::NodeFacts,
    pod_constraints::{AffinityTerm, Namespaces, PodConstraints, SpreadConstraint},
    pod_info::{CachedPod, PodInfo},
};

/// The score weight of an existing pod's required affinity (`hardPodAffinityWeight`).
const HARD_AFFINITY_WEIGHT: i64 = 1;

/// Whether something is added or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delta {
    Add = 1,
    Remove = -1,
}

/// A number per domain, that is, per value of a node label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainCounts {
    topology_key: String,
    // Invariant: none is 0.
    by_value: HashMap<String, i64>,
}

impl DomainCounts {
    pub fn new(topology_key: &str) -> DomainCounts {
        DomainCounts { topology_key: topology_key.to_owned(), by_value: HashMap::new() }
    }

    /// Returns the node's domain, or `None` if it lacks the label.
    pub fn domain<'a>(&self, node: &'a NodeFacts) -> Option<&'a str> {
        node.labels.get(&self.topology_key).map(String::as_str)
    }

    /// Returns the count of the node's domain.
    pub fn count_for(&self, node: &NodeFacts) -> Option<i64> {
        Some(self.by_value.get(self.domain(node)?).copied().unwrap_or(0))
    }

    pub fn is_empty(&self) -> bool {
        self.by_value.is_empty()
    }

    pub fn add(&mut self, node: &NodeFacts, amount: i64) {
        let Some(domain) = self.domain(node).filter(|_| amount != 0) else { return };
        match self.by_value.get_mut(domain) {
            Some(number) if *number + amount != 0 => *number += amount,
            Some(_) => drop(self.by_value.remove(domain)),
            None => drop(self.by_value.insert(domain.to_owned(), amount)),
        }
    }
}

/// The terms of existing pods that affect the pods scheduled next. Replicas with equal terms share an entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExistingTerms {
    /// Pod counts per required anti-affinity term.
    pub anti_affinity: HashMap<AffinityTerm, DomainCounts>,
    /// Summed weights per affinity or preferred term.
    pub affinity_weights: HashMap<AffinityTerm, DomainCounts>,
    /// The pod count per zone of each controller, by its UID.
    pub siblings: HashMap<String, DomainCounts>,
}

impl ExistingTerms {
    pub fn count(&mut self, pod: &PodInfo, node: &NodeFacts, delta: Delta) {
        if let Some(owner) = &pod.owner {
            add(&mut self.siblings, owner, ZONE_LABEL, node, delta as i64);
        }
        let Some(rules) = &pod.constraints else { return };
        for term in &rules.anti_affinity {
            add(&mut self.anti_affinity, term, &term.topology_key, node, delta as i64);
        }
        let required = rules.affinity.iter().map(|term| (HARD_AFFINITY_WEIGHT, term));
        for (weight, term) in required.chain(rules.preferred.iter().map(|(weight, term)| (*weight, term))) {
            add(&mut self.affinity_weights, term, &term.topology_key, node, weight * delta as i64);
        }
    }
}

/// Adds to a count and drops it when empty.
fn add<K: Clone + Eq + Hash>(
    counts_by_key: &mut HashMap<K, DomainCounts>,
    key: &K,
    topology_key: &str,
    node: &NodeFacts,
    amount: i64,
) {
    if !node.labels.contains_key(topology_key) {
        return;
    }
    let count = match counts_by_key.get_mut(key) {
        Some(count) => count,
        None => counts_by_key.entry(key.clone()).or_insert(DomainCounts::new(topology_key)),
    };
    count.add(node, amount);
    if count.is_empty() {
        counts_by_key.remove(key);
    }
}

/// The matching pod counts for one pod's constraints, in their order. Shared by pods with equal constraints.
#[derive(Clone, Debug, PartialEq)]
pub struct ConstraintCounts {
    /// The pod whose constraints are counted.
    subject: PodInfo,
    /// Counts only pods that match all required affinity terms.
    pub affinity: Vec<DomainCounts>,
    pub anti_affinity: Vec<DomainCounts>,
    /// Each pod counts with the term's weight.
    pub preferred: Vec<DomainCounts>,
    pub spread: Vec<Domains>,
    pub soft_spread: Vec<Domains>,
}

/// The domains of a spread constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domains {
    /// The number of eligible nodes in each domain.
    nodes: DomainCounts,
    // Invariant: counts only pods on those nodes.
    pub pods: DomainCounts,
}

impl Domains {
    /// Returns the global minimum: the pod count of the emptiest domain, or 0 with fewer domains than `minDomains`.
    pub fn min_pods(&self, rule: &SpreadConstraint) -> i64 {
        let (domains, pods) = (self.nodes.by_value.len(), &self.pods.by_value);
        let is_zero = domains < rule.min_domains || pods.len() < domains;
        if is_zero { 0 } else { pods.values().copied().min().unwrap_or(0) }
    }
}

impl ConstraintCounts {
    /// Creates empty counts.
    pub fn new(pod: &PodInfo, rules: &PodConstraints) -> ConstraintCounts {
        let counts = |terms: &[AffinityTerm]| terms.iter().map(|term| DomainCounts::new(&term.topology_key)).collect();
        let empty = |rule: &SpreadConstraint| Domains {
            nodes: DomainCounts::new(&rule.topology_key),
            pods: DomainCounts::new(&rule.topology_key),
        };
        ConstraintCounts {
            // Drop the fields that keep large, changing data alive.
            subject: PodInfo { object: CachedPod::default(), devices: None, volumes: None, ..pod.clone() },
            affinity: counts(&rules.affinity),
            anti_affinity: counts(&rules.anti_affinity),
            preferred: rules.preferred.iter().map(|(_, term)| DomainCounts::new(&term.topology_key)).collect(),
            spread: rules.spread.iter().map(empty).collect(),
            soft_spread: rules.soft_spread.iter().map(empty).collect(),
        }
    }

    /// Returns whether these counts are valid for this pod.
    pub fn applies_to(&self, pod: &PodInfo) -> bool {
        let subject = &self.subject;
        let has_same_nodes = || {
            (&subject.node_selector, &subject.node_affinity) == (&pod.node_selector, &pod.node_affinity)
                && subject.tolerations == pod.tolerations
        };
        (&subject.key.namespace, &subject.constraints) == (&pod.key.namespace, &pod.constraints)
            && (self.spread.is_empty() && self.soft_spread.is_empty() || has_same_nodes())
    }

    /// Counts a node, without its pods.
    pub fn count_node(&mut self, node: &NodeFacts, delta: Delta) {
        self.update_spread_domains(node, |_| true, |domains| domains.nodes.add(node, delta as i64));
    }

    pub fn count(&mut self, pod: &PodInfo, node: &NodeFacts, namespaces: &Namespaces, delta: Delta) {
        let Some(rules) = self.subject.constraints.clone() else { return };
        if pod.matches_all_terms(&rules.affinity, namespaces) {
            self.affinity.iter_mut().for_each(|count| count.add(node, delta as i64));
        }
        let anti_affinity_terms = rules.anti_affinity.iter().map(|term| (1, term)).zip(&mut self.anti_affinity);
        let preferred_terms = rules.preferred.iter().map(|(weight, term)| (*weight, term)).zip(&mut self.preferred);
        for ((weight, _), count) in
            anti_affinity_terms.chain(preferred_terms).filter(|((_, term), _)| pod.matches_term(term, namespaces))
        {
            count.add(node, weight * delta as i64);
        }
        if !pod.terminating && pod.key.namespace == self.subject.key.namespace {
            let is_selected = |rule: &SpreadConstraint| pod.is_counted(rule, &pod.key.namespace);
            self.update_spread_domains(node, is_selected, |domains| domains.pods.add(node, delta as i64));
        }
    }

    /// Applies `change` to the selected constraints for which the node is eligible.
    fn update_spread_domains(
        &mut self,
        node: &NodeFacts,
        is_selected: impl Fn(&SpreadConstraint) -> bool,
        change: impl Fn(&mut Domains),
    ) {
        let ConstraintCounts { subject, spread, soft_spread, .. } = self;
        let Some(rules) = &subject.constraints else { return };
        for (rules, domains_by_rule) in [(&rules.spread, spread), (&rules.soft_spread, soft_spread)] {
            // A node that lacks any constraint's label is infeasible, so it counts for none of them.
            let is_eligible = |rule: &SpreadConstraint| {
                rules.iter().all(|rule| node.labels.contains_key(&rule.topology_key))
                    && (rule.ignores_node_affinity || selects(subject, node))
                    && (rule.ignores_taints || untolerated(subject, node).is_none())
            };
            let applicable =
                rules.iter().zip(domains_by_rule).filter(|(rule, _)| is_selected(rule) && is_eligible(rule));
            applicable.for_each(|(_, domains)| change(domains));
        }
    }
}
