//! PersistentVolumeClaims.

use serde::Deserialize;

use super::Object;

pub type Claim = Object<ClaimSpec>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimSpec {
    pub storage_class_name: String,
    pub volume_name: String,
    pub access_modes: Vec<String>,
}
