//! Pod-level resources: aggregation over containers, defaulting and validation.

use std::collections::BTreeMap;

use api::{
    json::{items, object_mut, set_default},
    meta::quantity::Quantity,
    pod::is_sidecar,
    scheduling::pod_requests::{ContainerAmounts, pod_total},
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::built_in::core::resource_names::{amount, amounts, is_pod_resource};

type Amounts = BTreeMap<String, Quantity>;

/// Returns the containers' effective `requests` or `limits`.
pub fn container_totals(spec: &Value, key: &str) -> Amounts {
    let container_amounts = |container: &Value| ContainerAmounts {
        amounts: amounts(&container["resources"], key).map(|(name, amount)| (name.to_owned(), amount)).collect(),
        is_sidecar: is_sidecar(container["restartPolicy"].as_str()),
    };
    let (init, containers) = (items(spec, "initContainers").iter(), items(spec, "containers").iter());
    pod_total(init.map(container_amounts), containers.map(container_amounts), &Amounts::new(), &Amounts::new())
}

/// Fills in missing pod-level resources, if the pod sets any at all:
/// - A request defaults to the containers' total, or else to the pod-level limit.
/// - A limit defaults to the containers' total, but at least to the request, if every container has that limit.
/// - Huge pages that the pod does not mention default to the containers' total limit, as both request and limit.
pub fn default(spec: &mut Value) {
    if ["limits", "requests"].iter().all(|key| amounts(&spec["resources"], key).next().is_none()) {
        return;
    }
    let (requests, limits) = (container_totals(spec, "requests"), container_totals(spec, "limits"));
    let containers =
        || ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|list| items(spec, list));
    let mut common_limits = limits.clone();
    common_limits
        .retain(|name, _| containers().all(|container| amount(&container["resources"], "limits", name).is_some()));
    let resources = object_mut(spec, "resources");
    let fill = |resources: &mut Value, key: &str, name: &str, amount: Quantity| {
        if is_pod_resource(name) {
            set_default(object_mut(resources, key), name, amount.to_string());
        }
    };
    for (name, total) in limits {
        if is_huge_pages(&name) && amount(resources, "requests", &name).is_none() {
            fill(resources, "limits", &name, total);
        }
    }
    let pod_limits: Amounts = amounts(resources, "limits").map(|(name, limit)| (name.to_owned(), limit)).collect();
    for (name, request) in requests.into_iter().filter(|(name, _)| !is_huge_pages(name)).chain(pod_limits) {
        fill(resources, "requests", &name, request);
    }
    for (name, total) in common_limits {
        if let Some(request) = amount(resources, "requests", &name) {
            fill(resources, "limits", &name, request.max(total));
        }
    }
}

fn is_huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// Checks that pod-level resources cover the containers'.
pub fn check(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let pod_level = &spec["resources"];
    let requests = path.child("requests");
    for (name, needed) in container_totals(spec, "requests") {
        if let Some(amount) = amount(pod_level, "requests", &name).filter(|amount| needed > *amount) {
            let detail = format!("must be greater than or equal to aggregate container requests of {needed}");
            errors.invalid(&requests.key(&name), &amount.to_string().into(), &detail);
        }
    }
    for (name, needed) in container_totals(spec, "limits").into_iter().filter(|(name, _)| is_huge_pages(name)) {
        if let Some(limit) = amount(pod_level, "limits", &name).filter(|limit| needed > *limit) {
            let detail = format!("must cover the containers' total limit of {needed}");
            errors.invalid(&path.child("limits").key(&name), &limit.to_string().into(), &detail);
        }
    }
    // No container's limit may exceed the pod's.
    let container_list = path.child("containers");
    for (index, container) in items(spec, "containers").iter().enumerate() {
        for (name, limit) in amounts(&container["resources"], "limits") {
            if let Some(pod_limit) = amount(pod_level, "limits", name).filter(|pod_limit| limit > *pod_limit) {
                let detail = format!("must not exceed the pod's limit of {pod_limit}");
                errors.invalid(
                    &container_list.index(index).key(name).child("limits"),
                    &limit.to_string().into(),
                    &detail,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_resources_cover_containers() {
        let pod = |limits: Value, cpu: &str| json!({"resources": {"limits": limits}, "containers": [{"resources": {"requests": {"cpu": cpu}}}, {}]});
        let mut spec = pod(json!({"cpu": "1", "memory": "1Gi"}), "500m");
        default(&mut spec);
        assert_eq!(spec["resources"]["requests"], json!({"cpu": "500m", "memory": "1Gi"}));
        let mut errors = Errors::new();
        check(&mut errors, &Path::root("resources"), &spec);
        assert!(errors.causes.is_empty());
        spec["containers"][1] = json!({"resources": {"limits": {"cpu": "2"}, "requests": {"cpu": "2"}}});
        check(&mut errors, &Path::root("resources"), &spec);
        let fields: Vec<&str> = errors.causes.iter().map(|cause| &*cause.field).collect();
        assert_eq!(fields, ["resources.requests[cpu]", "resources.containers[1][cpu].limits"]);
    }
}
