//! Helpers for PersistentVolumes and PersistentVolumeClaims, shared by controllers, the scheduler and the kubelet.

use std::{collections::BTreeMap, sync::Arc};

use api::{
    meta::selector::{Labels, Selector},
    pod::ephemeral_claim_name,
    scheduling::node_affinity::Node,
    well_known::{
        BETA_REGION_LABEL, BETA_ZONE_LABEL, LOCAL_PROVISIONER, MOUNT_OPTIONS_ANNOTATION, REGION_LABEL,
        STORAGE_CLASS_ANNOTATION, ZONE_LABEL,
    },
};
use client::{Cache, CheckedCache, Key, Object, object};
use k8s_openapi::{
    api::{
        core::v1::{CSIPersistentVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Volume},
        storage::v1::{CSIDriverSpec, StorageClass},
    },
    apimachinery::pkg::api::resource::Quantity,
};
use sha2::{Digest, Sha256};

use crate::resources;

/// The annotation with the node that the scheduler chose for a `WaitForFirstConsumer` claim.
pub const SELECTED_NODE_ANNOTATION: &str = "volume.kubernetes.io/selected-node";

/// Returns the volume that a claim is bound or pre-bound to.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Returns a claim's storage class. Empty requests a volume without a class.
pub fn class(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().map_or("", |spec| class_of(claim, &spec.storage_class_name))
}

/// Whether a claim specifies a storage class, even an empty one.
pub fn has_class(claim: &PersistentVolumeClaim) -> bool {
    let has_class_field = claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_some());
    has_class_field || object::annotation(claim, STORAGE_CLASS_ANNOTATION).is_some()
}

fn class_of<'a, K: Object>(object: &'a K, class_field: &'a Option<String>) -> &'a str {
    object::annotation(object, STORAGE_CLASS_ANNOTATION).or(class_field.as_deref()).unwrap_or_default()
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// Returns why the local provisioner cannot provision a directory for a claim.
pub fn local_unsupported_reason(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    match data_source(claim) {
        // They may ask for encryption, replicas or a certain disk.
        _ if class.parameters.as_ref().is_some_and(|all| !all.is_empty()) => {
            Some("the StorageClass's parameters are not supported; create it again without them")
        }
        _ if spec.volume_mode.as_deref() == Some("Block") => Some("volumeMode Block is not supported"),
        _ if spec.selector.is_some() => Some("spec.selector is not supported"),
        Some(("", "PersistentVolumeClaim")) => Some("cloning from spec.dataSource is not supported"),
        Some(("snapshot.storage.k8s.io", "VolumeSnapshot")) => {
            Some("restoring a snapshot from spec.dataSource is not supported")
        }
        _ => None,
    }
}

/// Returns the group and kind of a claim's data source.
pub fn data_source(claim: &PersistentVolumeClaim) -> Option<(&str, &str)> {
    // The API server keeps `dataSource` and `dataSourceRef` in sync.
    let source = claim.spec.as_ref()?.data_source_ref.as_ref()?;
    Some((source.api_group.as_deref().unwrap_or_default(), &source.kind))
}

/// Returns the name of the claim behind a pod's volume, including a generic ephemeral one.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    let claim_name = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
    claim_name.or_else(|| volume.ephemeral.as_ref().map(|_| ephemeral_claim_name(object::name(pod), &volume.name)))
}

/// Returns the claim in a volume's `claimRef`.
pub fn claim_ref(volume: &PersistentVolume) -> Option<Key> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(reference.namespace.clone()?, reference.name.clone()?))
}

/// Indexes volumes by `claimRef`, or by storage class if they have none.
const BY_CLAIM_OR_CLASS: &str = "claim-or-class";

/// Adds the index that [`claimed_by`] and [`candidates_for`] need.
pub fn add_volume_index(volumes: &CheckedCache<PersistentVolume>) {
    volumes.add_index(BY_CLAIM_OR_CLASS, |volume| vec![volume_index_key(volume)]);
}

/// Returns `namespace/name` of the volume's claim, or else its class. The two cannot collide, because a class name has
/// no slash.
fn volume_index_key(volume: &PersistentVolume) -> String {
    let class = || volume.spec.as_ref().map_or("", |spec| class_of(volume, &spec.storage_class_name));
    claim_ref(volume).map_or_else(|| class().to_owned(), |claim| claim.to_string())
}

/// Returns the volumes whose `claimRef` names a claim, in no order.
pub fn claimed_by(volumes: &Cache<PersistentVolume>, claim: &Key) -> Vec<Arc<PersistentVolume>> {
    volumes.by_index(BY_CLAIM_OR_CLASS, &claim.to_string())
}

/// Returns a superset of the volumes that can bind to a claim, in no order.
pub fn candidates_for(volumes: &Cache<PersistentVolume>, claim: &PersistentVolumeClaim) -> Vec<Arc<PersistentVolume>> {
    let mut candidates = claimed_by(volumes, &Key::of(claim));
    candidates.extend(volumes.by_index(BY_CLAIM_OR_CLASS, class(claim)));
    candidates
}

/// Returns a volume's CSI source, or `None` if it has none or is a directory of the built-in local provisioner.
pub fn csi_source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver != LOCAL_PROVISIONER)
}

/// Fails unless a driver's `volumeLifecycleModes` has `mode`. Nothing else keeps a pod from calling a driver with
/// attributes of its own.
pub fn check_lifecycle_mode(driver: &str, spec: Option<&CSIDriverSpec>, mode: &str) -> Result<(), String> {
    let modes = spec.and_then(|spec| spec.volume_lifecycle_modes.as_deref()).unwrap_or_default();
    if modes.iter().any(|supported| supported == mode) || modes.is_empty() && mode == "Persistent" {
        return Ok(());
    }
    let reason = if spec.is_some() { format!("only supports {modes:?}") } else { "no CSIDriver object".to_owned() };
    Err(format!("volume mode {mode:?} not supported by driver {driver} ({reason})"))
}

/// Returns a volume's mount options. The deprecated annotation takes precedence, as in the kubelet.
pub fn mount_options(volume: &PersistentVolume) -> Vec<String> {
    match object::annotation(volume, MOUNT_OPTIONS_ANNOTATION) {
        Some(options) => {
            options.split(',').map(str::trim).filter(|option| !option.is_empty()).map(str::to_owned).collect()
        }
        None => volume.spec.as_ref().and_then(|spec| spec.mount_options.clone()).unwrap_or_default(),
    }
}

/// Whether the volume mode is `Block`.
pub fn is_block(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block")
}

/// Returns the name of the VolumeAttachment for a volume and a node.
pub fn attachment_name(volume: &CSIPersistentVolumeSource, node: &str) -> String {
    let digest = Sha256::digest([&volume.volume_handle, &volume.driver, node].concat());
    format!("csi-{}", hex::encode(digest))
}

/// Returns the name of a CSI volume in a Node's `status.volumesInUse`.
pub fn unique_volume_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Whether a volume is Released and its data is to be deleted. The phase lags behind an edit of the `claimRef`, so the
/// API server checks that the claim is gone before a node may delete the volume.
pub fn is_reclaimable(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let claim_uid = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    phase == Some("Released") && policy == Some("Delete") && claim_uid.is_some_and(|uid| !uid.is_empty())
}

/// Whether a node satisfies a volume's node affinity.
pub fn matches_node_affinity(volume: &PersistentVolume, node: Node<'_>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    affinity.is_none_or(|required| required.node_selector_terms.iter().any(|term| node.matches(term)))
}

/// The topology labels of a volume, each paired with its non-deprecated name.
const TOPOLOGY_LABELS: [(&str, &str); 4] = [
    (ZONE_LABEL, ZONE_LABEL),
    (REGION_LABEL, REGION_LABEL),
    (BETA_ZONE_LABEL, ZONE_LABEL),
    (BETA_REGION_LABEL, REGION_LABEL),
];

/// Whether a volume's zone and region labels match a node's (the VolumeZone filter). Multiple zones are separated by
/// `__`.
pub fn is_in_zone(volume: &PersistentVolume, node_labels: &Labels) -> bool {
    // A node without any topology labels matches every volume.
    TOPOLOGY_LABELS.iter().all(|(label, _)| !node_labels.contains_key(*label))
        || TOPOLOGY_LABELS.iter().all(|(label, current)| {
            let node_value = node_labels.get(*label).or_else(|| node_labels.get(*current));
            object::label(volume, label).is_none_or(|zones| {
                node_value.is_some_and(|node_value| zones.split("__").any(|zone_name| zone_name == node_value))
            })
        })
}

/// Returns the `storage` quantity of a capacity or request, in bytes.
pub fn storage_bytes(amounts: Option<&BTreeMap<String, Quantity>>) -> i64 {
    amounts.and_then(|amounts| amounts.get("storage")).map_or(0, |amount| resources::parse(amount).units())
}

/// Returns a volume's capacity in bytes.
pub fn capacity_bytes(volume: &PersistentVolume) -> i64 {
    storage_bytes(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Whether a volume can bind to a claim: it is not reserved for another, and satisfies the request.
pub fn fits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    mismatch(volume, claim).is_none()
}

/// What keeps a volume from binding to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Deleting,
    ClaimRef,
    Capacity,
    Class,
    AttributesClass,
    VolumeMode,
    AccessModes,
    Selector,
}

impl Mismatch {
    /// The text for the claim's `VolumeMismatch` event.
    pub fn message(self) -> &'static str {
        match self {
            Mismatch::Deleting => "the volume is marked for deletion",
            Mismatch::ClaimRef => "its claimRef names a different claim",
            Mismatch::Capacity => "requested PV is too small",
            Mismatch::Class => "storageClassName does not match",
            Mismatch::AttributesClass => "volumeAttributesClassName does not match",
            Mismatch::VolumeMode => "incompatible volumeMode",
            Mismatch::AccessModes => "incompatible accessMode",
            Mismatch::Selector => "selector does not match",
        }
    }
}

/// Returns the first reason why a volume cannot bind to a claim.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Mismatch> {
    let (Some(volume_spec), Some(claim_spec)) = (&volume.spec, &claim.spec) else { return Some(Mismatch::Capacity) };
    let names_claim = |reference: &ObjectReference| {
        let name = (reference.namespace.as_deref(), reference.name.as_deref());
        name == (claim.metadata.namespace.as_deref(), claim.metadata.name.as_deref())
            && reference.uid.as_deref().is_none_or(|uid| uid.is_empty() || uid == object::uid(claim))
    };
    let mode = |mode: &Option<String>| mode.as_deref().unwrap_or("Filesystem").to_owned();
    let offers = |wanted: &String| volume_spec.access_modes.iter().flatten().any(|mode| mode == wanted);
    let selects = |selector| Selector::from_typed(selector).matches(volume.metadata.labels.as_ref());
    // A volume that is pre-bound to the claim matches regardless of its class, access modes and labels.
    let is_free = volume_spec.claim_ref.is_none();
    if object::is_deleting(volume) {
        Some(Mismatch::Deleting)
    } else if !volume_spec.claim_ref.as_ref().is_none_or(names_claim) {
        Some(Mismatch::ClaimRef)
    } else if capacity_bytes(volume) < storage_bytes(claim_spec.resources.as_ref().and_then(|r| r.requests.as_ref())) {
        Some(Mismatch::Capacity)
    } else if is_free && class_of(volume, &volume_spec.storage_class_name) != class(claim) {
        Some(Mismatch::Class)
    } else if volume_spec.volume_attributes_class_name.as_deref().unwrap_or_default()
        != claim_spec.volume_attributes_class_name.as_deref().unwrap_or_default()
    {
        Some(Mismatch::AttributesClass)
    } else if mode(&volume_spec.volume_mode) != mode(&claim_spec.volume_mode) {
        Some(Mismatch::VolumeMode)
    } else if is_free && !claim_spec.access_modes.iter().flatten().all(offers) {
        Some(Mismatch::AccessModes)
    } else if is_free && volume_name(claim).is_none() && !claim_spec.selector.as_ref().is_none_or(selects) {
        Some(Mismatch::Selector)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn volumes_fit_claims() {
        let claim: PersistentVolumeClaim = from_value(json!({
            "metadata": {"name": "c", "namespace": "n", "uid": "u"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": "s"},
        }))
        .expect("a claim");
        let volume = |overrides: Value| -> PersistentVolume {
            let mut spec = json!({"accessModes": ["ReadWriteOnce", "ReadOnlyMany"], "capacity": {"storage": "2Gi"}, "storageClassName": "s"});
            spec.as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
            from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume")
        };
        for (overrides, expected) in [
            (json!({}), true),
            (json!({"capacity": {"storage": "1000Mi"}}), false),
            (json!({"storageClassName": "other"}), false),
            (json!({"accessModes": ["ReadOnlyMany"]}), false),
            (json!({"volumeMode": "Block"}), false),
            (json!({"claimRef": {"name": "c", "namespace": "n"}}), true),
            (json!({"claimRef": {"name": "c", "namespace": "n", "uid": "former"}}), false),
            (json!({"claimRef": {"name": "d", "namespace": "n"}}), false),
            (json!({"claimRef": {"name": "c", "namespace": "n"}, "storageClassName": "other"}), true),
            (json!({"claimRef": {"name": "c", "namespace": "n"}, "capacity": {"storage": "1"}}), false),
            (json!({"volumeAttributesClassName": "fast"}), false),
        ] {
            let volume = volume(overrides.clone());
            assert_eq!(fits(&volume, &claim), expected, "{overrides}");
            assert!(
                !expected || ["n/c", "s"].contains(&&*volume_index_key(&volume)),
                "{overrides}: the index must contain it"
            );
        }
    }

    #[test]
    fn zone_labels_must_match_node() {
        let labels = |pairs: &[(&str, &str)]| -> Labels {
            pairs.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect()
        };
        let (zone, deprecated_zone, region) = (TOPOLOGY_LABELS[0].0, TOPOLOGY_LABELS[2].0, TOPOLOGY_LABELS[1].0);
        for (volume, node, expected) in [
            (&[(zone, "a")][..], &[(zone, "a")][..], true),
            (&[(zone, "a")], &[], true),
            (&[], &[(zone, "a")], true),
            (&[(zone, "a")], &[(zone, "b")], false),
            (&[(zone, "a__b")], &[(zone, "b")], true),
            (&[(deprecated_zone, "a")], &[(zone, "a")], true),
            (&[(zone, "a"), (region, "r")], &[(zone, "a")], false),
        ] {
            let mut labelled = PersistentVolume::default();
            labelled.metadata.labels = Some(labels(volume));
            assert_eq!(is_in_zone(&labelled, &labels(node)), expected, "{volume:?} {node:?}");
        }
    }
}
