//! PersistentVolumeClaims and StorageClasses.

use serde::Deserialize;

use super::{Labels, Meta, Object};

pub type Claim = Object<ClaimSpec>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimSpec {
    pub storage_class_name: String,
    pub volume_name: String,
    pub access_modes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageClass {
    pub metadata: Meta,
    pub provisioner: String,
    pub parameters: Labels,
}
