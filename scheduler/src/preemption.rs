//! Preemption: selects lower-priority victims to make room for a pod. Pure.

use std::{cmp::Reverse, collections::HashSet, sync::Arc};

use api::meta::selector::Selector;
use client::Key;

use crate::{
    cycle::Cursor,
    filter,
    inter_pod::{Candidate, InterPodState},
    pod_info::PodInfo,
    snapshot::Snapshot,
};

/// Stop after finding this many candidate nodes. Searching further takes time and rarely finds a much cheaper one.
const MAX_CANDIDATES: usize = 100;

/// A node and its victims. There are none if waiting for terminating pods suffices.
#[derive(Debug)]
pub struct PreemptionCandidate {
    pub node: String,
    pub victims: Vec<Arc<PodInfo>>,
}

/// A PodDisruptionBudget's selector and allowed disruptions.
pub struct DisruptionBudget {
    pub namespace: String,
    pub pod_selector: Selector,
    pub disruptions_allowed: i32,
}

/// A node's cost, most significant first: budget violations, highest victim priority, sum of priorities, victim count.
type Cost = (usize, i32, i64, usize);

/// Returns the cheapest node to preempt on. Modifies the snapshot temporarily and restores it.
pub fn find_candidate(
    snapshot: &mut Snapshot,
    pod: &PodInfo,
    budgets: &[DisruptionBudget],
    cursor: &mut Cursor,
) -> Option<PreemptionCandidate> {
    let slots = cursor.slots_from_here(snapshot.slots().len());
    let found = slots.filter_map(|slot| Some((slot, select_victims(snapshot, pod, budgets, slot)?)));
    let (slot, (_, candidate)) = found.take(MAX_CANDIDATES).min_by_key(|(_, (cost, _))| *cost)?;
    cursor.advance_past(slot);
    Some(candidate)
}

/// Selects the victims on one node, if preemption helps there.
fn select_victims(
    snapshot: &mut Snapshot,
    pod: &PodInfo,
    budgets: &[DisruptionBudget],
    slot: usize,
) -> Option<(Cost, PreemptionCandidate)> {
    let lower = snapshot.pods_on(slot).iter().filter(|other| other.priority < pod.priority);
    let mut lower_priority_pods: Vec<Arc<PodInfo>> = lower.cloned().collect();
    let node = snapshot.slots()[slot].facts.as_ref().filter(|_| !lower_priority_pods.is_empty())?.name.clone();
    for other in &lower_priority_pods {
        snapshot.remove_pod(&other.key);
    }
    if !fits(snapshot, pod, slot) {
        lower_priority_pods.into_iter().for_each(|other| snapshot.set_pod(other));
        return None;
    }
    // Terminating pods free their resources anyway.
    let terminating: Vec<_> = lower_priority_pods.extract_if(.., |other| other.terminating).collect();
    // Reprieve as many pods as possible: budget-violating ones first, then by priority.
    lower_priority_pods
        .sort_by(|left, right| (Reverse(left.priority), &left.key).cmp(&(Reverse(right.priority), &right.key)));
    let violating = budget_violations(&lower_priority_pods, budgets);
    lower_priority_pods.sort_by_key(|other| !violating.contains(&other.key));
    let mut victims = Vec::new();
    for other in lower_priority_pods {
        snapshot.set_pod(Arc::clone(&other));
        if !fits(snapshot, pod, slot) {
            snapshot.remove_pod(&other.key);
            victims.push(other);
        }
    }
    victims.iter().chain(&terminating).for_each(|removed| snapshot.set_pod(Arc::clone(removed)));
    let cost = (
        victims.iter().filter(|victim| violating.contains(&victim.key)).count(),
        victims.iter().map(|victim| victim.priority).max().unwrap_or(i32::MIN),
        // Offset priorities to be non-negative, so that an extra victim never lowers the cost.
        victims.iter().map(|victim| i64::from(victim.priority) - i64::from(i32::MIN)).sum(),
        victims.len(),
    );
    (victims.len() + terminating.len() > 0).then_some((cost, PreemptionCandidate { node, victims }))
}

/// Returns the pods whose eviction, in this order, would violate a budget.
fn budget_violations(lower_priority_pods: &[Arc<PodInfo>], budgets: &[DisruptionBudget]) -> HashSet<Key> {
    let mut violating = HashSet::new();
    for budget in budgets {
        let is_selected = |other: &&Arc<PodInfo>| {
            budget.namespace == other.key.namespace && budget.pod_selector.matches(other.object.labels())
        };
        let allowed = usize::try_from(budget.disruptions_allowed).unwrap_or(0);
        violating.extend(lower_priority_pods.iter().filter(is_selected).skip(allowed).map(|other| other.key.clone()));
    }
    violating
}

fn fits(snapshot: &Snapshot, pod: &PodInfo, slot: usize) -> bool {
    let (inter_pod, node) = (InterPodState::for_pod(pod, snapshot), &snapshot.slots()[slot]);
    let Some(facts) = &node.facts else { return false };
    let candidate = Candidate { slot, node, facts, inter_pod: &inter_pod };
    filter::check(pod, &candidate).is_ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use shared::resources::Resources;

    use super::*;
    use crate::node_info::NodeFacts;

    fn pod(name: &str, node: &str, priority: i32, milli_cpu: i64) -> PodInfo {
        let labelled = json!({"metadata": {"labels": {"name": name, "node": node}}});
        let cached_pod = PodInfo::new(&Arc::new(from_value(labelled).expect("a pod"))).object;
        PodInfo {
            object: cached_pod,
            key: Key::new("d", name),
            priority,
            requests: Resources { milli_cpu, ..Resources::default() },
            node: Some(node.to_owned()).filter(|node| !node.is_empty()),
            ..PodInfo::default()
        }
    }

    #[test]
    fn picks_cheapest_victims() {
        let allocatable = Resources { milli_cpu: 1000, ..Resources::default() };
        let node = |name: &str| NodeFacts {
            name: name.into(),
            allocatable: allocatable.clone(),
            allocatable_pods: 10,
            ..NodeFacts::default()
        };
        let running = [
            pod("a-low", "a", 1, 400),
            pod("a-high", "a", 9, 500),
            pod("b-one", "b", 2, 500),
            pod("b-two", "b", 2, 500),
            pod("c-same", "c", 10, 1000),
        ];
        // Returns the victims' names. The tuple is a PodDisruptionBudget: its label, value and allowed disruptions.
        let victims_for = |preemptor: &PodInfo, (label, value, allowed): (&str, &str, i32)| {
            let mut snapshot = Snapshot::default();
            for name in ["a", "b", "c"] {
                snapshot.set_node(node(name));
            }
            running.iter().for_each(|pod| snapshot.set_pod(pod.clone()));
            let budget = DisruptionBudget {
                namespace: "d".into(),
                pod_selector: Selector::from_pairs([(label, value)]),
                disruptions_allowed: allowed,
            };
            let candidate = find_candidate(&mut snapshot, preemptor, &[budget], &mut Cursor::default());
            assert_eq!(snapshot.pods().count(), running.len(), "the snapshot is restored");
            let names = |candidate: PreemptionCandidate| {
                candidate.victims.iter().map(|victim| victim.key.name.clone()).collect::<Vec<_>>().join(" ")
            };
            candidate.map(names).unwrap_or_default()
        };
        let no_budget = ("name", "", 0);
        assert_eq!(victims_for(&pod("p", "", 10, 500), no_budget), "a-low");
        assert_eq!(victims_for(&pod("p", "", 10, 500), ("name", "a-low", 0)), "b-two");
        assert_eq!(victims_for(&pod("p", "", 10, 1000), no_budget), "b-one b-two");
        assert_eq!(victims_for(&pod("p", "", 10, 1000), ("node", "b", 2)), "b-one b-two");
        assert_eq!(
            victims_for(&pod("p", "", 10, 1000), ("node", "b", 1)),
            "a-high a-low",
            "the budget allows only one"
        );
        assert_eq!(victims_for(&pod("p", "", 2, 600), no_budget), "");
        assert_eq!(victims_for(&pod("p", "", 1, 100), no_budget), "", "no pod has a lower priority");
        assert_eq!(victims_for(&pod("p", "", 10, 2000), no_budget), "", "no node is large enough");

        let mut snapshot = Snapshot::default();
        snapshot.set_node(node("b"));
        snapshot.set_pod(PodInfo { terminating: true, ..pod("a-leaving", "b", 2, 500) });
        snapshot.set_pod(pod("b-running", "b", 1, 500));
        for (cpu, victims) in [(500, 0), (1000, 1)] {
            let candidate =
                find_candidate(&mut snapshot, &pod("p", "", 10, cpu), &[], &mut Cursor::default()).expect("room");
            assert_eq!((&*candidate.node, candidate.victims.len(), snapshot.pods().count()), ("b", victims, 2));
        }
    }
}
