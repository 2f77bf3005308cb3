//! Selects devices for a container. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::pod::is_sidecar;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use runtime::Edits;
use serde::{Deserialize, Serialize};

/// A container's allocation of one resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeviceAllocation {
    pub ids: Vec<String>,
    /// The container's own variables take precedence.
    pub env: BTreeMap<String, String>,
    pub edits: Edits,
    /// CDI device names.
    #[serde(rename = "named")]
    pub cdi_names: BTreeSet<String>,
    /// Whether the plugin requires `PreStartContainer`.
    #[serde(rename = "isAsked")]
    pub pre_start_required: bool,
}

/// A pod's allocations by container and resource.
pub type PodAllocations = BTreeMap<String, BTreeMap<String, DeviceAllocation>>;

/// The devices available to a container.
#[derive(Debug, Default, PartialEq)]
pub struct Candidates {
    /// Devices reusable from containers of the same pod that never run concurrently. Used first, so the pod stays
    /// within what the scheduler counted.
    pub reusable: Vec<String>,
    pub free: Vec<String>,
}

/// Computes the available devices. `others` are the allocations of other pods.
pub fn find_candidates<'a>(
    spec: &PodSpec,
    container: &str,
    resource: &str,
    healthy: impl Iterator<Item = &'a String>,
    allocations: &PodAllocations,
    others: &[PodAllocations],
) -> Candidates {
    let allocated_ids = |pod: &PodAllocations, overlaps: &dyn Fn(&str) -> bool| -> BTreeSet<String> {
        let allocation =
            pod.iter().filter(|(name, _)| overlaps(name)).filter_map(|(_, by_resource)| by_resource.get(resource));
        allocation.flat_map(|allocation| allocation.ids.iter().cloned()).collect()
    };
    let mut busy: BTreeSet<String> = others.iter().flat_map(|pod| allocated_ids(pod, &|_| true)).collect();
    busy.extend(allocated_ids(allocations, &|name| can_overlap(spec, container, name)));
    let owned_by_pod = allocated_ids(allocations, &|_| true);
    let (reusable, free) = healthy.filter(|id| !busy.contains(*id)).cloned().partition(|id| owned_by_pod.contains(id));
    Candidates { reusable, free }
}

/// Picks `count` devices, honoring the plugin's preference. Returns `None` if there are too few.
pub fn choose(candidates: &Candidates, count: usize, preferred: &[String]) -> Option<Vec<String>> {
    let is_available = |id: &&String| candidates.reusable.contains(id) || candidates.free.contains(id);
    let mut chosen: Vec<String> = Vec::with_capacity(count);
    for id in candidates.reusable.iter().chain(preferred.iter().filter(is_available)).chain(&candidates.free) {
        if chosen.len() < count && !chosen.contains(id) {
            chosen.push(id.clone());
        }
    }
    (chosen.len() == count).then_some(chosen)
}

/// Whether two containers of a pod can run concurrently. An init container overlaps only with earlier sidecars.
fn can_overlap(spec: &PodSpec, first: &str, second: &str) -> bool {
    let init_containers: Vec<&Container> = spec.init_containers.iter().flatten().collect();
    // The index of a run-to-completion init container; `None` for any other.
    let init_index = |name: &str| {
        let index = init_containers.iter().position(|container| container.name == name)?;
        (!is_sidecar(init_containers[index].restart_policy.as_deref())).then_some(index)
    };
    let start_order =
        |name: &str| init_containers.iter().position(|container| container.name == name).unwrap_or(usize::MAX);
    match (init_index(first), init_index(second)) {
        (None, None) => true,
        (Some(_), Some(_)) => first == second,
        (Some(index), None) => start_order(second) < index,
        (None, Some(index)) => start_order(first) < index,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_concurrent_containers_overlap() {
        let spec: PodSpec = serde_json::from_value(json!({
            "initContainers": [{"name": "first"}, {"name": "side", "restartPolicy": "Always"}, {"name": "second"}],
            "containers": [{"name": "main"}, {"name": "more"}],
        }))
        .expect("a spec");
        for (first, second, expected) in [
            ("main", "more", true),
            ("main", "side", true),
            ("main", "first", false),
            ("first", "second", false),
            ("first", "side", false),
            ("second", "side", true),
        ] {
            assert_eq!(
                (can_overlap(&spec, first, second), can_overlap(&spec, second, first)),
                (expected, expected),
                "{first} and {second}"
            );
        }
    }

    #[test]
    fn allocates_each_device_once() {
        let spec: PodSpec = serde_json::from_value(json!({
            "initContainers": [{"name": "first"}], "containers": [{"name": "main"}, {"name": "more"}],
        }))
        .expect("a spec");
        let allocated = |container: &str, resource: &str, ids: &[&str]| -> PodAllocations {
            let allocation = DeviceAllocation {
                ids: ids.iter().map(|id| (*id).to_owned()).collect(),
                ..DeviceAllocation::default()
            };
            [(container.to_owned(), [(resource.to_owned(), allocation)].into())].into()
        };
        let healthy: Vec<String> = ["0", "1", "2", "3", "4"].map(str::to_owned).into();
        let mut allocations = allocated("first", "v.com/gpu", &["3"]);
        allocations.extend(allocated("more", "v.com/gpu", &["4"]));
        let others = [allocated("main", "v.com/gpu", &["0"]), allocated("main", "v.com/nic", &["1"])];
        let found = find_candidates(&spec, "main", "v.com/gpu", healthy.iter(), &allocations, &others);
        assert_eq!(found, Candidates { reusable: vec!["3".to_owned()], free: vec!["1".to_owned(), "2".to_owned()] });
        let chosen = |count, preferred: &str| choose(&found, count, &[preferred.to_owned()]).map(|ids| ids.join(" "));
        assert_eq!(chosen(1, "2").as_deref(), Some("3"));
        assert_eq!(chosen(2, "2").as_deref(), Some("3 2"));
        assert_eq!(chosen(3, "0").as_deref(), Some("3 1 2"));
        assert_eq!(chosen(4, "2"), None);
    }
}
