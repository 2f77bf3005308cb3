//! Computes pod resource requests and parses node capacity. Pure.

use std::collections::BTreeMap;

use api::{
    meta::quantity::Quantity as Amount,
    pod::is_sidecar,
    scheduling::pod_requests::{Amounts, ContainerAmounts, pod_total},
};
use k8s_openapi::{api::core::v1 as full, apimachinery::pkg::api::resource::Quantity};

use crate::views::pod::{Compute, Pod, ResourceList, ResourceRequirements};

/// Resource amounts as integers: millicores, bytes, and whole units of extended resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    pub extended: BTreeMap<String, i64>,
}

/// kube-scheduler's non-zero defaults for a container without requests.
const NON_ZERO_DEFAULTS: Compute = Compute { milli_cpu: 100, memory: 200 << 20 };

fn requests(resources: Option<&ResourceRequirements>) -> Resources {
    let list = resources.and_then(|resources| resources.requests.as_ref());
    Resources::from_quantities(list.into_iter().flat_map(ResourceList::iter))
}

fn full_requests(resources: Option<&full::ResourceRequirements>) -> Resources {
    Resources::parse(resources.and_then(|resources| resources.requests.as_ref()))
}

fn container_amounts(amounts: Resources, restart_policy: Option<&str>) -> ContainerAmounts<Resources> {
    ContainerAmounts { amounts, is_sidecar: is_sidecar(restart_policy) }
}

impl Resources {
    pub fn parse(list: Option<&BTreeMap<String, Quantity>>) -> Resources {
        Resources::from_quantities(list.into_iter().flatten())
    }

    fn from_quantities<'a>(quantities: impl Iterator<Item = (&'a String, &'a Quantity)>) -> Resources {
        let mut out = Resources::default();
        for (name, amount) in quantities {
            match name.as_str() {
                "cpu" => out.milli_cpu = parse(amount).milli(),
                "memory" => out.memory = parse(amount).units(),
                "ephemeral-storage" => out.ephemeral_storage = parse(amount).units(),
                "pods" => {}
                other => drop(out.extended.insert(other.to_owned(), parse(amount).units())),
            }
        }
        out
    }

    /// Returns a pod's effective requests: the maximum of its spec, its allocated resources and its actual resources.
    pub fn of_pod(pod: &Pod) -> Resources {
        Resources::sum_containers(pod, requests)
    }

    /// Returns a pod's requests for scoring, with defaults for containers that set none.
    pub fn non_zero_requests(pod: &Pod) -> Compute {
        let pod_level = pod.spec.as_ref().and_then(|spec| spec.resources.as_deref());
        let requested = Resources::sum_containers(pod, |resources| {
            let is_set = |name: &str| {
                let mut lists = [pod_level, resources].into_iter().filter_map(|resources| resources?.requests.as_ref());
                lists.any(|list| list.get(name).is_some())
            };
            let mut requested = requests(resources);
            if !is_set("cpu") {
                requested.milli_cpu = NON_ZERO_DEFAULTS.milli_cpu;
            }
            if !is_set("memory") {
                requested.memory = NON_ZERO_DEFAULTS.memory;
            }
            requested
        });
        Compute { milli_cpu: requested.milli_cpu, memory: requested.memory }
    }

    /// Sums a pod's resources, with `per_container` giving the amount of each container.
    fn sum_containers(pod: &Pod, per_container: impl Fn(Option<&ResourceRequirements>) -> Resources) -> Resources {
        let Some(spec) = &pod.spec else { return Resources::default() };
        let amounts_of = |c: &crate::views::pod::Container| {
            container_amounts(per_container(c.resources.as_ref()), c.restart_policy.as_deref())
        };
        let init = spec.init_containers.iter().flatten().map(amounts_of);
        let mut minimum = requests(spec.resources.as_deref());
        let status = pod.status.iter();
        let reported = status
            .flat_map(|status| [status.allocated_resources, status.resources.and_then(|actual| actual.requests)])
            .flatten();
        for Compute { milli_cpu, memory } in reported {
            minimum.raise_to(&Resources { milli_cpu, memory, ..Resources::default() });
        }
        pod_total(init, spec.containers.iter().map(amounts_of), &minimum, &Resources::parse(spec.overhead.as_ref()))
    }

    /// Like `of_pod`, for the API's Pod type instead of the compact one in [`crate::views`].
    pub fn of_full_pod(pod: &full::Pod) -> Resources {
        let mut minimum = Resources::default();
        if let Some(status) = &pod.status {
            minimum.raise_to(&Resources::parse(status.allocated_resources.as_ref()));
            minimum.raise_to(&full_requests(status.resources.as_ref()));
        }
        pod.spec.as_ref().map(|spec| Resources::of_spec(spec, minimum)).unwrap_or_default()
    }

    /// Returns the requests of a pod spec, raised to at least `minimum`.
    pub fn of_spec(spec: &full::PodSpec, mut minimum: Resources) -> Resources {
        let amounts_of =
            |c: &full::Container| container_amounts(full_requests(c.resources.as_ref()), c.restart_policy.as_deref());
        let init = spec.init_containers.iter().flatten().map(amounts_of);
        minimum.raise_to(&full_requests(spec.resources.as_ref()));
        pod_total(init, spec.containers.iter().map(amounts_of), &minimum, &Resources::parse(spec.overhead.as_ref()))
    }

    /// Whether CPU or memory, the resizable resources, is less than in `other`.
    pub fn is_less_than(&self, other: &Resources) -> bool {
        self.milli_cpu < other.milli_cpu || self.memory < other.memory
    }

    pub fn subtract(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_sub);
    }

    fn combine(&mut self, other: &Resources, operation: fn(i64, i64) -> i64) {
        self.milli_cpu = operation(self.milli_cpu, other.milli_cpu);
        self.memory = operation(self.memory, other.memory);
        self.ephemeral_storage = operation(self.ephemeral_storage, other.ephemeral_storage);
        for (name, amount) in &other.extended {
            let current = self.extended.entry(name.clone()).or_default();
            *current = operation(*current, *amount);
        }
    }
}

impl Amounts for Resources {
    fn add(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_add);
    }

    fn raise_to(&mut self, other: &Resources) {
        self.combine(other, i64::max);
    }
}

/// Parses a quantity that the API server has validated.
pub fn parse(amount: &Quantity) -> Amount {
    amount.0.parse().unwrap_or(Amount::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_max_of_init_and_main_containers() {
        let requesting = |cpu: &str| serde_json::json!({"requests": {"cpu": cpu, "memory": "1Mi"}});
        let cases = [
            (
                serde_json::json!({"containers": [{"name": "a", "resources": requesting("100m")}, {"name": "b", "resources": requesting("0.2")}]}),
                300,
            ),
            (
                serde_json::json!({"containers": [{"name": "a", "resources": requesting("100m")}],
                    "initContainers": [{"name": "i", "resources": requesting("1")}, {"name": "j", "resources": requesting("500m")}]}),
                1000,
            ),
            (
                serde_json::json!({"containers": [{"name": "a", "resources": requesting("100m")}],
                    "initContainers": [{"name": "s", "restartPolicy": "Always", "resources": requesting("50m")}, {"name": "i", "resources": requesting("200m")}]}),
                250,
            ),
            (
                serde_json::json!({"containers": [{"name": "a", "resources": requesting("100m")}], "overhead": {"cpu": "10m"},
                    "initContainers": [{"name": "s", "restartPolicy": "Always", "resources": requesting("50m")}]}),
                160,
            ),
            (
                serde_json::json!({"containers": [{"name": "a", "resources": requesting("100m")}, {"name": "b"}], "overhead": {"cpu": "10m"},
                    "resources": {"requests": {"cpu": "2"}}}),
                2010,
            ),
        ];
        for (spec, milli_cpu) in cases {
            assert_eq!(milli_cpu_of(serde_json::json!({"spec": spec})), milli_cpu, "{spec}");
        }
    }

    /// Returns a pod's millicores, and checks that the compact and full types agree.
    fn milli_cpu_of(pod: serde_json::Value) -> i64 {
        let full_pod = serde_json::from_value(pod.clone()).expect("a full Pod");
        let found = Resources::of_pod(&serde_json::from_value(pod).expect("a pod"));
        assert_eq!(Resources::of_full_pod(&full_pod), found);
        found.milli_cpu
    }

    #[test]
    fn resizing_pod_uses_max_of_spec_and_status() {
        // Requested, allocated and actual CPU.
        for ([requested, allocated, actual], effective) in
            [(["1", "1", "1"], 1100), (["3", "1", "1"], 3100), (["1", "2", "1"], 2100), (["1", "1", "4"], 4100)]
        {
            let container = serde_json::json!({"name": "a", "resources": {"requests": {"cpu": requested}}});
            let pod = serde_json::json!({"spec": {"containers": [container], "overhead": {"cpu": "100m"}},
                "status": {"allocatedResources": {"cpu": allocated}, "resources": {"requests": {"cpu": actual}}}});
            assert_eq!(milli_cpu_of(pod), effective, "{requested} {allocated} {actual}");
        }
    }
}
