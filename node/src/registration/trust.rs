//! The cluster's revocations and CA rotations, as a node follows them.

use std::collections::BTreeSet;

use client::{Cache, Client, RequestContent};
use k8s_openapi::api::core::v1::Namespace;
use serde::{Deserialize, Serialize};
use tls_verify::clients::ClientPolicy;

use crate::Error;

const TRUST_PATH: &str = "/minik8s/v1/trust";
/// On the `kube-system` Namespace. Users may be able to edit it, so it only says when to ask a server.
const VERSION_ANNOTATION: &str = "minik8s.io/trust-version";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Zero until the cluster's first revocation or CA rotation.
    pub version: u64,
    /// The serial numbers of revoked client certificates.
    pub revoked: BTreeSet<String>,
    /// The hashes of the cluster's earlier CAs.
    #[serde(rename = "formerCAs")]
    pub former_cas: Vec<String>,
}

impl Trust {
    /// Which clients the kubelet server accepts. Before the first rotation, the issuer needs no check beyond TLS.
    pub fn client_policy(&self, ca: &str) -> ClientPolicy {
        ClientPolicy::new(if self.former_cas.is_empty() { "" } else { ca }, self.revoked.clone())
    }
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustUpdate {
    /// The trusted CAs. The first one signs.
    pub ca: String,
    pub trust: Trust,
}

/// Reports what the node has applied, and returns what it should. The server counts a match as a confirmation.
pub async fn exchange(client: &Client, applied: &TrustUpdate) -> Result<TrustUpdate, Error> {
    let content = RequestContent::json(applied).map_err(Error::Client)?;
    client.call(http::Method::POST, TRUST_PATH.to_owned(), Some(content)).await.map_err(Error::Renewal)
}

/// Waits until the servers announce another version than `seen`, and returns it.
pub async fn next_announcement(namespaces: &Cache<Namespace>, seen: Option<&str>) -> Option<String> {
    let mut changes = namespaces.subscribe();
    namespaces.synced().await;
    loop {
        let namespace = namespaces.get("", "kube-system");
        let announced = namespace.and_then(|it| it.metadata.annotations.as_ref()?.get(VERSION_ANNOTATION).cloned());
        if announced.as_deref() != seen {
            return announced;
        }
        changes.next().await;
    }
}
