//! The messages that manage join tokens.

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CreateTokenRequest {
    pub ttl_seconds: i64,
    #[serde(default)]
    pub note: String,
}

/// The only message that has an expiring token's secret.
#[derive(Serialize, Deserialize)]
pub struct CreatedToken {
    #[serde(flatten)]
    pub info: TokenInfo,
    pub token: String,
    /// The URL for `--join`.
    pub server: String,
}

/// An expiring token, without its secret. Times are in RFC 3339 format.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenInfo {
    pub id: String,
    pub created: String,
    pub expires: String,
    pub expired: bool,
    pub note: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenList {
    pub tokens: Vec<TokenInfo>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedToken {
    pub id: String,
}

/// The new permanent token.
#[derive(Serialize, Deserialize)]
pub struct RotatedToken {
    pub token: String,
}
