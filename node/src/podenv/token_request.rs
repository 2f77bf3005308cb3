//! Requests service account tokens for projected volumes and CSI drivers.

use client::Client;
use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::Pod,
};

use crate::podenv::env::TokenKey;

/// Requests a token bound to the pod. Returns `None` if the API issues none.
pub async fn token(client: &Client, pod: &Pod, key: &TokenKey) -> Result<Option<String>, client::Error> {
    let meta = &pod.metadata;
    let account = pod.spec.as_ref().and_then(|s| s.service_account_name.as_deref()).unwrap_or("default");
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let request = TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: key.audience.as_ref().map(|audience| vec![audience.clone()]),
            expiration_seconds: Some(key.expiration_seconds),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Pod".to_owned()),
                name: meta.name.clone(),
                uid: meta.uid.clone(),
            }),
            ..TokenRequestSpec::default()
        }),
        ..TokenRequest::default()
    };
    let url = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
    let content = client::RequestContent::json(&request)?;
    match client.call::<TokenRequest>(http::Method::POST, url, Some(content)).await {
        Ok(response) => Ok(response.status.and_then(|status| status.token)),
        Err(error) if error.is_transient() => Err(error),
        // Any permanent error, as when the API has no such subresource or the account does not exist.
        Err(_) => Ok(None),
    }
}
