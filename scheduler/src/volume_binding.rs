//! VolumeBinding and VolumeZone: the nodes on which a pod's volumes are available or can be provisioned.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use api::{
    meta::selector::Selector,
    volume_move::{MoveRecord, Phase},
    well_known::LOCAL_PROVISIONER,
};
use client::{CheckedCache, Key, NotSynced, object};
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm},
    storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use shared::{
    resources,
    storage::{
        SELECTED_NODE_ANNOTATION, candidates_for, capacity_bytes, class, csi_source, fits, is_bound, is_in_zone,
        local_unsupported_reason, matches_node_affinity, storage_bytes, volume_name,
    },
};

use crate::{
    csi_nodes::{CsiConstraints, CsiVolume},
    node_info::NodeFacts,
    pod_info::PodInfo,
    prefilter::PreFilterError::{self, Unschedulable},
};

/// The state of a pod's volumes for one scheduling cycle.
#[derive(Debug, PartialEq)]
pub struct PodVolumes {
    /// One per claim, in order.
    pub claims: Vec<ClaimBinding>,
    /// The `ReadWriteOncePod` claims.
    pub exclusive_claims: Vec<String>,
    pub csi_constraints: CsiConstraints,
}

/// A claim's binding state.
#[derive(Debug, PartialEq)]
pub enum ClaimBinding {
    Bound(Arc<PersistentVolume>),
    Unbound(UnboundClaim),
    /// Being provisioned on the node with this name.
    Provisioning(String),
}

/// A `WaitForFirstConsumer` claim, which gets an existing or a new volume on the pod's node.
#[derive(Debug, PartialEq)]
pub struct UnboundClaim {
    /// The claim's resource version when it was read.
    pub resource_version: Option<String>,
    /// The requested size.
    bytes: i64,
    /// The matching volumes, smallest first.
    volumes: Vec<Arc<PersistentVolume>>,
    /// `None` if its class cannot provision it.
    provisioner: Option<Provisioner>,
}

/// Where volumes of a class can be provisioned.
#[derive(Debug, PartialEq)]
struct Provisioner {
    class: Arc<StorageClass>,
    /// `None` if the driver does not report storage capacity.
    capacities: Option<Vec<StorageCapacity>>,
}

/// A CSIStorageCapacity, in bytes.
#[derive(Debug, PartialEq)]
struct StorageCapacity {
    node_selector: Selector,
    total_bytes: i64,
    max_volume_size: i64,
}

impl PodVolumes {
    pub fn are_bound(&self) -> bool {
        self.claims.iter().all(|binding| matches!(binding, ClaimBinding::Bound(_)))
    }

    /// Checks that all of the pod's volumes are available on a node.
    pub fn check(&self, node: &NodeFacts) -> Result<(), &'static str> {
        self.match_volumes(node).map(drop)
    }

    /// Scores the storage that would remain free on a node, from 0 to 100.
    pub fn score(&self, node: &NodeFacts) -> i64 {
        let found = self.match_volumes(node).unwrap_or_default();
        let free_percentages = found.iter().map(|(bytes, storage)| 100 - bytes.saturating_mul(100) / (*storage).max(1));
        free_percentages.sum::<i64>().max(0) / i64::try_from(found.len()).unwrap_or(1).max(1)
    }

    /// Returns each unbound claim's size and the capacity that it would come from, where known. No volume is used for
    /// two claims.
    fn match_volumes(&self, node: &NodeFacts) -> Result<Vec<(i64, i64)>, &'static str> {
        const NO_VOLUME_MESSAGE: &str = "node(s) didn't find available persistent volumes to bind";
        let mut unbound = Vec::new();
        for binding in &self.claims {
            match binding {
                ClaimBinding::Bound(volume) if !matches_node_affinity(volume, node.as_affinity_node()) => {
                    return Err("node(s) didn't match PersistentVolume's node affinity");
                }
                ClaimBinding::Bound(volume) if !is_in_zone(volume, &node.labels) => {
                    return Err("node(s) had no available volume zone");
                }
                ClaimBinding::Provisioning(name) if *name != node.name => return Err(NO_VOLUME_MESSAGE),
                ClaimBinding::Bound(_) | ClaimBinding::Provisioning(_) => {}
                ClaimBinding::Unbound(claim) => unbound.push(claim),
            }
        }
        // Smallest first, so that a small claim does not take a volume that a larger one needs.
        unbound.sort_by_key(|claim| claim.bytes);
        let (mut taken, mut found): (Vec<&str>, _) = (Vec::new(), Vec::new());
        for claim in unbound {
            let is_free = |volume: &&Arc<PersistentVolume>| {
                matches_node_affinity(volume, node.as_affinity_node())
                    // Skip a volume in another zone: once it was bound, the pod could not run on this node.
                    && is_in_zone(volume, &node.labels)
                    && !taken.contains(&object::name(&***volume))
            };
            if let Some(volume) = claim.volumes.iter().find(is_free) {
                taken.push(object::name(&**volume));
                found.push((claim.bytes, capacity_bytes(volume)));
                continue;
            }
            let provisioner = claim
                .provisioner
                .as_ref()
                .filter(|provisioner| provisioner.is_allowed(node))
                .ok_or(NO_VOLUME_MESSAGE)?;
            if provisioner.capacities.is_some() {
                let storage =
                    provisioner.find_capacity(claim.bytes, node).ok_or("node(s) did not have enough free storage")?;
                found.push((claim.bytes, storage.total_bytes));
            }
        }
        Ok(found)
    }
}

impl Provisioner {
    fn is_allowed(&self, node: &NodeFacts) -> bool {
        let terms = self.class.allowed_topologies.as_deref().unwrap_or_default();
        // An empty term matches nothing.
        let allows = |term: &TopologySelectorTerm| {
            let labels = term.match_label_expressions.as_deref().unwrap_or_default();
            let has_label =
                |key: &str, values: &[String]| node.labels.get(key).is_some_and(|value| values.contains(value));
            !labels.is_empty() && labels.iter().all(|label| has_label(&label.key, &label.values))
        };
        terms.is_empty() || terms.iter().any(allows)
    }

    fn find_capacity(&self, bytes: i64, node: &NodeFacts) -> Option<&StorageCapacity> {
        self.capacities
            .iter()
            .flatten()
            .find(|storage| storage.max_volume_size >= bytes && storage.node_selector.matches(Some(&node.labels)))
    }
}

impl StorageCapacity {
    fn of(capacity: &CSIStorageCapacity) -> Option<StorageCapacity> {
        let bytes = |amount: &Option<_>| amount.as_ref().map(|amount| resources::parse(amount).units());
        let total = bytes(&capacity.capacity);
        let max_volume_size = bytes(&capacity.maximum_volume_size).or(total)?;
        Some(StorageCapacity {
            node_selector: Selector::from_typed(capacity.node_topology.as_ref()?),
            total_bytes: total.unwrap_or(max_volume_size),
            max_volume_size,
        })
    }
}

/// The caches of storage objects.
pub struct VolumeCaches {
    pub claims: CheckedCache<PersistentVolumeClaim>,
    pub volumes: CheckedCache<PersistentVolume>,
    pub classes: CheckedCache<StorageClass>,
    pub drivers: CheckedCache<CSIDriver>,
    pub csi_nodes: CheckedCache<CSINode>,
    pub capacities: CheckedCache<CSIStorageCapacity>,
    pub attachments: CheckedCache<VolumeAttachment>,
}

impl VolumeCaches {
    /// Resolves a pod's claims, or explains why no node can satisfy them yet. `others` are the pods on nodes.
    pub fn resolve<'a>(
        &self,
        pod: &PodInfo,
        is_node: impl Fn(&str) -> bool,
        others: impl Iterator<Item = &'a PodInfo>,
    ) -> Result<PodVolumes, PreFilterError> {
        let (mut claims, mut exclusive_claims) = (Vec::new(), Vec::new());
        for name in &pod.volume_claims {
            let claim = self.claims.read()?.by_key(&Key::new(&pod.key.namespace, name));
            let claim = claim.ok_or_else(|| Unschedulable(format!("persistentvolumeclaim \"{name}\" not found")))?;
            if let Some(message) = ownership_error(pod, &claim) {
                return Err(Unschedulable(message));
            }
            if object::is_deleting(&*claim) {
                return Err(Unschedulable(format!("persistentvolumeclaim \"{name}\" is being deleted")));
            }
            let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
            if modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                exclusive_claims.push(name.clone());
            }
            claims.push(self.claim_binding(&claim, &is_node)?);
        }
        Ok(PodVolumes { claims, exclusive_claims, csi_constraints: self.csi_constraints(pod, others)? })
    }

    fn claim_binding(
        &self,
        claim: &PersistentVolumeClaim,
        is_node: impl Fn(&str) -> bool,
    ) -> Result<ClaimBinding, PreFilterError> {
        let unbound = || Err(Unschedulable("pod has unbound immediate PersistentVolumeClaims".to_owned()));
        let selected = object::annotation(claim, SELECTED_NODE_ANNOTATION).filter(|node| is_node(node));
        if let Some(volume) = volume_name(claim) {
            let volume = self.volumes.read()?.get("", volume).filter(|_| is_bound(claim));
            return match (volume, selected) {
                (Some(volume), _) => check_not_held(&volume).map(|()| ClaimBinding::Bound(volume)),
                (None, Some(node)) => Ok(ClaimBinding::Provisioning(node.to_owned())),
                (None, None) => unbound(),
            };
        }
        // The built-in local provisioner always acts as `WaitForFirstConsumer`, whatever the class's binding mode.
        let waits_for_consumer = |class: &StorageClass| {
            class.provisioner == LOCAL_PROVISIONER
                || class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
        };
        let class = self.classes.read()?.get("", class(claim)).filter(|class| waits_for_consumer(class));
        match (class, selected) {
            (None, _) => unbound(),
            (Some(_), Some(node)) => Ok(ClaimBinding::Provisioning(node.to_owned())),
            (Some(class), None) => Ok(ClaimBinding::Unbound(self.unbound_claim(claim, class)?)),
        }
    }

    fn unbound_claim(
        &self,
        claim: &PersistentVolumeClaim,
        class: Arc<StorageClass>,
    ) -> Result<UnboundClaim, NotSynced> {
        let mut volumes = candidates_for(self.volumes.read()?, claim);
        volumes.retain(|volume| fits(volume, claim));
        volumes.sort_by_cached_key(|volume| (capacity_bytes(volume), object::name(&**volume).to_owned()));
        let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
        let can_provision = match &*class.provisioner {
            LOCAL_PROVISIONER => local_unsupported_reason(claim, &class).is_none(),
            other => !other.ends_with("/no-provisioner"),
        };
        let provisioner =
            if can_provision { Some(Provisioner { capacities: self.capacities(&class)?, class }) } else { None };
        Ok(UnboundClaim {
            resource_version: claim.metadata.resource_version.clone(),
            bytes: storage_bytes(requests),
            volumes,
            provisioner,
        })
    }

    /// Returns a class's CSIStorageCapacity objects, or `None` if its driver does not report capacity.
    fn capacities(&self, class: &StorageClass) -> Result<Option<Vec<StorageCapacity>>, NotSynced> {
        let driver = self.drivers.read()?.get("", &class.provisioner);
        if driver.is_none_or(|driver| driver.spec.storage_capacity != Some(true)) {
            return Ok(None);
        }
        let capacities = self.capacities.read()?.list();
        let class_capacities = capacities.iter().filter(|capacity| capacity.storage_class_name == object::name(class));
        Ok(Some(class_capacities.filter_map(|capacity| StorageCapacity::of(capacity)).collect()))
    }

    /// Returns the CSI constraints on this pod.
    fn csi_constraints<'a>(
        &self,
        pod: &PodInfo,
        others: impl Iterator<Item = &'a PodInfo>,
    ) -> Result<CsiConstraints, NotSynced> {
        let new: BTreeSet<CsiVolume> = self.csi_volumes(pod)?;
        if new.is_empty() {
            return Ok(CsiConstraints::default());
        }
        let csi_nodes = self.csi_nodes.read()?.list();
        let mut attached: HashMap<String, BTreeSet<CsiVolume>> = HashMap::new();
        if CsiConstraints::are_limited(&new, &csi_nodes) {
            let others: Vec<&PodInfo> = others.filter(|other| !other.volume_claims.is_empty()).collect();
            // A volume may still be attached after its pod is gone.
            let attachments = self.attachments.read()?.list();
            // Looking up a volume is the costly part, and matters only on a node that could be full.
            let upper_bounds = volume_upper_bounds(&others, &attachments);
            let near_limit = CsiConstraints::nodes_near_limit(&new, &csi_nodes, &upper_bounds);
            for other in &others {
                let Some(node) = other.node.as_deref().filter(|node| near_limit.contains(*node)) else { continue };
                attached.entry(node.to_owned()).or_default().extend(self.csi_volumes(other)?);
            }
            for attachment in attachments.iter().filter(|it| near_limit.contains(it.spec.node_name.as_str())) {
                let name = attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default();
                let volume = self.volumes.read()?.get("", name).and_then(|volume| csi_volume(&volume));
                attached.entry(attachment.spec.node_name.clone()).or_default().extend(volume);
            }
        }
        let drivers = self.drivers.read()?;
        let is_required = |driver: &str| {
            drivers.get("", driver).is_some_and(|object| object.spec.prevent_pod_scheduling_if_missing == Some(true))
        };
        Ok(CsiConstraints::compute(&new, &csi_nodes, &attached, is_required))
    }

    /// Returns the CSI volumes that a pod has or will get.
    fn csi_volumes(&self, pod: &PodInfo) -> Result<BTreeSet<CsiVolume>, NotSynced> {
        let mut volumes = BTreeSet::new();
        for name in &pod.volume_claims {
            let Some(claim) = self.claims.read()?.get(&pod.key.namespace, name) else { continue };
            if let Some(name) = volume_name(&claim)
                && let Some(volume) = self.volumes.read()?.get("", name)
            {
                volumes.extend(csi_volume(&volume));
            } else if let Some(class) =
                self.classes.read()?.get("", class(&claim)).filter(|class| class.provisioner != LOCAL_PROVISIONER)
            {
                // A volume that is not provisioned yet gets a unique placeholder.
                volumes.insert((class.provisioner.clone(), Key::of(&*claim).to_string()));
            }
        }
        Ok(volumes)
    }
}

/// Returns how many volumes each node has at most: one for each claim of its pods, and one for each attachment.
fn volume_upper_bounds<'a>(pods: &[&'a PodInfo], attachments: &'a [Arc<VolumeAttachment>]) -> HashMap<&'a str, usize> {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for &pod in pods {
        if let Some(node) = pod.node.as_deref() {
            *counts.entry(node).or_default() += pod.volume_claims.len();
        }
    }
    for attachment in attachments {
        *counts.entry(attachment.spec.node_name.as_str()).or_default() += 1;
    }
    counts
}

/// Holds pods back during the last steps of a volume's move. The update that ends the hold wakes them.
fn check_not_held(volume: &PersistentVolume) -> Result<(), PreFilterError> {
    match volume.metadata.annotations.as_ref().and_then(MoveRecord::in_annotations) {
        Some(record) if record.phase == Phase::Held => Err(Unschedulable(record.wait_message(object::name(volume)))),
        _ => Ok(()),
    }
}

/// Returns an error if an ephemeral volume's claim is not owned by this pod.
fn ownership_error(pod: &PodInfo, claim: &PersistentVolumeClaim) -> Option<String> {
    let (Key { namespace, name }, claim_name) = (&pod.key, object::name(claim));
    let is_owned_by_pod = object::controller(claim).is_some_and(|owner| owner.uid == pod.uid);
    (pod.has_ephemeral_claim(claim_name) && !is_owned_by_pod)
        .then(|| format!("PVC {namespace}/{claim_name} was not created for pod {namespace}/{name} (pod is not owner)"))
}

fn csi_volume(volume: &PersistentVolume) -> Option<CsiVolume> {
    csi_source(volume).map(|source| (source.driver.clone(), source.volume_handle.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const NO_VOLUME_MESSAGE: &str = "node(s) didn't find available persistent volumes to bind";

    fn volume(name: &str, zone: &str, labels: Value) -> Arc<PersistentVolume> {
        let zone = json!({"key": "zone", "operator": "In", "values": [zone]});
        let terms = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}});
        let metadata = json!({"name": name, "labels": labels});
        let spec = json!({"nodeAffinity": terms, "capacity": {"storage": "40"}});
        Arc::new(from_value(json!({"metadata": metadata, "spec": spec})).expect("a volume"))
    }

    fn node(zone: &str) -> NodeFacts {
        let labels = [("zone", zone), ("topology.kubernetes.io/zone", zone)].map(|(k, v)| (k.to_owned(), v.to_owned()));
        NodeFacts { name: zone.to_owned(), labels: labels.into(), ..NodeFacts::default() }
    }

    fn unbound_claim(bytes: i64, volumes: &[&Arc<PersistentVolume>], provisioner: Option<Provisioner>) -> ClaimBinding {
        ClaimBinding::Unbound(UnboundClaim {
            resource_version: None,
            bytes,
            volumes: volumes.iter().map(|volume| Arc::clone(volume)).collect(),
            provisioner,
        })
    }

    /// `allowed` is `allowedTopologies`. Each row of `storage` is a zone, its capacity and its `maximumVolumeSize`.
    fn provisioner(allowed: Value, storage: Option<&[(&str, &str, Value)]>) -> Option<Provisioner> {
        let class = json!({"metadata": {"name": "c"}, "provisioner": "d", "allowedTopologies": allowed});
        let capacity = |(zone, total, max_volume_size): &(&str, &str, Value)| {
            let topology = json!({"matchLabels": {"zone": zone}});
            let capacity = json!({"metadata": {"name": "x"}, "storageClassName": "c", "nodeTopology": topology,
                "capacity": total, "maximumVolumeSize": max_volume_size});
            StorageCapacity::of(&from_value(capacity).expect("a capacity")).expect("room")
        };
        let storage = storage.map(|storage| storage.iter().map(capacity).collect());
        Some(Provisioner { class: Arc::new(from_value(class).expect("a class")), capacities: storage })
    }

    #[test]
    fn ephemeral_claim_must_be_owned_by_pod() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"volumes": [
            {"name": "own", "ephemeral": {}}, {"name": "other", "persistentVolumeClaim": {"claimName": "c"}}]}});
        let pod = PodInfo::new(&Arc::new(from_value(pod).expect("a pod")));
        for (name, owner, expected) in
            [("p-own", Some("u"), true), ("p-own", Some("former"), false), ("p-own", None, false), ("c", None, true)]
        {
            let owner = owner
                .map(|uid| json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": true}));
            let owners: Vec<Value> = owner.into_iter().collect();
            let claim = json!({"metadata": {"name": name, "namespace": "n", "ownerReferences": owners}});
            let message = ownership_error(&pod, &from_value(claim).expect("a claim"));
            assert_eq!(message.is_none(), expected, "{name} {owners:?}: {message:?}");
        }
    }

    #[test]
    fn node_must_satisfy_all_claims() {
        let (a1, a2, b) = (volume("a1", "a", json!({})), volume("a2", "a", json!({})), volume("b", "b", json!({})));
        // Its node affinity selects zone a, but its zone label says b or c (`__` separates zones).
        let elsewhere = volume("z", "a", json!({"topology.kubernetes.io/zone": "b__c"}));
        let in_b = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["b", "c"]}]}]);
        let anywhere = || provisioner(Value::Null, None);
        let affinity = "node(s) didn't match PersistentVolume's node affinity";
        let no_storage = "node(s) did not have enough free storage";
        // `on_a` and `on_b` are the errors on the nodes in zones a and b. Empty means that the pod fits.
        for (case, claims, on_a, on_b) in [
            ("bound", vec![ClaimBinding::Bound(a1.clone())], "", affinity),
            (
                "bound in another zone",
                vec![ClaimBinding::Bound(elsewhere.clone())],
                "node(s) had no available volume zone",
                affinity,
            ),
            (
                "available only in another zone",
                vec![unbound_claim(5, &[&elsewhere], None)],
                NO_VOLUME_MESSAGE,
                NO_VOLUME_MESSAGE,
            ),
            ("provisioning", vec![ClaimBinding::Provisioning("b".into())], NO_VOLUME_MESSAGE, ""),
            ("existing volume", vec![unbound_claim(5, &[&a1, &b], None)], "", ""),
            (
                "two existing volumes",
                vec![unbound_claim(5, &[&a1, &a2, &b], None), unbound_claim(5, &[&a1, &a2, &b], None)],
                "",
                NO_VOLUME_MESSAGE,
            ),
            (
                "small and large claim",
                vec![unbound_claim(9, &[&a2], None), unbound_claim(1, &[&a1, &a2], None)],
                "",
                NO_VOLUME_MESSAGE,
            ),
            (
                "provisions where no volume exists",
                vec![unbound_claim(5, &[&a1], provisioner(in_b.clone(), None))],
                "",
                "",
            ),
            ("provisions anywhere", vec![unbound_claim(5, &[], anywhere())], "", ""),
            ("allowedTopologies", vec![unbound_claim(5, &[], provisioner(in_b, None))], NO_VOLUME_MESSAGE, ""),
            (
                "empty topology term",
                vec![unbound_claim(5, &[], provisioner(json!([{}]), None))],
                NO_VOLUME_MESSAGE,
                NO_VOLUME_MESSAGE,
            ),
            (
                "storage capacity",
                vec![unbound_claim(
                    5,
                    &[],
                    provisioner(Value::Null, Some(&[("a", "9", json!("4")), ("b", "5", Value::Null)])),
                )],
                no_storage,
                "",
            ),
            ("no capacity", vec![unbound_claim(5, &[], provisioner(Value::Null, Some(&[])))], no_storage, no_storage),
            (
                "existing volume needs no capacity",
                vec![unbound_claim(5, &[&a1], provisioner(Value::Null, Some(&[])))],
                "",
                no_storage,
            ),
        ] {
            let volumes =
                PodVolumes { claims, exclusive_claims: Vec::new(), csi_constraints: CsiConstraints::default() };
            let error_in = |zone: &str| volumes.check(&node(zone)).err().unwrap_or_default();
            assert_eq!((error_in("a"), error_in("b")), (on_a, on_b), "{case}");
        }
    }

    #[test]
    fn prefers_nodes_with_most_free_storage() {
        let storage = [("a", "100", Value::Null), ("b", "20", Value::Null)];
        // The percentage left free in zones a, b and c. In the second case, zone a uses an existing volume of 40 bytes.
        for (claim, expected) in [
            (unbound_claim(10, &[], provisioner(Value::Null, Some(&storage))), [90, 50, 0]),
            (unbound_claim(10, &[&volume("a", "a", json!({}))], provisioner(Value::Null, Some(&storage))), [75, 50, 0]),
            (ClaimBinding::Provisioning("a".into()), [0; 3]),
        ] {
            let volumes = PodVolumes {
                claims: vec![claim],
                exclusive_claims: Vec::new(),
                csi_constraints: CsiConstraints::default(),
            };
            assert_eq!(["a", "b", "c"].map(|zone| volumes.score(&node(zone))), expected);
        }
    }
}
