//! The Node authorizer's graph: the Secrets, ConfigMaps, ServiceAccounts, claims and registries of each node's pods.

use std::collections::HashSet;

use api::{
    json::str_field, pod::ephemeral_claim_name, util::registries_config::split_registry,
    well_known::MIRROR_POD_ANNOTATION,
};
use kinds::catalog::core;
use serde::Deserialize;
use serde_json::Value;
use store::KeyValue;

use crate::{
    storage::{self, keys},
    util::multimap::MultiMap,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReferenceKind {
    Secret,
    ConfigMap,
    ServiceAccount,
    /// A PersistentVolumeClaim.
    Claim,
    /// A ResourceClaim.
    DeviceClaim,
    /// The registry of an image. It has no namespace.
    Registry,
}

/// An object that a pod or an Ingress references.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReferencedObject {
    pub kind: ReferenceKind,
    pub namespace: String,
    pub name: String,
}

impl ReferencedObject {
    pub fn secret(namespace: &str, name: &str) -> ReferencedObject {
        ReferencedObject { kind: ReferenceKind::Secret, namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub fn registry(name: &str) -> ReferencedObject {
        ReferencedObject { kind: ReferenceKind::Registry, namespace: String::new(), name: name.to_owned() }
    }
}

/// The references of each node's pods.
#[derive(Debug, Default)]
pub struct NodeGraph(MultiMap<String, ReferencedObject>);

impl storage::index::Index for NodeGraph {
    const LOGS_UNDECODABLE: bool = false;

    fn ranges() -> Vec<keys::Range> {
        vec![keys::collection(core("pods"), "")]
    }

    fn add(&mut self, pod: &KeyValue) {
        self.add_pod(&pod.value);
    }

    fn remove(&mut self, pod: &KeyValue) {
        self.remove_pod(&pod.value);
    }

    fn is_same(old: &KeyValue, new: &KeyValue) -> bool {
        is_same(old, new)
    }
}

impl NodeGraph {
    /// Whether a pod bound to the node refers to the object.
    pub fn has(&self, node: &str, reference: &ReferencedObject) -> bool {
        self.0.contains(node, reference)
    }

    fn add_pod(&mut self, pod: &[u8]) {
        let Some((node, references)) = node_and_references(pod) else { return };
        for reference in references {
            self.0.add(node.clone(), reference);
        }
    }

    fn remove_pod(&mut self, pod: &[u8]) {
        let Some((node, references)) = node_and_references(pod) else { return };
        for reference in references {
            self.0.remove(&node, &reference);
        }
    }
}

/// The pod fields that can change its references: the node, images, ephemeral containers and generated claim names.
#[derive(Default, PartialEq, Deserialize)]
struct ReferenceFields {
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    resource_claim_statuses: Value,
    extended_resource_claim_status: Value,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    node_name: String,
    init_containers: Option<Vec<Container>>,
    containers: Option<Vec<Container>>,
    ephemeral_containers: Value,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct Container {
    image: Option<String>,
}

/// Whether an update leaves the references unchanged, as most status updates do.
fn is_same(old: &KeyValue, new: &KeyValue) -> bool {
    let parse = |kv: &KeyValue| serde_json::from_slice::<ReferenceFields>(&kv.value).unwrap_or_default();
    parse(old) == parse(new)
}

/// Returns a bound pod's node and its distinct references.
fn node_and_references(pod: &[u8]) -> Option<(String, Vec<ReferencedObject>)> {
    let pod: Value = serde_json::from_slice(pod).ok()?;
    let node = pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty())?;
    let mut references = references(&pod);
    references.extend(registries(&pod).into_iter().map(ReferencedObject::registry));
    Some((node.to_owned(), references))
}

/// Returns the registries of a pod's images. A mirror pod has none, since a node can create one with any image.
fn registries(pod: &Value) -> HashSet<&str> {
    if api::meta::annotation(pod, MIRROR_POD_ANNOTATION).is_some() {
        return HashSet::new();
    }
    let spec = &pod["spec"];
    let fields = ["initContainers", "containers", "ephemeralContainers"];
    let of_containers = fields.into_iter().flat_map(|field| list(&spec[field])).map(|container| &container["image"]);
    let of_volumes = list(&spec["volumes"]).map(|volume| &volume["image"]["reference"]);
    of_containers.chain(of_volumes).filter_map(Value::as_str).map(|image| split_registry(image).0).collect()
}

/// Lists the objects that the kubelet must read to run a pod.
pub fn references(pod: &Value) -> Vec<ReferencedObject> {
    let spec = &pod["spec"];
    let mut collector =
        Collector { namespace: api::meta::namespace(pod), references: Vec::new(), seen: HashSet::new() };
    collector.add_reference(ReferenceKind::ServiceAccount, spec["serviceAccountName"].as_str());
    for secret in list(&spec["imagePullSecrets"]) {
        collector.add_reference(ReferenceKind::Secret, secret["name"].as_str());
    }
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        list(&spec[field]).for_each(|container| collector.container(container));
    }
    for volume in list(&spec["volumes"]) {
        collector.volume(volume);
        let name = volume["ephemeral"]
            .as_object()
            .map(|_| ephemeral_claim_name(api::meta::name(pod), str_field(volume, "name")));
        collector.add_reference(ReferenceKind::Claim, name.as_deref());
    }
    let generated =
        list(&pod["status"]["resourceClaimStatuses"]).chain([&pod["status"]["extendedResourceClaimStatus"]]);
    for claim in list(&spec["resourceClaims"]).chain(generated) {
        collector.add_reference(ReferenceKind::DeviceClaim, claim["resourceClaimName"].as_str());
    }
    collector.references
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

struct Collector<'a> {
    namespace: &'a str,
    references: Vec<ReferencedObject>,
    /// A pod can have tens of thousands of references, and all nodes' requests wait while they are collected.
    seen: HashSet<ReferencedObject>,
}

impl Collector<'_> {
    fn add_reference(&mut self, kind: ReferenceKind, name: Option<&str>) {
        let Some(name) = name.filter(|name| !name.is_empty()) else { return };
        let reference = ReferencedObject { kind, namespace: self.namespace.to_owned(), name: name.to_owned() };
        if self.seen.insert(reference.clone()) {
            self.references.push(reference);
        }
    }

    fn container(&mut self, container: &Value) {
        for source in list(&container["envFrom"]) {
            self.add_reference(ReferenceKind::ConfigMap, source["configMapRef"]["name"].as_str());
            self.add_reference(ReferenceKind::Secret, source["secretRef"]["name"].as_str());
        }
        for variable in list(&container["env"]) {
            let source = &variable["valueFrom"];
            self.add_reference(ReferenceKind::ConfigMap, source["configMapKeyRef"]["name"].as_str());
            self.add_reference(ReferenceKind::Secret, source["secretKeyRef"]["name"].as_str());
        }
    }

    fn volume(&mut self, volume: &Value) {
        self.add_reference(ReferenceKind::ConfigMap, volume["configMap"]["name"].as_str());
        self.add_reference(ReferenceKind::Secret, volume["secret"]["secretName"].as_str());
        self.add_reference(ReferenceKind::Claim, volume["persistentVolumeClaim"]["claimName"].as_str());
        self.add_reference(ReferenceKind::Secret, volume["azureFile"]["secretName"].as_str());
        for source in list(&volume["projected"]["sources"]) {
            self.add_reference(ReferenceKind::ConfigMap, source["configMap"]["name"].as_str());
            self.add_reference(ReferenceKind::Secret, source["secret"]["name"].as_str());
        }
        // Volume plugins share these field names.
        for source in volume.as_object().into_iter().flat_map(|fields| fields.values()) {
            self.add_reference(ReferenceKind::Secret, source["secretRef"]["name"].as_str());
            self.add_reference(ReferenceKind::Secret, source["nodePublishSecretRef"]["name"].as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn describe(references: &[ReferencedObject]) -> String {
        let name = |name: &ReferencedObject| format!("{:?} {}/{}", name.kind, name.namespace, name.name);
        references.iter().map(name).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn finds_all_pod_references() {
        let env = |name: &str, field: &str| json!({"name": "E", "valueFrom": {field: {"name": name, "key": "k"}}});
        let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {
            "serviceAccountName": "robot",
            "imagePullSecrets": [{"name": "pull"}, {}],
            "initContainers": [{"env": [env("env-s", "secretKeyRef"), {"name": "plain", "value": "v"}]}],
            "containers": [{"envFrom": [{"secretRef": {"name": "from-s"}}, {"configMapRef": {"name": "from-c"}}]},
                {"env": [env("env-c", "configMapKeyRef"), env("env-s", "secretKeyRef")]}],
            "ephemeralContainers": [{"env": [env("eph", "secretKeyRef")]}],
            "resourceClaims": [{"name": "x", "resourceClaimName": "gpu"}, {"name": "y", "resourceClaimTemplateName": "t"}],
            "volumes": [{"name": "a", "secret": {"secretName": "vol-s"}}, {"name": "b", "configMap": {"name": "vol-c"}},
                {"name": "c", "projected": {"sources": [{"secret": {"name": "proj-s"}}, {"configMap": {"name": "proj-c"}}]}},
                {"name": "d", "csi": {"driver": "x", "nodePublishSecretRef": {"name": "csi"}}},
                {"name": "e", "emptyDir": {}}, {"name": "f", "persistentVolumeClaim": {"claimName": "claim"}}],
        }, "status": {"resourceClaimStatuses": [{"name": "y", "resourceClaimName": "p-y-1"}]}});
        assert_eq!(
            describe(&references(&pod)),
            "ServiceAccount n/robot, Secret n/pull, Secret n/env-s, Secret n/from-s, ConfigMap n/from-c, ConfigMap n/env-c, \
             Secret n/eph, Secret n/vol-s, ConfigMap n/vol-c, Secret n/proj-s, ConfigMap n/proj-c, Secret n/csi, Claim n/claim, \
             DeviceClaim n/gpu, DeviceClaim n/p-y-1"
        );
        let empty = json!({"metadata": {"namespace": "n"}, "spec": {"containers": [{}]}});
        assert_eq!(describe(&references(&empty)), "", "a bare pod references nothing");
    }

    #[test]
    fn reference_stays_until_last_pod_is_removed() {
        let pod = |node: &str| {
            let spec = json!({"nodeName": node, "imagePullSecrets": [{"name": "s"}]});
            json!({"metadata": {"namespace": "n"}, "spec": spec}).to_string().into_bytes()
        };
        let reference = ReferencedObject { kind: ReferenceKind::Secret, namespace: "n".into(), name: "s".into() };
        let mut index = NodeGraph::default();
        index.add_pod(&pod(""));
        assert!(index.0.is_empty(), "the pod is unbound");
        index.add_pod(&pod("a"));
        index.add_pod(&pod("a"));
        assert!(index.has("a", &reference) && !index.has("b", &reference));
        index.remove_pod(&pod("a"));
        assert!(index.has("a", &reference));
        index.remove_pod(&pod("a"));
        assert!(index.0.is_empty());
    }
}
