//! The file systems on which a node keeps data.

use serde::{Deserialize, Serialize};

/// From this usage on, a node measures what fills a file system, and the doctor warns.
pub const FILLING_PERCENT: u64 = 85;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskObservations {
    /// Set by the server.
    pub node: String,
    /// A directory on it.
    pub path: String,
    /// Equal for two directories only if they are on one file system of one machine.
    pub file_system: String,
    /// Like `used_bytes`, without the blocks that are reserved for root.
    pub size_bytes: u64,
    pub used_bytes: u64,
    /// The part of `used_bytes` that deleted volumes take, which the node frees before it runs short.
    pub trash_bytes: u64,
    /// The largest ones, and those furthest over their capacity. Empty unless the file system is filling up.
    pub users: Vec<DiskUser>,
}

/// A local volume, or another directory of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskUser {
    /// For people, such as `claim shop/uploads` or `images`.
    pub name: String,
    /// Empty, like `claim`, unless it is a claim's volume.
    pub namespace: String,
    pub claim: String,
    pub bytes: u64,
    /// The declared size of a volume.
    pub capacity_bytes: Option<u64>,
}

impl DiskObservations {
    /// The usage without the trash, rounded up as by `df`.
    pub fn percent(&self) -> u64 {
        self.used_bytes.saturating_sub(self.trash_bytes).saturating_mul(100).div_ceil(self.size_bytes.max(1))
    }

    pub fn is_filling(&self) -> bool {
        self.percent() >= FILLING_PERCENT
    }
}

impl DiskUser {
    pub fn excess_bytes(&self) -> u64 {
        self.capacity_bytes.map_or(0, |capacity| self.bytes.saturating_sub(capacity))
    }
}
