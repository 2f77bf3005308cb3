//! What fills the store.

use serde::{Deserialize, Serialize};

/// From this share of the quota, servers report what fills the store, and the doctor warns.
pub const STORE_FILLING_PERCENT: u64 = 70;

/// Sizes are those that count against the quota. The largest comes first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoreBreakdown {
    pub namespaces: Vec<StoreUser>,
    pub resources: Vec<StoreUser>,
    /// The size of all revisions of Helm releases.
    pub helm_release_bytes: u64,
}

/// A namespace, or a resource such as `deployments.apps`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreUser {
    pub name: String,
    pub objects: u64,
    pub bytes: u64,
}
