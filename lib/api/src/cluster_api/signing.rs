//! The status of the keys that sign ServiceAccount tokens.

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SigningStatus {
    /// Newest first.
    pub keys: Vec<SigningKey>,
}

/// Times are in RFC 3339 format.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SigningKey {
    pub id: String,
    /// Whether it signs new tokens now.
    pub signs: bool,
    pub created: String,
    /// When the next key takes over, which may be in the future.
    pub replaced: Option<String>,
    /// When it can be removed.
    pub ends: Option<String>,
    /// The Secrets that hold a token of this key, as `NAMESPACE/NAME`.
    pub secrets: Vec<String>,
}
