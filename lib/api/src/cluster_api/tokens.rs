//! The messages that manage join tokens.

use serde::{Deserialize, Serialize};

/// What a token joins a machine as.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenRole {
    #[default]
    Agent,
    Server,
}

impl TokenRole {
    pub fn name(self) -> &'static str {
        match self {
            TokenRole::Agent => "agent",
            TokenRole::Server => "server",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CreateTokenRequest {
    /// 0 for a permanent token.
    pub ttl_seconds: i64,
    #[serde(default)]
    pub note: String,
    #[serde(default)]
    pub role: TokenRole,
}

/// The only message that has a created token's secret.
#[derive(Serialize, Deserialize)]
pub struct CreatedToken {
    #[serde(flatten)]
    pub info: TokenInfo,
    pub token: String,
    /// The URL for `--join`.
    pub server: String,
}

/// A token, without its secret. Times are in RFC 3339 format.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenInfo {
    pub id: String,
    pub role: TokenRole,
    /// Empty for a token file and a shared secret.
    pub created: String,
    /// In the year 9999 for a permanent token.
    pub expires: String,
    pub expired: bool,
    pub permanent: bool,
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

/// The new content of the token file.
#[derive(Serialize, Deserialize)]
pub struct RotatedToken {
    pub token: String,
}
