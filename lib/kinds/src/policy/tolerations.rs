//! The rules of the PodTolerationRestriction and ExtendedResourceToleration admission plugins. They follow Kubernetes'
//! `pkg/util/tolerations`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use api::{
    json::{items, object_mut},
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::MEMORY_PRESSURE_TAINT,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{built_in::core::pod::qos_class, rules};

/// Unknown fields are errors, because a misspelled field would widen a whitelist.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Toleration {
    #[serde(skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    operator: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    value: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    effect: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    toleration_seconds: Option<i64>,
}

impl Toleration {
    fn no_schedule(key: &str) -> Toleration {
        Toleration { key: key.into(), operator: "Exists".into(), effect: "NoSchedule".into(), ..Toleration::default() }
    }

    fn time_limit(&self) -> Option<i64> {
        self.toleration_seconds.filter(|_| self.effect == "NoExecute")
    }

    /// Whether this tolerates everything that `other` does.
    fn is_superset(&self, other: &Toleration) -> bool {
        let covers_key = self.key == other.key || self.key.is_empty() && self.operator == "Exists";
        let covers_effect = self.effect == other.effect || self.effect.is_empty();
        let limit = self.time_limit();
        let covers_time = limit.is_none_or(|limit| other.toleration_seconds.is_some_and(|seconds| seconds <= limit));
        let covers_value = match self.operator.as_str() {
            "" | "Equal" => other.operator == "Equal" && other.value == self.value,
            operator => operator == "Exists",
        };
        self == other || covers_key && covers_effect && covers_time && covers_value
    }
}

/// Validates tolerations as those of a pod. The error starts with `field`.
pub fn validate(field: &str, tolerations: &[Toleration]) -> Result<(), String> {
    let mut errors = Errors::new();
    let text = json!(tolerations).to_string();
    let _ = rules::check_as_field(&mut errors, &Path::root(field), "io.k8s.api.core.v1.PodSpec", "tolerations", &text);
    errors.causes.first().map_or(Ok(()), |cause| Err(cause.to_string()))
}

/// Adds `defaults` to a pod, and the toleration of memory pressure unless the pod is BestEffort. Drops the tolerations
/// that this makes redundant.
pub fn add_defaults(pod: &mut Value, defaults: &[Toleration]) -> serde_json::Result<()> {
    let mut added = defaults.to_vec();
    if qos_class(&pod["spec"]) != "BestEffort" {
        added.push(Toleration::no_schedule(MEMORY_PRESSURE_TAINT));
    }
    if !added.is_empty() {
        let merged = without_redundant(&[of_pod(pod)?, added].concat());
        object_mut(pod, "spec")["tolerations"] = json!(merged);
    }
    Ok(())
}

/// Whether a whitelist covers all of a pod's tolerations. An empty whitelist covers all.
pub fn is_whitelisted(pod: &Value, whitelist: &[Toleration]) -> serde_json::Result<bool> {
    let is_covered = |toleration: &Toleration| whitelist.iter().any(|allowed| allowed.is_superset(toleration));
    Ok(whitelist.is_empty() || of_pod(pod)?.iter().all(is_covered))
}

/// Lets a pod tolerate the taints that are named after the extended resources that it requests.
pub fn add_for_extended_resources(pod: &mut Value) -> serde_json::Result<()> {
    let containers = items(&pod["spec"], "containers").iter().chain(items(&pod["spec"], "initContainers"));
    let requests = containers.filter_map(|container| container["resources"]["requests"].as_object());
    let requested = requests.flat_map(|amounts| amounts.keys());
    let extended: BTreeSet<&String> = requested.filter(|name| names::extended_resource(name).is_empty()).collect();
    if extended.is_empty() {
        return Ok(());
    }
    let mut tolerations = of_pod(pod)?;
    let existing: BTreeSet<Toleration> = tolerations.iter().cloned().collect();
    let needed = extended.into_iter().map(|name| Toleration::no_schedule(name));
    tolerations.extend(needed.filter(|toleration| !existing.contains(toleration)));
    object_mut(pod, "spec")["tolerations"] = json!(tolerations);
    Ok(())
}

fn of_pod(pod: &Value) -> serde_json::Result<Vec<Toleration>> {
    items(&pod["spec"], "tolerations").iter().map(Toleration::deserialize).collect()
}

/// Drops each toleration that a kept earlier one or a different later one covers, as `MergeTolerations` does. That
/// compares all pairs, which a pod with many tolerations would make too slow.
fn without_redundant(all: &[Toleration]) -> Vec<Toleration> {
    let mut later = SupersetIndex::default();
    let mut candidates = Vec::new();
    for toleration in all.iter().rev() {
        if !later.has_other_superset(toleration) {
            candidates.push(toleration);
        }
        later.insert(toleration);
    }
    let mut earlier = SupersetIndex::default();
    let mut seen = BTreeSet::new();
    let mut kept = Vec::new();
    for toleration in candidates.into_iter().rev() {
        if !earlier.has_other_superset(toleration) && seen.insert(toleration) {
            earlier.insert(toleration);
            kept.push(toleration.clone());
        }
    }
    kept
}

/// The taints that a toleration matches. Tolerations of one scope cover the same others, but for their time limits.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Scope<'a> {
    key: &'a str,
    effect: &'a str,
    /// `None` for the operator `Exists`.
    value: Option<&'a str>,
}

/// Holds the two longest-lasting distinct tolerations of each scope: one may equal the toleration that is looked up.
#[derive(Default)]
struct SupersetIndex<'a>(BTreeMap<Scope<'a>, Vec<&'a Toleration>>);

impl<'a> SupersetIndex<'a> {
    fn insert(&mut self, toleration: &'a Toleration) {
        let value = match toleration.operator.as_str() {
            "" | "Equal" => Some(toleration.value.as_str()),
            "Exists" => None,
            _ => return,
        };
        let longest = self.0.entry(Scope { key: &toleration.key, effect: &toleration.effect, value }).or_default();
        if !longest.contains(&toleration) {
            longest.push(toleration);
            longest.sort_by_key(|it| it.time_limit().map(Reverse));
            longest.truncate(2);
        }
    }

    fn has_other_superset(&self, toleration: &'a Toleration) -> bool {
        let key = toleration.key.as_str();
        let keys_and_values = [(key, Some(toleration.value.as_str())), (key, None), ("", None)];
        let effects = [toleration.effect.as_str(), ""];
        let scopes =
            keys_and_values.into_iter().flat_map(|(key, value)| effects.map(|effect| Scope { key, effect, value }));
        let mut others = scopes.filter_map(|scope| self.0.get(&scope)).flatten();
        others.any(|other| *other != toleration && other.is_superset(toleration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitelist_must_cover_key_effect_time_and_value() {
        let for_seconds =
            |seconds: i64| json!({"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        let equal = |value: &str| json!({"key": "a", "operator": "Equal", "value": value});
        for (allowed, toleration, expected) in [
            (json!({"operator": "Exists"}), equal("1"), true),
            (json!({"key": "b", "operator": "Exists"}), equal("1"), false),
            (json!({"key": "a", "value": "1"}), equal("1"), true),
            (equal("1"), equal("2"), false),
            (equal("1"), json!({"key": "a", "operator": "Exists"}), false),
            (json!({"operator": "Exists", "effect": "NoSchedule"}), equal("1"), false),
            (for_seconds(10), for_seconds(5), true),
            (for_seconds(10), for_seconds(11), false),
            (for_seconds(10), json!({"operator": "Exists", "effect": "NoExecute"}), false),
        ] {
            let pod = json!({"spec": {"tolerations": [toleration]}});
            let whitelist = [Toleration::deserialize(&allowed).unwrap()];
            assert_eq!(is_whitelisted(&pod, &whitelist).unwrap(), expected, "{allowed} {pod}");
        }
    }

    /// A transcription of `MergeTolerations`.
    fn merge_by_pairs(all: &[Toleration]) -> Vec<Toleration> {
        let mut kept: Vec<Toleration> = Vec::new();
        for (index, toleration) in all.iter().enumerate() {
            let later = all[index + 1..].iter().filter(|other| *other != toleration);
            if !kept.iter().chain(later).any(|other| other.is_superset(toleration)) {
                kept.push(toleration.clone());
            }
        }
        kept
    }

    #[test]
    fn merge_equals_comparison_of_all_pairs() {
        let mut state: u64 = 1;
        let mut pick = |count: usize| {
            // Knuth's linear congruential generator.
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(state >> 33).unwrap() % count
        };
        for round in 0..5000 {
            let random = |_| Toleration {
                key: ["", "a", "a", "b"][pick(4)].into(),
                operator: ["", "Equal", "Exists", "Gt"][pick(4)].into(),
                value: ["", "1"][pick(2)].into(),
                effect: ["", "NoSchedule", "NoExecute", "NoExecute"][pick(4)].into(),
                toleration_seconds: [None, Some(1), Some(2), Some(3)][pick(4)],
            };
            let all: Vec<Toleration> = (0..round % 24).map(random).collect();
            assert_eq!(without_redundant(&all), merge_by_pairs(&all), "{all:?}");
        }
    }

    /// Comparing all pairs would take minutes.
    #[test]
    fn merges_as_many_tolerations_as_fit_into_a_request() {
        let all: Vec<Toleration> = (0..100_000).map(|index| Toleration::no_schedule(&index.to_string())).collect();
        assert_eq!(without_redundant(&all).len(), all.len());
    }

    #[test]
    fn defaults_replace_redundant_tolerations() {
        let wide = json!({"key": "a", "operator": "Exists"});
        let other = json!({"key": "b"});
        let mut pod = json!({"spec": {"tolerations": [{"key": "a", "value": "1"}, other, other]}});
        add_defaults(&mut pod, &[Toleration::deserialize(&wide).unwrap()]).unwrap();
        assert_eq!(pod["spec"]["tolerations"], json!([other, wide]));
    }
}
