//! PersistentVolumeClaims, PersistentVolumes, StorageClasses and CSIDrivers.

use api::meta::quantity::Quantity;
use k8s_openapi::{
    api::{core::v1 as core_v1, storage::v1::CSIDriverSpec},
    apimachinery::pkg::apis::meta::v1 as meta_v1,
};
use serde::Deserialize;
use shared::{storage, storage::Mismatch};

use super::{Conditions, Labels, Meta, Object, View};

pub type Claim = Object<ClaimSpec, ClaimStatus>;
pub type CsiDriver = Object<CSIDriverSpec>;
pub type PersistentVolume = Object<VolumeSpec>;
type Amounts = std::collections::BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>;

impl Claim {
    pub fn request(&self) -> Quantity {
        size(&self.spec.resources.requests)
    }

    pub fn capacity(&self) -> Quantity {
        size(&self.status.capacity)
    }

    /// Why the controller does not bind a volume to this claim.
    pub fn mismatch(&self, volume: &PersistentVolume) -> Option<Mismatch> {
        if volume.is_deleting() {
            return Some(Mismatch::Deleting);
        }
        let wanted = core_v1::PersistentVolumeClaimSpec {
            storage_class_name: Some(self.spec.storage_class_name.clone()),
            access_modes: Some(self.spec.access_modes.clone()),
            resources: Some(self.spec.resources.clone()),
            selector: self.spec.selector.clone(),
            volume_name: Some(self.spec.volume_name.clone()),
            volume_mode: self.spec.volume_mode.clone(),
            volume_attributes_class_name: self.spec.volume_attributes_class_name.clone(),
            ..Default::default()
        };
        let offered = core_v1::PersistentVolumeSpec {
            storage_class_name: Some(volume.spec.storage_class_name.clone()),
            access_modes: Some(volume.spec.access_modes.clone()),
            capacity: volume.spec.capacity.clone(),
            claim_ref: volume.spec.claim_ref.clone(),
            volume_mode: volume.spec.volume_mode.clone(),
            volume_attributes_class_name: volume.spec.volume_attributes_class_name.clone(),
            ..Default::default()
        };
        storage::mismatch(
            &core_v1::PersistentVolume { metadata: typed(&volume.metadata), spec: Some(offered), status: None },
            &core_v1::PersistentVolumeClaim { metadata: typed(&self.metadata), spec: Some(wanted), status: None },
        )
    }

    /// Whether the names differ only as `db-pvc` and `shop-db-pv` do, in the namespace `shop`.
    pub fn is_named_like(&self, volume: &PersistentVolume) -> bool {
        let stem = |name: &str| -> String {
            let name = name.strip_prefix(self.namespace()).unwrap_or(name);
            name.split('-').filter(|word| !["pv", "pvc", "claim", "volume"].contains(word)).collect()
        };
        stem(self.name()) == stem(volume.name())
    }
}

impl PersistentVolume {
    pub fn capacity(&self) -> Quantity {
        size(&self.spec.capacity)
    }

    /// The namespace and name in its `claimRef`.
    pub fn claim(&self) -> Option<(&str, &str)> {
        let reference = self.spec.claim_ref.as_ref()?;
        Some((reference.namespace.as_deref().unwrap_or_default(), reference.name.as_deref().unwrap_or_default()))
    }
}

fn size(amounts: &Option<Amounts>) -> Quantity {
    amounts.as_ref().and_then(|amounts| amounts.get("storage")?.0.parse().ok()).unwrap_or(Quantity::ZERO)
}

fn typed(meta: &Meta) -> meta_v1::ObjectMeta {
    meta_v1::ObjectMeta {
        namespace: Some(meta.namespace.clone()),
        name: Some(meta.name.clone()),
        uid: Some(meta.uid.clone()),
        labels: Some(meta.labels.clone()),
        annotations: Some(meta.annotations.clone()),
        ..Default::default()
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimSpec {
    pub storage_class_name: String,
    pub volume_name: String,
    pub access_modes: Vec<String>,
    pub selector: Option<meta_v1::LabelSelector>,
    pub volume_mode: Option<String>,
    resources: core_v1::VolumeResourceRequirements,
    volume_attributes_class_name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimStatus {
    pub phase: String,
    pub conditions: Conditions,
    capacity: Option<Amounts>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeSpec {
    pub storage_class_name: String,
    pub access_modes: Vec<String>,
    pub node_affinity: core_v1::VolumeNodeAffinity,
    pub volume_mode: Option<String>,
    pub csi: Option<CsiSource>,
    capacity: Option<Amounts>,
    claim_ref: Option<core_v1::ObjectReference>,
    volume_attributes_class_name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageClass {
    pub metadata: Meta,
    pub provisioner: String,
    pub parameters: Labels,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct CsiSource {
    pub driver: String,
}
