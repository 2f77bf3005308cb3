//! The status of encryption at rest.

use serde::{Deserialize, Serialize};

use crate::release_0_3_0::renamed;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EncryptionStatus {
    /// The leader's `--encrypt`.
    pub resources: Vec<String>,
    pub phase: EncryptionPhase,
    /// The ID of the key that encrypts new values.
    pub primary: u32,
    pub keys: Vec<EncryptionKey>,
    /// The number of values that are not yet stored as the settings and the primary key require.
    #[serde(flatten, with = "renamed::remaining")]
    pub remaining: usize,
    /// Why the rotation is not making progress.
    #[serde(flatten, with = "renamed::last_error")]
    pub last_error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptionPhase {
    /// No rotation is in progress.
    #[default]
    Settled,
    /// Values are being re-encrypted.
    Rewriting,
    /// Only old revisions still need the old keys.
    Retiring,
    /// A phase of a later release. Never sent.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EncryptionKey {
    pub id: u32,
    /// In RFC 3339 format.
    pub created: String,
    /// The number of values that are encrypted with it.
    pub values: usize,
}
