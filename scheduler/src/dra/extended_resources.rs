//! Turns a pod's extended resources into the requests of a ResourceClaim, named as by kube-scheduler. Pure.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use api::{
    meta::quantity,
    pod::is_sidecar,
    scheduling::extended_resources::{CLAIM_ANNOTATION, DEVICE_CLASS_PREFIX, claim_name},
};
use client::object;
use k8s_openapi::{
    api::{
        core::v1::{ContainerExtendedResourceRequest, PodExtendedResourceClaimStatus},
        resource::v1::{DeviceClaim, DeviceClass, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use shared::{
    resources::Resources,
    views::pod::{Container, Pod},
};

/// The devices that a pod needs on a node without device plugins.
#[derive(Clone, Debug, Default)]
pub struct ExtendedResources {
    pub requests: Vec<ExtendedRequest>,
    /// Whether the pod's status names a claim already. That cannot be removed, so the pod needs one on any node.
    is_committed: bool,
    claim_metadata: ObjectMeta,
}

#[derive(Clone, Debug)]
pub struct ExtendedRequest {
    pub resource: String,
    name: String,
    class: String,
    count: i64,
    /// The containers that use these devices, one after the other.
    containers: Vec<String>,
}

impl ExtendedResources {
    pub fn new(pod: &Pod, classes: &[Arc<DeviceClass>]) -> ExtendedResources {
        let resources: BTreeSet<&String> =
            containers(pod).flat_map(|(container, _)| amounts(container)).map(|(name, _)| name).collect();
        let mut requests = Vec::new();
        for resource in resources {
            if let Some(class) = class_of(resource, classes) {
                requests.extend(requests_for(pod, resource, object::name(class)));
            }
        }
        requests.sort_by(|a, b| a.name.cmp(&b.name));
        let claim_metadata = ObjectMeta {
            name: Some(claim_name(object::name(pod), object::uid(pod))),
            namespace: pod.metadata.namespace.clone(),
            annotations: Some([(CLAIM_ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![OwnerReference {
                block_owner_deletion: None,
                ..object::controller_reference(pod)
            }]),
            ..ObjectMeta::default()
        };
        let is_committed = pod.status.as_ref().is_some_and(|status| status.extended_resource_claim_status.is_some());
        ExtendedResources { requests, is_committed, claim_metadata }
    }

    /// Whether the pod's status names a claim that can no longer be created. No node would start such a pod.
    pub fn has_lost_its_class(&self) -> bool {
        self.is_committed && self.requests.is_empty()
    }

    /// Whether a resource comes from DRA on a node. The node's own amount, as that of a device plugin, takes precedence.
    pub fn provides(&self, resource: &str, allocatable: &Resources) -> bool {
        let is_on_node = allocatable.extended.get(resource).is_some_and(|amount| *amount > 0);
        (self.is_committed || !is_on_node) && self.requests.iter().any(|request| request.resource == resource)
    }

    pub fn on_node(&self, allocatable: &Resources) -> ExtendedResources {
        let mut on_node = self.clone();
        on_node.requests.retain(|request| self.provides(&request.resource, allocatable));
        on_node
    }

    /// The claim to create, if any.
    pub fn claim(&self) -> Option<Arc<ResourceClaim>> {
        let request = |request: &ExtendedRequest| {
            let exactly = ExactDeviceRequest {
                device_class_name: request.class.clone(),
                count: Some(request.count),
                ..ExactDeviceRequest::default()
            };
            DeviceRequest { name: request.name.clone(), exactly: Some(exactly), first_available: None }
        };
        let devices =
            Some(DeviceClaim { requests: Some(self.requests.iter().map(request).collect()), ..DeviceClaim::default() });
        let claim = ResourceClaim {
            metadata: self.claim_metadata.clone(),
            spec: Some(ResourceClaimSpec { devices }),
            status: None,
        };
        (!self.requests.is_empty()).then(|| Arc::new(claim))
    }

    /// Tells the node which container gets which devices.
    pub fn pod_status(&self) -> Option<PodExtendedResourceClaimStatus> {
        let resource_claim_name = self.claim_metadata.name.clone().filter(|_| !self.requests.is_empty())?;
        let mappings = self.requests.iter().flat_map(|request| {
            request.containers.iter().map(|container| ContainerExtendedResourceRequest {
                container_name: container.clone(),
                request_name: request.name.clone(),
                resource_name: request.resource.clone(),
            })
        });
        Some(PodExtendedResourceClaimStatus { resource_claim_name, request_mappings: mappings.collect() })
    }
}

/// Of several classes with one `extendedResourceName`, the newest counts, and then the first by name.
fn class_of<'a>(resource: &str, classes: &'a [Arc<DeviceClass>]) -> Option<&'a DeviceClass> {
    let matching = classes.iter().map(Arc::as_ref).filter(|class| {
        let explicit = class.spec.as_ref().and_then(|spec| spec.extended_resource_name.as_deref());
        explicit == Some(resource) || resource.strip_prefix(DEVICE_CLASS_PREFIX) == Some(object::name(*class))
    });
    matching
        .max_by_key(|class| (class.metadata.creation_timestamp.as_ref().map(|at| at.0), Reverse(object::name(*class))))
}

/// Each long-running container gets a request. An init container borrows those of the containers that start after it,
/// and all init containers share one more request for what they still lack.
fn requests_for(pod: &Pod, resource: &str, class: &str) -> Vec<ExtendedRequest> {
    let mut requests: Vec<ExtendedRequest> = Vec::new();
    let mut shortfalls = Vec::new();
    let all: Vec<_> = containers(pod).enumerate().collect();
    for (index, (container, runs_to_completion)) in all.into_iter().rev() {
        let found = amounts(container).enumerate().find(|(_, (name, count))| *name == resource && *count > 0);
        let Some((position, (_, count))) = found else { continue };
        let mut own = ExtendedRequest {
            resource: resource.to_owned(),
            name: format!("container-{index}-request-{position}"),
            class: class.to_owned(),
            count,
            containers: vec![container.name.clone()],
        };
        if !runs_to_completion {
            requests.insert(0, own);
            continue;
        }
        for later in &mut requests {
            if own.count > 0 {
                later.containers.push(container.name.clone());
                own.count -= later.count;
            }
        }
        if own.count > 0 {
            shortfalls.push(own);
        }
    }
    let containers = shortfalls.iter().flat_map(|request| request.containers.clone()).collect();
    requests.extend(
        shortfalls
            .into_iter()
            .max_by_key(|request| request.count)
            .map(|largest| ExtendedRequest { containers, ..largest }),
    );
    requests
}

/// In the order in which they start, each with whether it ends before the next starts.
fn containers(pod: &Pod) -> impl Iterator<Item = (&Container, bool)> {
    pod.spec.iter().flat_map(|spec| {
        let init = spec
            .init_containers
            .iter()
            .flatten()
            .map(|container| (container, !is_sidecar(container.restart_policy.as_deref())));
        init.chain(spec.containers.iter().map(|container| (container, false)))
    })
}

/// A container's requests, ordered by name.
fn amounts(container: &Container) -> impl Iterator<Item = (&String, i64)> {
    let lists = container.resources.iter().flat_map(|resources| &resources.requests);
    lists.flat_map(|list| list.iter()).map(|(name, amount)| (name, quantity::units(amount)))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn init_containers_reuse_devices_and_device_plugins_take_precedence() {
        let container =
            |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"v.com/gpu": count}}});
        let mut init = [container("a", "1"), container("sidecar", "1"), container("b", "4"), container("c", "3")];
        init[1]["restartPolicy"] = "Always".into();
        let pod =
            from_value(json!({"spec": {"initContainers": init, "containers": [container("main", "2")]}})).unwrap();
        let class =
            from_value(json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "v.com/gpu"}})).unwrap();
        let extended = ExtendedResources::new(&pod, &[Arc::new(class)]);
        let describe =
            |request: &ExtendedRequest| format!("{} {} {}", request.name, request.count, request.containers.join(","));
        let described: Vec<String> = extended.requests.iter().map(describe).collect();
        assert_eq!(
            described,
            ["container-1-request-0 1 sidecar,a", "container-2-request-0 2 c,b", "container-4-request-0 2 main,c,b"]
        );
        for (amount, needs_claim) in [(0, true), (1, false)] {
            let allocatable = Resources { extended: [("v.com/gpu".to_owned(), amount)].into(), ..Resources::default() };
            assert_eq!(extended.on_node(&allocatable).claim().is_some(), needs_claim);
        }
        assert!(ExtendedResources::new(&pod, &[]).claim().is_none());
    }
}
