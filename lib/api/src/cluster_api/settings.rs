//! A server's security-relevant settings, for `minik8s check`.

use serde::{Deserialize, Serialize};

use crate::release_0_3_0::renamed;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    /// Whether an OIDC issuer or authentication webhook is configured.
    #[serde(flatten, with = "renamed::user_authentication")]
    pub user_authentication: bool,
    /// Whether the EventRateLimit admission plugin is configured.
    #[serde(flatten, with = "renamed::event_rate_limit")]
    pub event_rate_limit: bool,
    /// `None` if audit logging is off.
    pub audit: Option<AuditSettings>,
    /// The Pod Security level that is enforced in namespaces without a label.
    pub pod_security: String,
    /// The URLs at which the server serves the etcd API.
    pub etcd: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditSettings {
    /// The path of the log. `-` is the standard output.
    pub log: String,
    /// The size at which the log is rotated.
    pub megabytes: u64,
    /// How many rotated files are kept.
    pub keep: u32,
    /// The sensitive requests that the policy never logs, such as `get secrets`.
    pub missed: Vec<String>,
}
