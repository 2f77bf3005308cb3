//! Compiles the JSON decoders of the kinds that several components read, so that they do not each compile a copy.
//!
//! Below optimization level 2, a crate reuses the generic code that its dependencies have compiled, but never that of a
//! sibling. A missing kind only costs compile time.

use k8s_openapi::api::{
    core::v1::{ConfigMap, Event, PersistentVolume, PersistentVolumeClaim, Pod},
    networking::v1::{Ingress, IngressClass},
    resource::v1::{ResourceClaim, ResourceSlice},
    storage::v1::{CSIDriver, VolumeAttachment},
};
use serde::de::DeserializeOwned;

type Decoder = fn(&[u8]) -> bool;

/// Never read. The compiler generates the functions that a public static names, and the linker drops the unused ones.
pub static COMMON_DECODERS: &[Decoder] = &[
    decodes::<CSIDriver>,
    decodes::<ConfigMap>,
    decodes::<Event>,
    decodes::<Ingress>,
    decodes::<IngressClass>,
    decodes::<PersistentVolume>,
    decodes::<PersistentVolumeClaim>,
    decodes::<Pod>,
    decodes::<ResourceClaim>,
    decodes::<ResourceSlice>,
    decodes::<VolumeAttachment>,
];

fn decodes<K: DeserializeOwned>(json: &[u8]) -> bool {
    serde_json::from_slice::<K>(json).is_ok()
}
