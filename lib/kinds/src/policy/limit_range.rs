//! LimitRanger: applies a namespace's LimitRange defaults to new pods and enforces its bounds.

use std::collections::BTreeMap;

use api::{
    json::{items, items_mut, object_mut, set_default, str_field},
    meta::{self, quantity::Quantity},
};
use serde_json::Value;

use crate::{
    built_in::core::resource_names::amounts,
    kind::Kind,
    policy::quota::{self, Amounts, pod_totals},
};

/// The annotation that records the applied defaults.
const LIMIT_RANGER_ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Iterates over the limit items of one type.
fn limits<'r>(ranges: &'r [Value], limit_type: &'static str) -> impl Iterator<Item = &'r Value> {
    ranges
        .iter()
        .flat_map(|range| items(&range["spec"], "limits"))
        .filter(move |limit| str_field(limit, "type") == limit_type)
}

/// Applies default requests and limits to a new pod's containers.
pub fn apply_defaults(ranges: &[Value], pod: &mut Value) {
    if ranges.is_empty() {
        return;
    }
    let defaults = [("requests", "defaultRequest"), ("limits", "default")].map(|(section, default_key)| {
        let mut merged: BTreeMap<&str, &Value> = BTreeMap::new();
        // Within a range the last item wins; across ranges, the first.
        for range in ranges {
            let declared = limits(std::slice::from_ref(range), "Container")
                .filter_map(|limit| limit.get(default_key)?.as_object());
            let range_defaults: BTreeMap<&str, &Value> =
                declared.flatten().map(|(name, amount)| (name.as_str(), amount)).collect();
            for (name, amount) in range_defaults {
                merged.entry(name).or_insert(amount);
            }
        }
        (section, merged)
    });
    let mut applied = Vec::new();
    for (list, container_kind) in [("containers", "container"), ("initContainers", "init container")] {
        for container in items_mut(&mut pod["spec"], list) {
            for (section, defaults) in &defaults {
                let is_set = |name: &str| container["resources"][section].get(name).is_some();
                let missing: Vec<(&str, &Value)> =
                    defaults.iter().filter(|(name, _)| !is_set(name)).map(|(name, amount)| (*name, *amount)).collect();
                if missing.is_empty() {
                    continue;
                }
                let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
                let kind = section.trim_end_matches('s');
                applied.push(format!(
                    "{} {kind} for {container_kind} {}",
                    names.join(", "),
                    str_field(container, "name")
                ));
                let resources = object_mut(object_mut(container, "resources"), section);
                missing.into_iter().for_each(|(name, amount)| set_default(resources, name, amount.clone()));
            }
        }
    }
    if !applied.is_empty() {
        meta::set_annotation(pod, LIMIT_RANGER_ANNOTATION, &format!("LimitRanger plugin set: {}", applied.join("; ")));
    }
}

/// Returns an object's LimitRange violations, in Kubernetes' wording.
pub fn limit_violations(ranges: &[Value], kind: &Kind, object: &Value) -> Vec<String> {
    let mut violations = Vec::new();
    let spec = &object["spec"];
    match (&*kind.group, &*kind.plural) {
        ("", "pods") => {
            for limit in limits(ranges, "Container") {
                for container in items(spec, "containers").iter().chain(items(spec, "initContainers")) {
                    let requested =
                        ["requests", "limits"].map(|section| quota::amounts(&container["resources"], section));
                    check(&mut violations, limit, &requested);
                }
            }
            for limit in limits(ranges, "Pod") {
                check(&mut violations, limit, &["requests", "limits"].map(|section| pod_totals(spec, section)));
            }
        }
        ("", "persistentvolumeclaims") => {
            let requests = quota::amounts(&spec["resources"], "requests");
            for limit in limits(ranges, "PersistentVolumeClaim") {
                // A claim's request is also its limit.
                check(&mut violations, limit, &[requests.clone(), requests.clone()]);
            }
        }
        _ => {}
    }
    violations
}

fn check(violations: &mut Vec<String>, limit: &Value, [requests, limits]: &[Amounts; 2]) {
    let limit_type = str_field(limit, "type");
    let is_claim = limit_type == "PersistentVolumeClaim";
    for (name, min) in amounts(limit, "min") {
        let prefix = format!("minimum {name} usage per {limit_type} is {min}");
        match (requests.get(name), limits.get(name)) {
            (None, _) => violations.push(format!("{prefix}.  No request is specified")),
            (Some(request), _) if *request < min => violations.push(format!("{prefix}, but request is {request}")),
            (_, Some(limit)) if *limit < min => violations.push(format!("{prefix}, but limit is {limit}")),
            _ => {}
        }
    }
    for (name, max) in amounts(limit, "max") {
        let prefix = format!("maximum {name} usage per {limit_type} is {max}");
        match (requests.get(name), limits.get(name)) {
            (Some(request), _) if is_claim && *request > max => {
                violations.push(format!("{prefix}, but request is {request}"))
            }
            (_, None) if is_claim => {}
            (_, None) => violations.push(format!("{prefix}.  No limit is specified")),
            (_, Some(limit)) if *limit > max => violations.push(format!("{prefix}, but limit is {limit}")),
            (Some(request), _) if *request > max => violations.push(format!("{prefix}, but request is {request}")),
            _ => {}
        }
    }
    for (name, ratio) in amounts(limit, "maxLimitRequestRatio") {
        let prefix = format!("{name} max limit to request ratio per {limit_type} is {ratio}, but");
        let positive_amount = |amounts: &Amounts| amounts.get(name).copied().filter(|amount| *amount > Quantity::ZERO);
        match (positive_amount(requests), positive_amount(limits)) {
            (Some(request), Some(limit)) => {
                let actual_ratio = limit.milli() as f64 / request.milli() as f64;
                if actual_ratio > ratio.milli() as f64 / 1000.0 {
                    violations.push(format!("{prefix} provided ratio is {actual_ratio:.6}"));
                }
            }
            (None, _) => violations.push(format!("{prefix} no request is specified or request is 0")),
            (_, None) => violations.push(format!("{prefix} no limit is specified or limit is 0")),
        }
    }
}

/// Returns whether LimitRanges apply to a kind.
pub fn applies_to(kind: &Kind) -> bool {
    kind.group.is_empty() && ["pods", "persistentvolumeclaims"].contains(&&*kind.plural)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::core;

    fn ranges(limits: Value) -> Vec<Value> {
        vec![json!({"spec": {"limits": limits}})]
    }

    #[test]
    fn applies_container_defaults() {
        let ranges = ranges(json!([{"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
            "defaultRequest": {"cpu": "100m"}}, {"type": "Pod", "max": {"cpu": "9"}}]));
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "a"},
            {"name": "b", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1", "memory": "1Mi"}}}]}});
        apply_defaults(&ranges, &mut pod);
        let containers = pod["spec"]["containers"].as_array().expect("a list");
        assert_eq!(
            containers[0]["resources"],
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m", "memory": "1Gi"}})
        );
        assert_eq!(containers[1]["resources"]["limits"], json!({"cpu": "1", "memory": "1Mi"}));
        let expected = "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a";
        assert_eq!(meta::annotation(&pod, LIMIT_RANGER_ANNOTATION), Some(expected));
    }

    #[test]
    fn last_item_of_first_range_wins() {
        let range = |cpus: [&str; 2]| {
            let limits = cpus.map(|cpu| json!({"type": "Container", "default": {"cpu": cpu}}));
            json!({"spec": {"limits": limits}})
        };
        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "a"}]}});
        apply_defaults(&[range(["1", "2"]), range(["3", "4"])], &mut pod);
        assert_eq!(pod["spec"]["containers"][0]["resources"], json!({"limits": {"cpu": "2"}}));
    }

    #[test]
    fn reports_violations() {
        let pod_with = |requests: Value, limits: Value| json!({"spec": {"containers": [{"name": "a", "resources": {"requests": requests, "limits": limits}}]}});
        let bounds = ranges(json!([{"type": "Container", "min": {"cpu": "100m"}, "max": {"cpu": "1"}}]));
        let ratio = ranges(json!([{"type": "Pod", "maxLimitRequestRatio": {"cpu": "2"}}]));
        let max = ranges(json!([{"type": "Pod", "max": {"cpu": "2"}}]));
        let mut with_overhead = pod_with(json!({"cpu": "2"}), json!({"cpu": "2"}));
        with_overhead["spec"]["overhead"] = json!({"cpu": "1"});
        for (ranges, pod, expected) in [
            (&bounds, pod_with(json!({"cpu": "100m"}), json!({"cpu": "1"})), vec![]),
            (
                &bounds,
                pod_with(json!({"cpu": "50m"}), json!({"cpu": "2"})),
                vec![
                    "minimum cpu usage per Container is 100m, but request is 50m",
                    "maximum cpu usage per Container is 1, but limit is 2",
                ],
            ),
            (
                &bounds,
                pod_with(json!({}), json!({})),
                vec![
                    "minimum cpu usage per Container is 100m.  No request is specified",
                    "maximum cpu usage per Container is 1.  No limit is specified",
                ],
            ),
            (&ratio, pod_with(json!({"cpu": "1"}), json!({"cpu": "2"})), vec![]),
            // The pod's overhead does not count towards the maximum.
            (&max, with_overhead, vec![]),
            (
                &ratio,
                pod_with(json!({"cpu": "1"}), json!({"cpu": "3"})),
                vec!["cpu max limit to request ratio per Pod is 2, but provided ratio is 3.000000"],
            ),
        ] {
            assert_eq!(limit_violations(ranges, core("pods"), &pod), expected, "{pod}");
        }
        let claim = json!({"spec": {"resources": {"requests": {"storage": "10Gi"}}}});
        let ranges = ranges(json!([{"type": "PersistentVolumeClaim", "max": {"storage": "5Gi"}}]));
        let violations = limit_violations(&ranges, core("persistentvolumeclaims"), &claim);
        assert_eq!(violations, ["maximum storage usage per PersistentVolumeClaim is 5Gi, but request is 10Gi"]);
    }
}
