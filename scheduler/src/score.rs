//! Score plugins: rank the feasible nodes. A new plugin is one function and one row of [`ALL`]. Pure.
//!
//! Scores and weights match kube-scheduler's, so among the same candidates a pod gets the same node, barring ties.

use api::scheduling::taint::tolerates;
use shared::views::pod::Compute;

use crate::{
    inter_pod::Candidate,
    node_info::NodeFacts,
    pod_info::PodInfo,
    profile::{Fit, Resource, Strategy},
};

pub struct ScorePlugin {
    pub name: &'static str,
    /// The default, which a profile can override.
    pub weight: i64,
    /// Scores each candidate from 0 (worst) to 100.
    pub score: fn(&PodInfo, &[Candidate]) -> Vec<i64>,
}

pub const ALL: &[ScorePlugin] = &[
    ScorePlugin { name: "TaintToleration", weight: 3, score: soft_taints },
    ScorePlugin { name: "NodeAffinity", weight: 2, score: preferred },
    ScorePlugin { name: "PodTopologySpread", weight: 2, score: spread },
    ScorePlugin { name: "InterPodAffinity", weight: 2, score: inter_pod_affinity },
    ScorePlugin { name: "NodeResourcesFit", weight: 1, score: fit },
    ScorePlugin { name: "NodeResourcesBalancedAllocation", weight: 1, score: balanced },
    ScorePlugin { name: "ImageLocality", weight: 1, score: images },
    ScorePlugin { name: "VolumeBinding", weight: 1, score: storage },
];

/// Returns the first candidate with the highest total score.
pub fn best<'a, 'b>(pod: &PodInfo, candidates: &'a [Candidate<'b>]) -> Option<&'a Candidate<'b>> {
    if candidates.len() < 2 {
        return candidates.first();
    }
    let mut totals = vec![0; candidates.len()];
    let weighted = ALL.iter().map(|score| (score, *pod.profile().weights.get(score.name).unwrap_or(&score.weight)));
    for (score, weight) in weighted.filter(|(_, weight)| *weight > 0) {
        let scores = (score.score)(pod, candidates);
        totals.iter_mut().zip(scores).for_each(|(total, node_score)| *total += weight * node_score);
    }
    let max = totals.iter().max()?;
    candidates.iter().zip(&totals).find_map(|(candidate, total)| (total == max).then_some(candidate))
}

fn soft_taints(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let untolerated = |candidate: &Candidate| {
        let soft = candidate.facts.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule");
        soft.filter(|taint| !pod.tolerations.iter().any(|t| tolerates(t, taint))).count() as i64
    };
    normalize(candidates.iter().map(untolerated)).into_iter().map(|share| 100 - share).collect()
}

fn preferred(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let affinity = pod.node_affinity.as_ref();
    let terms = affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_deref());
    let matched_weight = |candidate: &Candidate| {
        let matching_terms =
            terms.unwrap_or_default().iter().filter(|t| candidate.facts.as_affinity_node().matches(&t.preference));
        matching_terms.map(|term| i64::from(term.weight)).sum()
    };
    normalize(candidates.iter().map(matched_weight))
}

/// Normalizes numbers to percentages of the largest.
fn normalize(numbers: impl Iterator<Item = i64>) -> Vec<i64> {
    let numbers: Vec<i64> = numbers.collect();
    let max = numbers.iter().copied().max().unwrap_or(0).max(1);
    numbers.into_iter().map(|number| number * 100 / max).collect()
}

/// Prefers domains with fewer matching pods. The difference fades as the counts grow.
fn spread(_: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let raw_scores =
        candidates.first().map(|candidate| candidate.inter_pod.spread_scores(candidates)).unwrap_or_default();
    let (min, max) = bounds(raw_scores.iter().flatten().copied());
    let normalize_score = |raw_score: i64| if max == 0 { 100 } else { 100 * (max + min - raw_score) / max };
    raw_scores.into_iter().map(|raw_score| raw_score.map_or(0, normalize_score)).collect()
}

fn inter_pod_affinity(_: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let raw_scores: Vec<i64> =
        candidates.iter().map(|candidate| candidate.inter_pod.affinity_score(candidate.facts)).collect();
    let (worst, best) = bounds(raw_scores.iter().copied());
    // Matches kube-scheduler's floating-point truncation: 57 of 100 gives 56.
    let share = |raw_score: i64| 100.0 * ((raw_score - worst) as f64 / (best - worst).max(1) as f64);
    raw_scores.into_iter().map(|raw_score| share(raw_score) as i64).collect()
}

fn bounds(numbers: impl Iterator<Item = i64> + Clone) -> (i64, i64) {
    (numbers.clone().min().unwrap_or(0), numbers.max().unwrap_or(0))
}

/// Returns the weighted mean of the profile's resource scores, by default CPU and memory. Pods without requests count
/// with defaults. Skips resources that the node lacks and extended resources that the pod does not request.
fn fit(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let Fit { strategy, resources } = &pod.profile().fit;
    let is_shape = matches!(strategy, Strategy::Shape(_));
    let score_node = |Candidate { node, facts, .. }: &Candidate| {
        let (mut scores, mut weights) = (0, 0);
        for (resource, weight) in resources {
            let amounts = [&pod.requests, &node.requested, &facts.allocatable];
            let [requested, used, allocatable] = match resource {
                Resource::Cpu => {
                    [pod.non_zero_requests.milli_cpu, node.non_zero_requested.milli_cpu, facts.allocatable.milli_cpu]
                }
                Resource::Memory => {
                    [pod.non_zero_requests.memory, node.non_zero_requested.memory, facts.allocatable.memory]
                }
                Resource::EphemeralStorage => amounts.map(|amounts| amounts.ephemeral_storage),
                Resource::Extended(name) if !pod.requests.extended.contains_key(name) => continue,
                Resource::Extended(name) => {
                    amounts.map(|amounts| amounts.extended.get(name).copied().unwrap_or_default())
                }
            };
            // With a shape, kube-scheduler skips zero scores and rounds.
            let resource_score = (allocatable > 0).then(|| strategy.score(used.saturating_add(requested), allocatable));
            if let Some(resource_score) = resource_score.filter(|resource_score| !is_shape || *resource_score > 0) {
                (scores, weights) = (scores + resource_score * weight, weights + weight);
            }
        }
        (scores + if is_shape { weights / 2 } else { 0 }) / weights.max(1)
    };
    candidates.iter().map(score_node).collect()
}

/// Scores how the pod changes the balance of CPU and memory utilization: from 50 (much worse) through 75 (no change) to
/// 100 (much better). A pod that requests neither scores 0 everywhere.
fn balanced(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let requested = Compute { milli_cpu: pod.requests.milli_cpu, memory: pod.requests.memory };
    if requested == Compute::default() {
        return vec![0; candidates.len()];
    }
    let score_node = |Candidate { node, facts, .. }: &Candidate| {
        let used = Compute { milli_cpu: node.requested.milli_cpu, memory: node.requested.memory };
        let used_after = Compute {
            milli_cpu: used.milli_cpu.saturating_add(requested.milli_cpu),
            memory: used.memory.saturating_add(requested.memory),
        };
        (150 + balance(used_after, facts) - balance(used, facts)) / 2
    };
    candidates.iter().map(score_node).collect()
}

/// Returns 100 for equal CPU and memory utilization, and 50 if one is full and the other unused.
fn balance(used: Compute, facts: &NodeFacts) -> i64 {
    let share = |used: i64, allocatable: i64| (used as f64 / allocatable.max(1) as f64).min(1.0);
    let cpu = share(used.milli_cpu, facts.allocatable.milli_cpu);
    (100.0 - 50.0 * (cpu - share(used.memory, facts.allocatable.memory)).abs()) as i64
}

/// Scores how much of the pod's images a node already has. Small images hardly matter.
fn images(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    if candidates.first().is_none_or(|candidate| candidate.inter_pod.images.is_empty()) {
        return vec![0; candidates.len()];
    }
    const MIN_IMAGE_BYTES: i64 = 23 << 20;
    const MAX_IMAGE_BYTES: i64 = 1000 << 20;
    let containers = pod.images().count() as i64;
    let score_node = |Candidate { slot, inter_pod, .. }: &Candidate| {
        let sizes =
            inter_pod.images.iter().filter_map(|(share, sizes)| Some((*sizes.get(slot)? as f64 * share) as i64));
        100 * (sizes.fold(0, i64::saturating_add).clamp(MIN_IMAGE_BYTES, MAX_IMAGE_BYTES * containers)
            - MIN_IMAGE_BYTES)
            / (MAX_IMAGE_BYTES * containers - MIN_IMAGE_BYTES)
    };
    candidates.iter().map(score_node).collect()
}

fn storage(pod: &PodInfo, candidates: &[Candidate]) -> Vec<i64> {
    let unbound = pod.volumes.as_ref().filter(|volumes| !volumes.are_bound());
    candidates.iter().map(|candidate| unbound.map_or(0, |volumes| volumes.score(candidate.facts))).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::{inter_pod::InterPodState, snapshot::Snapshot};

    fn pod(spec: Value) -> PodInfo {
        let metadata = json!({"name": "p", "namespace": "d", "labels": {"app": "p"}});
        PodInfo::new(&Arc::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")))
    }

    fn requests(cpu: &str, memory: &str) -> Value {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        json!({"containers": [{"name": "c", "image": "r.example:80/i", "resources": resources}]})
    }

    /// Three nodes: one with a pod and half the memory, one with more soft taints, and one with an image and no zone.
    fn cluster() -> Snapshot {
        let mut snapshot = Snapshot::default();
        let soft_taint = |key: &str| json!({"key": key, "effect": "PreferNoSchedule"});
        let image = json!({"names": ["r.example:80/i:latest"], "sizeBytes": 850_000_000});
        for (name, memory, zone, taints, images) in [
            ("a", "8Gi", json!({"zone": "z"}), json!([soft_taint("k")]), json!([])),
            ("b", "16Gi", json!({"zone": "z"}), json!([soft_taint("k"), soft_taint("l")]), json!([])),
            ("c", "16Gi", json!({}), json!([]), json!([image])),
        ] {
            let status = json!({"allocatable": {"cpu": "4", "memory": memory, "pods": "9"}, "images": images});
            let node =
                json!({"metadata": {"name": name, "labels": zone}, "spec": {"taints": taints}, "status": status});
            let node = serde_json::from_value(node).expect("a node");
            snapshot.set_images(&node);
            snapshot.set_node(NodeFacts::new(&node));
        }
        let running = pod(requests("350m", "1Gi"));
        snapshot.set_pod(PodInfo { key: client::Key::new("d", "running"), node: Some("a".to_owned()), ..running });
        snapshot
    }

    #[test]
    fn scores_match_kube_scheduler() {
        let snapshot = cluster();
        let zone = |weight: i64, operator: &str| {
            let term = json!({"matchExpressions": [{"key": "zone", "operator": operator}]});
            json!({"weight": weight, "preference": term})
        };
        let preferences = json!([zone(100, "DoesNotExist"), zone(57, "Exists")]);
        let selector = json!({"matchLabels": {"app": "p"}});
        let preferred_term = |weight: i64, key: &str| {
            let term = json!({"labelSelector": selector, "topologyKey": key});
            json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": weight, "podAffinityTerm": term}]})
        };
        let mut rule = json!({"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"});
        rule["labelSelector"] = selector.clone();
        for (name, spec, expected) in [
            ("TaintToleration", json!({}), [50, 0, 100]),
            ("TaintToleration", json!({"tolerations": [{"operator": "Exists"}]}), [100; 3]),
            (
                "NodeAffinity",
                json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}}}),
                [57, 57, 100],
            ),
            ("PodTopologySpread", json!({}), [100; 3]),
            ("PodTopologySpread", json!({"topologySpreadConstraints": [rule]}), [100, 100, 0]),
            ("InterPodAffinity", json!({"affinity": {"podAffinity": preferred_term(7, "zone")}}), [100, 100, 0]),
            ("InterPodAffinity", json!({"affinity": {"podAntiAffinity": preferred_term(7, "zone")}}), [0, 0, 100]),
            // A container without requests counts as 100m and 200Mi.
            ("NodeResourcesFit", json!({"containers": [{"name": "c"}]}), [86, 97, 97]),
            ("NodeResourcesFit", requests("1", "1Gi"), [70, 84, 84]),
            ("NodeResourcesBalancedAllocation", json!({"containers": [{"name": "c"}]}), [0; 3]),
            ("NodeResourcesBalancedAllocation", requests("1500m", "2Gi"), [73, 68, 68]),
            ("ImageLocality", requests("1", "1Gi"), [0, 0, 25]),
            ("VolumeBinding", json!({}), [0; 3]),
        ] {
            let pod = pod(spec.clone());
            let inter_pod = InterPodState::for_pod(&pod, &snapshot).with_preferences(&pod, &snapshot);
            let candidates: Vec<Candidate> = snapshot
                .slots()
                .iter()
                .enumerate()
                .filter_map(|(slot, node)| {
                    Some(Candidate { slot, node, facts: node.facts.as_ref()?, inter_pod: &inter_pod })
                })
                .collect();
            let score = ALL.iter().find(|score| score.name == name).expect("a known plugin");
            assert_eq!((score.score)(&pod, &candidates), expected, "{name} {spec}");
        }
    }
}
