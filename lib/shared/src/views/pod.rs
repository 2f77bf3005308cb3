//! A compact Pod with only the fields that controllers and the scheduler read.
//!
//! Pods outnumber all other objects, and a full one decodes to about 10 KB, mostly fields that only the kubelet reads:
//! environment, probes, volumes. This type takes a third of that and decodes faster. Field names match the API, and
//! lists that replicas have in common are interned. Use the full type to create pods.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    meta::quantity::{self, Quantity as Amount},
    pod::{self, is_terminal_phase},
};
use client::object;
use k8s_openapi::{
    Metadata, NamespaceResourceScope, Resource,
    api::core::v1::{
        Affinity, ContainerPort, ContainerRestartRule, PodCondition, PodExtendedResourceClaimStatus, PodIP,
        PodResourceClaim, PodResourceClaimStatus, PodSchedulingGate, Toleration, TopologySpreadConstraint,
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ObjectMeta, Time},
    },
};
use serde::{Deserialize, Deserializer, Serialize};

use crate::views::intern::ListInterner;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    #[serde(deserialize_with = "compact_metadata")]
    pub metadata: ObjectMeta,
    pub spec: Option<PodSpec>,
    pub status: Option<PodStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSpec {
    pub affinity: Option<Box<Affinity>>,
    #[serde(deserialize_with = "containers")]
    pub containers: Arc<[Container]>,
    pub host_network: Option<bool>,
    pub hostname: Option<String>,
    #[serde(deserialize_with = "shrunk_list")]
    pub init_containers: Option<Vec<Container>>,
    pub node_name: Option<String>,
    pub node_selector: Option<BTreeMap<String, String>>,
    pub overhead: Option<BTreeMap<String, Quantity>>,
    pub preemption_policy: Option<String>,
    pub priority: Option<i32>,
    pub resource_claims: Option<Vec<PodResourceClaim>>,
    pub resources: Option<Box<ResourceRequirements>>,
    pub scheduler_name: Option<String>,
    pub scheduling_gates: Option<Vec<PodSchedulingGate>>,
    pub subdomain: Option<String>,
    #[serde(deserialize_with = "tolerations")]
    pub tolerations: Option<Arc<[Toleration]>>,
    pub topology_spread_constraints: Option<Vec<TopologySpreadConstraint>>,
    #[serde(deserialize_with = "claim_volumes")]
    pub volumes: Option<Vec<Volume>>,
}

/// A volume backed by a PersistentVolumeClaim. Other volumes are dropped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Volume {
    pub name: String,
    pub persistent_volume_claim: Option<Claim>,
    pub ephemeral: Option<Ephemeral>,
}

/// Marks a generic ephemeral volume. Its template is not needed here.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ephemeral {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claim {
    pub claim_name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    pub name: String,
    pub image: Option<String>,
    #[serde(deserialize_with = "shrunk_list")]
    pub ports: Option<Vec<ContainerPort>>,
    pub resources: Option<ResourceRequirements>,
    pub restart_policy: Option<String>,
    pub restart_policy_rules: Option<Box<[ContainerRestartRule]>>,
}

/// The requests of a pod or a container. Controllers and the scheduler do not read limits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceRequirements {
    pub requests: Option<ResourceList>,
}

/// Quantities by resource name. A list, because most have two entries, and the smallest `BTreeMap` has room for eleven.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, Quantity>", into = "BTreeMap<String, Quantity>")]
pub struct ResourceList(Box<[(String, Quantity)]>);

impl ResourceList {
    pub fn get(&self, resource: &str) -> Option<&Quantity> {
        self.0.iter().find(|(name, _)| name == resource).map(|(_, quantity)| quantity)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&String, &Quantity)> {
        self.0.iter().map(|entry| (&entry.0, &entry.1))
    }
}

impl From<BTreeMap<String, Quantity>> for ResourceList {
    fn from(quantities: BTreeMap<String, Quantity>) -> ResourceList {
        ResourceList(quantities.into_iter().collect())
    }
}

impl From<ResourceList> for BTreeMap<String, Quantity> {
    fn from(list: ResourceList) -> BTreeMap<String, Quantity> {
        list.0.into_vec().into_iter().collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStatus {
    /// The resources that the node has allocated. They differ from the spec during a resize.
    pub allocated_resources: Option<Compute>,
    #[serde(deserialize_with = "conditions")]
    pub conditions: Option<Arc<[PodCondition]>>,
    #[serde(deserialize_with = "shrunk_list")]
    pub container_statuses: Option<Vec<ContainerStatus>>,
    #[serde(deserialize_with = "shrunk_list")]
    pub init_container_statuses: Option<Vec<ContainerStatus>>,
    pub extended_resource_claim_status: Option<Box<PodExtendedResourceClaimStatus>>,
    pub nominated_node_name: Option<String>,
    pub phase: Option<String>,
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    #[serde(rename = "podIPs", deserialize_with = "shrunk_list")]
    pub pod_ips: Option<Vec<PodIP>>,
    pub resource_claim_statuses: Option<Vec<PodResourceClaimStatus>>,
    pub resources: Option<ActualResources>,
    /// When the kubelet accepted the pod.
    pub start_time: Option<Time>,
}

/// The resources that are actually applied to the pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActualResources {
    pub requests: Option<Compute>,
}

/// CPU and memory, the resources that can be resized in place. Every pod's status holds two such values (allocated and
/// actual), so they are stored as numbers to save the memory of a map of strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, Quantity>", into = "BTreeMap<String, Quantity>")]
pub struct Compute {
    pub milli_cpu: i64,
    /// Bytes.
    pub memory: i64,
}

impl From<BTreeMap<String, Quantity>> for Compute {
    fn from(quantities: BTreeMap<String, Quantity>) -> Compute {
        let amount_of = |name: &str, number: fn(&Quantity) -> i64| quantities.get(name).map(number).unwrap_or_default();
        Compute { milli_cpu: amount_of("cpu", quantity::milli), memory: amount_of("memory", quantity::units) }
    }
}

impl From<Compute> for BTreeMap<String, Quantity> {
    fn from(compute: Compute) -> BTreeMap<String, Quantity> {
        let (cpu, memory) = (Amount::from_milli(compute.milli_cpu), Amount::from_bytes(compute.memory));
        [("cpu", cpu), ("memory", memory)].map(|(name, amount)| (name.to_owned(), Quantity(amount.to_string()))).into()
    }
}

/// The fields of a container status that controllers read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatus {
    pub name: String,
    pub restart_count: i32,
    pub state: Option<ContainerState>,
    pub last_state: Option<ContainerState>,
}

impl ContainerStatus {
    /// Whether the container runs, or has run before.
    pub fn has_started(&self) -> bool {
        let mut states = self.state.iter().chain(&self.last_state);
        self.restart_count > 0 || states.any(|state| state.running.is_some() || state.terminated.is_some())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerState {
    pub running: Option<Running>,
    pub terminated: Option<TerminatedState>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Running {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TerminatedState {
    pub exit_code: i32,
    pub finished_at: Option<Time>,
}

fn containers<'de, D: Deserializer<'de>>(list: D) -> Result<Arc<[Container]>, D::Error> {
    static RECENT: ListInterner<Container> = ListInterner::new();
    Ok(RECENT.intern(Vec::deserialize(list)?))
}

fn tolerations<'de, D: Deserializer<'de>>(list: D) -> Result<Option<Arc<[Toleration]>>, D::Error> {
    static RECENT: ListInterner<Toleration> = ListInterner::new();
    Ok(Option::deserialize(list)?.map(|list| RECENT.intern(list)))
}

fn conditions<'de, D: Deserializer<'de>>(list: D) -> Result<Option<Arc<[PodCondition]>>, D::Error> {
    static RECENT: ListInterner<PodCondition> = ListInterner::new();
    Ok(Option::deserialize(list)?.map(|list| RECENT.intern(list)))
}

/// Keeps only `kubernetes.io` annotations. Others can be large, and controllers do not read them.
fn compact_metadata<'de, D: Deserializer<'de>>(metadata: D) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(metadata)?;
    let is_kubernetes_key =
        |name: &str| name.split_once('/').is_some_and(|(domain, _)| domain.ends_with("kubernetes.io"));
    metadata.annotations.iter_mut().for_each(|entries| entries.retain(|name, _| is_kubernetes_key(name)));
    metadata.annotations = metadata.annotations.filter(|entries| !entries.is_empty());
    metadata.owner_references.iter_mut().for_each(Vec::shrink_to_fit);
    Ok(metadata)
}

/// Keeps only volumes backed by a claim. Only the kubelet reads the others.
fn claim_volumes<'de, D: Deserializer<'de>>(list: D) -> Result<Option<Vec<Volume>>, D::Error> {
    let mut list: Vec<Volume> = Option::deserialize(list)?.unwrap_or_default();
    list.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
    list.shrink_to_fit();
    Ok(Some(list).filter(|list| !list.is_empty()))
}

/// Drops a list's spare capacity. Deserializing reserves at least four elements, and most lists have one.
fn shrunk_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(list: D) -> Result<Option<Vec<T>>, D::Error> {
    let mut list: Option<Vec<T>> = Option::deserialize(list)?;
    list.iter_mut().for_each(Vec::shrink_to_fit);
    Ok(list)
}

impl Pod {
    pub fn is_terminal(&self) -> bool {
        self.status.as_ref().and_then(|status| status.phase.as_deref()).is_some_and(is_terminal_phase)
    }

    /// Returns the names of the PersistentVolumeClaims that the pod uses.
    pub fn claims(&self) -> impl Iterator<Item = String> {
        let volumes = self.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let name = move |volume: &Volume| match &volume.persistent_volume_claim {
            Some(claim) => claim.claim_name.clone(),
            None => pod::ephemeral_claim_name(object::name(self), &volume.name),
        };
        volumes.map(name)
    }

    /// Returns the names of the claims of its generic ephemeral volumes.
    pub fn ephemeral_claims(&self) -> impl Iterator<Item = String> {
        let volumes = self.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes
            .filter(|volume| volume.ephemeral.is_some())
            .map(|volume| pod::ephemeral_claim_name(object::name(self), &volume.name))
    }
}

impl Resource for Pod {
    const API_VERSION: &'static str = "v1";
    const GROUP: &'static str = "";
    const KIND: &'static str = "Pod";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = NamespaceResourceScope;
}

impl Metadata for Pod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod as Whole;

    use super::*;

    /// Checks that every field name matches the API's.
    #[test]
    fn decodes_from_full_pod() {
        let full_json = r#"{"metadata":{"name":"a","uid":"u","managedFields":[{"manager":"x"}]},
            "spec":{"affinity":{"nodeAffinity":{}},"hostname":"h","nodeName":"n","nodeSelector":{"a":"b"},"overhead":{"cpu":"1"},
              "preemptionPolicy":"Never","priority":7,"resourceClaims":[{"name":"r"}],"resources":{"limits":{"cpu":"1"}},"schedulerName":"s","schedulingGates":[{"name":"g"}],"subdomain":"d","hostNetwork":true,"tolerations":[{"key":"k"}],
              "topologySpreadConstraints":[{"maxSkew":1,"topologyKey":"t","whenUnsatisfiable":"DoNotSchedule"}],
              "volumes":[{"name":"e","emptyDir":{}},{"name":"v","persistentVolumeClaim":{"claimName":"c"}}],
              "containers":[{"name":"c","env":[{"name":"E"}],"ports":[{"containerPort":1}],"resources":{"requests":{"cpu":"1m"}},
                "restartPolicy":"Always"}],"initContainers":[{"name":"i"}]},
            "status":{"allocatedResources":{"cpu":"1m"},"resources":{"requests":{"cpu":"2m","memory":"1Ki"},"limits":{"cpu":"1"}},
              "phase":"Running","podIP":"10.0.0.1","podIPs":[{"ip":"10.0.0.1"}],"conditions":[{"type":"Ready","status":"True"}],
              "containerStatuses":[{"name":"c","ready":true,"restartCount":3,"image":"","imageID":"",
                "state":{"terminated":{"exitCode":7,"finishedAt":"2030-01-01T00:00:00Z"}}}],
              "initContainerStatuses":[{"name":"i","restartCount":1,"image":"","imageID":"","ready":true}]}}"#;
        let pod: Pod = serde_json::from_str(full_json).expect("a pod");
        let compact_json = serde_json::to_value(&pod).expect("JSON");
        let full_pod: Whole = serde_json::from_value(compact_json.clone()).expect("a full Pod");
        let round_tripped: Pod = serde_json::from_value(serde_json::to_value(full_pod).expect("JSON")).expect("a pod");
        assert_eq!(pod, round_tripped, "a field name does not match the API");
        let spec = compact_json["spec"].as_object().expect("a spec");
        let unread: Vec<&String> = spec.iter().filter(|(_, value)| value.is_null()).map(|(name, _)| name).collect();
        assert!(unread.is_empty(), "not read: {unread:?}");
        let status = pod.status.expect("a status");
        let actual = (status.allocated_resources, status.resources.and_then(|resources| resources.requests));
        let compute = |milli_cpu, memory| Some(Compute { milli_cpu, memory });
        assert_eq!(actual, (compute(1, 0), compute(2, 1024)));
        assert_eq!(status.container_statuses.expect("statuses")[0].restart_count, 3);
    }

    #[test]
    fn drops_third_party_annotations() {
        for (input, expected_count) in [
            (r#"{"batch.kubernetes.io/job-completion-index":"1","example.org/note":"x"}"#, 1),
            (r#"{"note":"x"}"#, 0),
            ("null", 0),
        ] {
            let pod: Pod =
                serde_json::from_str(&format!(r#"{{"metadata":{{"annotations":{input}}}}}"#)).expect("a pod");
            let annotations = pod.metadata.annotations;
            assert!(annotations.as_ref().is_none_or(|entries| !entries.is_empty()), "{input}");
            assert_eq!(annotations.unwrap_or_default().len(), expected_count, "{input}");
        }
    }
}
