//! The Secrets, tokens and pod information in the requests to a driver.

use std::collections::BTreeMap;

use client::{Client, object};
use k8s_openapi::api::{
    core::v1::{Pod, Secret, SecretReference},
    storage::v1::CSIDriverSpec,
};
use serde_json::json;
use utils::with_causes;

use super::volume::CsiVolume;
use crate::podenv::{env::TokenKey, token_request::token};

/// The default token expiration.
const DEFAULT_TOKEN_TTL_SECONDS: i64 = 3600;

pub async fn secrets(
    client: &Client,
    secret_ref: Option<&SecretReference>,
) -> Result<BTreeMap<String, String>, String> {
    let Some(SecretReference { name: Some(name), namespace }) = secret_ref else { return Ok(BTreeMap::new()) };
    let found = client.get::<Secret>(namespace.as_deref().unwrap_or_default(), name).await;
    let data = found.map_err(|error| with_causes(&error))?.data.unwrap_or_default();
    Ok(data.into_iter().map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned())).collect())
}

/// Returns the volume context for `podInfoOnMount`.
pub fn pod_info(pod: &Pod, volume: &CsiVolume) -> BTreeMap<String, String> {
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone()).unwrap_or_default();
    let entries = [
        ("pod.name", object::name(pod).to_owned()),
        ("pod.namespace", object::namespace(pod).to_owned()),
        ("pod.uid", object::uid(pod).to_owned()),
        ("serviceAccount.name", account),
        ("ephemeral", volume.bound_claim.is_none().to_string()),
    ];
    entries.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value)).collect()
}

/// Requests the driver's service account tokens and encodes them by audience.
pub async fn tokens(client: &Client, pod: &Pod, driver_spec: &CSIDriverSpec) -> Result<Option<String>, String> {
    let mut tokens = serde_json::Map::new();
    for request in driver_spec.token_requests.iter().flatten() {
        let ttl_seconds = request.expiration_seconds.unwrap_or(DEFAULT_TOKEN_TTL_SECONDS);
        let audience = Some(request.audience.clone()).filter(|audience| !audience.is_empty());
        let key = TokenKey { audience, expiration_seconds: ttl_seconds };
        let expires_at = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(ttl_seconds);
        let token = token(client, pod, &key).await.map_err(|error| with_causes(&error))?;
        let token = token.ok_or("no token was issued for the pod's service account")?;
        tokens.insert(request.audience.clone(), json!({"token": token, "expirationTimestamp": expires_at.to_string()}));
    }
    Ok((!tokens.is_empty()).then(|| serde_json::Value::from(tokens).to_string()))
}
