//! A pod's inter-pod constraints: affinity, anti-affinity and topology spread. Pure.

use std::{collections::HashMap, sync::Arc};

use api::meta::selector::{Labels, Selector};
use k8s_openapi::{
    api::core::v1::{PodAffinityTerm, TopologySpreadConstraint, WeightedPodAffinityTerm},
    apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement},
};
use shared::views::pod::{Pod, PodSpec};

/// The labels of each namespace.
pub type Namespaces = HashMap<String, Labels>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodConstraints {
    /// Required affinity: each term must match a pod in the same domain.
    pub affinity: Vec<AffinityTerm>,
    /// Required anti-affinity: no term may match a pod in the same domain. Also keeps later matching pods out.
    pub anti_affinity: Vec<AffinityTerm>,
    /// Preferred terms with their weights, negative for anti-affinity.
    pub preferred: Vec<(i64, AffinityTerm)>,
    /// The `DoNotSchedule` constraints.
    pub spread: Vec<SpreadConstraint>,
    /// The `ScheduleAnyway` constraints.
    pub soft_spread: Vec<SpreadConstraint>,
}

/// A pod affinity term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    /// The topology key. Nodes with the same value form a domain.
    pub topology_key: String,
    pod_selector: Selector,
    namespaces: Vec<String>,
    namespace_selector: Selector,
}

/// A topology spread constraint.
#[derive(Clone, Debug, PartialEq)]
pub struct SpreadConstraint {
    pub topology_key: String,
    pub pod_selector: Selector,
    pub max_skew: i64,
    /// With fewer domains than this, the global minimum is zero.
    pub min_domains: usize,
    /// Whether nodes outside the pod's node affinity count.
    pub ignores_node_affinity: bool,
    /// Whether nodes with untolerated taints count.
    pub ignores_taints: bool,
}

impl PodConstraints {
    /// Returns `None` for a pod without constraints, as most are.
    pub fn of(pod: &Pod) -> Option<Arc<PodConstraints>> {
        let spec = pod.spec.as_ref()?;
        let mut rules = PodConstraints::default();
        rules.read_affinity(pod, spec);
        for constraint in spec.topology_spread_constraints.iter().flatten() {
            let hard = constraint.when_unsatisfiable == "DoNotSchedule";
            let list = if hard { &mut rules.spread } else { &mut rules.soft_spread };
            list.push(SpreadConstraint::new(pod, constraint));
        }
        (rules != PodConstraints::default()).then(|| Arc::new(rules))
    }

    fn read_affinity(&mut self, pod: &Pod, spec: &PodSpec) {
        let Some(affinity) = &spec.affinity else { return };
        let terms =
            |terms: &Option<Vec<PodAffinityTerm>>| terms.iter().flatten().map(|t| AffinityTerm::new(pod, t)).collect();
        let preferred = |sign: i64, terms: &Option<Vec<WeightedPodAffinityTerm>>| -> Vec<(i64, AffinityTerm)> {
            let weighted_terms = terms.iter().flatten();
            weighted_terms.map(|t| (sign * i64::from(t.weight), AffinityTerm::new(pod, &t.pod_affinity_term))).collect()
        };
        if let Some(pod_affinity) = &affinity.pod_affinity {
            self.affinity = terms(&pod_affinity.required_during_scheduling_ignored_during_execution);
            self.preferred.extend(preferred(1, &pod_affinity.preferred_during_scheduling_ignored_during_execution));
        }
        if let Some(pod_anti_affinity) = &affinity.pod_anti_affinity {
            self.anti_affinity = terms(&pod_anti_affinity.required_during_scheduling_ignored_during_execution);
            self.preferred
                .extend(preferred(-1, &pod_anti_affinity.preferred_during_scheduling_ignored_during_execution));
        }
    }
}

impl AffinityTerm {
    fn new(pod: &Pod, term: &PodAffinityTerm) -> AffinityTerm {
        let pod_namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let named = term.namespaces.clone().unwrap_or_default();
        let is_unset = named.is_empty() && term.namespace_selector.is_none();
        let match_keys = label_key_requirements(pod, "In", term.match_label_keys.as_deref());
        let mismatch_keys = label_key_requirements(pod, "NotIn", term.mismatch_label_keys.as_deref());
        AffinityTerm {
            topology_key: term.topology_key.clone(),
            pod_selector: selector(term.label_selector.as_ref(), match_keys.chain(mismatch_keys)),
            namespaces: if is_unset { vec![pod_namespace] } else { named },
            namespace_selector: selector(term.namespace_selector.as_ref(), []),
        }
    }

    /// Returns whether the term matches a pod with this namespace and labels.
    pub fn selects(&self, namespace: &str, labels: Option<&Labels>, namespaces: &Namespaces) -> bool {
        let named = self.namespaces.iter().any(|name| name == namespace);
        (named || self.namespace_selector.matches(namespaces.get(namespace))) && self.pod_selector.matches(labels)
    }
}

impl SpreadConstraint {
    fn new(pod: &Pod, constraint: &TopologySpreadConstraint) -> SpreadConstraint {
        let match_keys = label_key_requirements(pod, "In", constraint.match_label_keys.as_deref());
        SpreadConstraint {
            topology_key: constraint.topology_key.clone(),
            pod_selector: selector(constraint.label_selector.as_ref(), match_keys),
            max_skew: i64::from(constraint.max_skew),
            min_domains: constraint.min_domains.and_then(|n| usize::try_from(n).ok()).unwrap_or(1),
            ignores_node_affinity: constraint.node_affinity_policy.as_deref() == Some("Ignore"),
            ignores_taints: constraint.node_taints_policy.as_deref() != Some("Honor"),
        }
    }
}

/// Builds a selector with the `extra` requirements added. An absent selector matches nothing, even with them. An extra
/// requirement is skipped if the selector has one with the same key and operator: that one was merged in when the pod
/// was created, and the pod's labels may have changed since.
fn selector(selector: Option<&LabelSelector>, extra: impl IntoIterator<Item = LabelSelectorRequirement>) -> Selector {
    let Some(selector) = selector else { return Selector::nothing() };
    let mut selector = selector.clone();
    let requirements = selector.match_expressions.get_or_insert_default();
    let is_present = |requirement: &LabelSelectorRequirement, requirements: &[LabelSelectorRequirement]| {
        requirements
            .iter()
            .any(|existing| (&existing.key, &existing.operator) == (&requirement.key, &requirement.operator))
    };
    for requirement in extra {
        if !is_present(&requirement, requirements) {
            requirements.push(requirement);
        }
    }
    Selector::from_typed(&selector)
}

/// Expands `matchLabelKeys` or `mismatchLabelKeys` with the pod's own label values.
fn label_key_requirements(
    pod: &Pod,
    operator: &str,
    keys: Option<&[String]>,
) -> impl Iterator<Item = LabelSelectorRequirement> {
    let labels = pod.metadata.labels.as_ref();
    keys.unwrap_or_default().iter().filter_map(move |key| {
        let values = Some(vec![labels?.get(key)?.clone()]);
        Some(LabelSelectorRequirement { key: key.clone(), operator: operator.to_owned(), values })
    })
}
