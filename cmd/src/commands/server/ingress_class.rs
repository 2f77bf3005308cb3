//! Records the server's ingress flags on the built-in IngressClass, which all nodes watch.

use std::time::Duration;

use api::{net::ingress_class, well_known::DEFAULT_CERTIFICATE_ANNOTATION};
use client::{Client, Patch, RequestContent};
use ingress_config::DISABLED_ANNOTATION;
use reqwest::Method;
use serde_json::{Value, json};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Settings {
    pub is_disabled: bool,
    pub default_certificate: Option<String>,
}

/// Sets or removes the annotations. Retries until that succeeds.
pub async fn record(client: Client, settings: Settings) {
    let mut is_reported = false;
    while let Err(error) = try_record(&client, &settings).await {
        if !std::mem::replace(&mut is_reported, true) {
            tracing::warn!(%error, "failed to update the built-in IngressClass; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn try_record(client: &Client, settings: &Settings) -> client::Result<()> {
    let built_in = ingress_class::built_in_class();
    let path = format!("/apis/networking.k8s.io/v1/ingressclasses/{}", api::meta::name(&built_in));
    let class: Value = client.call(Method::GET, path.clone(), None).await?;
    let desired = json!({
        DISABLED_ANNOTATION: settings.is_disabled.then_some("true"),
        DEFAULT_CERTIFICATE_ANNOTATION: settings.default_certificate,
    });
    if desired.as_object().into_iter().flatten().any(|(name, value)| class["metadata"]["annotations"][name] != *value) {
        let patch = Patch::Merge(json!({"metadata": {"annotations": desired}}));
        let _: Value = client.call(Method::PATCH, path, Some(RequestContent::patch(&patch)?)).await?;
    }
    Ok(())
}
