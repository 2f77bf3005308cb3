//! Merges `matchLabelKeys` and `mismatchLabelKeys` into label selectors at pod creation, so that later label changes do
//! not alter them.

use api::{
    json::{get, items, items_mut, member},
    meta,
};
use serde_json::{Map, Value, json};

pub fn merge_into_selectors(object: &mut Value) {
    let is_used =
        ["affinity", "topologySpreadConstraints"].iter().any(|key| get(member(object, "spec"), key).is_some());
    let Some(labels) = meta::labels(object).filter(|_| is_used).cloned() else { return };
    let Some(spec) = object.get_mut("spec") else { return };
    for affinity_kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = spec.get_mut("affinity").and_then(|affinity| affinity.get_mut(affinity_kind)) else {
            continue;
        };
        for term in items_mut(affinity, "requiredDuringSchedulingIgnoredDuringExecution") {
            merge_term(term, &labels);
        }
        for preferred in items_mut(affinity, "preferredDuringSchedulingIgnoredDuringExecution") {
            preferred.get_mut("podAffinityTerm").into_iter().for_each(|term| merge_term(term, &labels));
        }
    }
    for constraint in items_mut(spec, "topologySpreadConstraints") {
        merge_term(constraint, &labels);
    }
}

fn merge_term(term: &mut Value, labels: &Map<String, Value>) {
    for (keys, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        let requirements = |key: &Value| {
            let value = labels.get(key.as_str()?)?;
            Some(json!({"key": key, "operator": operator, "values": [value]}))
        };
        let requirements: Vec<Value> = items(term, keys).iter().filter_map(requirements).collect();
        // Leave a null selector as it is, so that it still matches nothing.
        let Some(selector) = term.get_mut("labelSelector").and_then(Value::as_object_mut) else { return };
        if requirements.is_empty() {
            continue;
        }
        if let Some(expressions) = selector.entry("matchExpressions").or_insert_with(|| json!([])).as_array_mut() {
            expressions.extend(requirements);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_pod_labels_into_selectors() {
        let term = json!({"labelSelector": {"matchLabels": {"app": "a"}}, "matchLabelKeys": ["version", "absent"],
            "mismatchLabelKeys": ["team"]});
        let without_selector = json!({"matchLabelKeys": ["version"]});
        let mut pod = json!({"metadata": {"labels": {"version": "2", "team": "x"}}, "spec": {
            "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term, without_selector],
                "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]}},
            "topologySpreadConstraints": [term]}});
        merge_into_selectors(&mut pod);
        let expected = json!([{"key": "version", "operator": "In", "values": ["2"]},
            {"key": "team", "operator": "NotIn", "values": ["x"]}]);
        let affinity = &pod["spec"]["affinity"]["podAntiAffinity"];
        let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
        let preferred = &affinity["preferredDuringSchedulingIgnoredDuringExecution"][0]["podAffinityTerm"];
        for term in [&required[0], preferred, &pod["spec"]["topologySpreadConstraints"][0]] {
            assert_eq!(term["labelSelector"]["matchExpressions"], expected);
        }
        assert_eq!(required[1], without_selector);
    }
}
