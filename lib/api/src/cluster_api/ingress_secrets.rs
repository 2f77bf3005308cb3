//! A node asks which of the Secrets of its ingress it need not read again.

use serde::{Deserialize, Serialize};

/// Bounds one request's work.
pub const MAX_SECRETS: usize = 1000;

#[derive(Debug, Serialize, Deserialize)]
pub struct CheckRequest {
    pub secrets: Vec<SecretVersion>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretVersion {
    pub namespace: String,
    pub name: String,
    pub resource_version: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CheckResponse {
    /// The positions in the request of the Secrets that still have that version, and that the ingress may read.
    pub unchanged: Vec<usize>,
}
