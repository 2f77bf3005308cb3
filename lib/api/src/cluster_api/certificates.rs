//! The messages of certificate revocation and CA rotation.

use serde::{Deserialize, Serialize};

/// The users of the certificates that each server issues for itself.
pub const SERVER_USERS: [&str; 3] = ["minik8s-admin", "minik8s-apiserver", "minik8s-etcd-client"];

/// A client certificate. Servers also keep this in the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Certificate {
    pub serial: String,
    /// The SHA-256 fingerprint, as in the audit log's credential ID.
    pub fingerprint: String,
    /// The SHA-256 fingerprint of its CA.
    pub issuer: String,
    pub user: String,
    pub groups: Vec<String>,
    /// In RFC 3339 format and UTC, so that times compare as text.
    pub expires: String,
    pub revoked: bool,
    /// The member IDs of the servers that have had it in their data directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
}

/// Selects the certificates to revoke.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RevokeRequest {
    /// Serial numbers or fingerprints.
    pub ids: Vec<String>,
    pub user: Option<String>,
    /// A certificate that need not be listed, as DER in base64.
    pub certificate: Option<String>,
    pub dry_run: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokeResponse {
    pub certificates: Vec<Certificate>,
    /// Whether the request itself was made with one of them.
    pub includes_caller: bool,
}

/// The steps of a CA rotation, in order. Machines that are one step apart accept each other.
/// Servers also keep this in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// Both CAs are trusted, and the old one signs.
    Trust,
    /// Both CAs are trusted, and the new one signs.
    Sign,
    /// Only the new CA is trusted.
    Retire,
    /// No rotation is in progress.
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CaStatus {
    /// Increases with every revocation and step.
    pub version: u64,
    pub step: Step,
    /// The trusted CAs. The first one signs.
    pub authorities: Vec<Authority>,
    pub pending: Pending,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Authority {
    pub fingerprint: String,
    pub expires: String,
}

/// What has not caught up with the current version.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Pending {
    pub servers: Vec<String>,
    pub nodes: Vec<String>,
    /// Namespaces whose `kube-root-ca.crt` lacks the new CA.
    pub namespaces: Vec<String>,
    /// Pods that may know only the old CA, if that cannot cross-sign the new one.
    pub pods: Vec<String>,
}

/// Moves a rotation on by one step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RotateRequest {
    /// The version that the client has seen, so that a repeated request takes no second step.
    pub version: u64,
    pub abort: bool,
    pub skip_nodes: Vec<String>,
    pub ignore_pods: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct RotateResponse {
    /// The step that the rotation has reached.
    pub step: Step,
}

/// Keeps a message readable in a large cluster.
const MAX_NAMES: usize = 10;

impl Pending {
    /// Removes what the request does not wait for. Servers cannot be skipped, since they would drop out of the quorum.
    pub fn waive(&mut self, request: &RotateRequest) {
        self.nodes.retain(|node| !request.skip_nodes.contains(node));
        if request.ignore_pods {
            self.namespaces.clear();
            self.pods.clear();
        }
    }

    /// Returns a list such as `server a, node b`, or `None` if nothing is pending.
    pub fn describe(&self) -> Option<String> {
        let kinds = [
            ("server", &self.servers),
            ("node", &self.nodes),
            ("kube-root-ca.crt in", &self.namespaces),
            ("pod", &self.pods),
        ];
        let mut all = kinds.iter().flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind} {name}")));
        let shown = all.by_ref().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
        match all.count() {
            0 => (!shown.is_empty()).then_some(shown),
            more => Some(format!("{shown} and {more} more")),
        }
    }
}
