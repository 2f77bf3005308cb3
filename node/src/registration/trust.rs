//! The cluster's revocations and CA rotations, as a node follows them.

use api::cluster_api::{TrustUpdate, paths};
use client::{Cache, Client, RequestContent};
use k8s_openapi::api::core::v1::Namespace;

use crate::Error;

/// Reports what the node has applied, and returns what it should. The server counts a match as a confirmation.
pub async fn exchange(client: &Client, applied: &TrustUpdate) -> Result<TrustUpdate, Error> {
    let content = RequestContent::json(applied).map_err(Error::Client)?;
    client.call(http::Method::POST, paths::NODE_TRUST.to_owned(), Some(content)).await.map_err(Error::Renewal)
}

/// Waits until the servers announce another value than `seen` in an annotation of `kube-system`, and returns it.
pub async fn next_announcement(namespaces: &Cache<Namespace>, annotation: &str, seen: Option<&str>) -> Option<String> {
    let mut changes = namespaces.subscribe();
    namespaces.synced().await;
    loop {
        let namespace = namespaces.get("", "kube-system");
        let announced = namespace.and_then(|it| it.metadata.annotations.as_ref()?.get(annotation).cloned());
        if announced.as_deref() != seen {
            return announced;
        }
        changes.next().await;
    }
}
