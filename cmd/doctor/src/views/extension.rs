//! Admission webhooks and aggregated APIs.

use serde::Deserialize;

use super::{LabelSelector, Meta, Object, Reference};
use crate::graph::Id;

pub type ApiService = Object<Endpoint>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WebhookConfiguration {
    pub metadata: Meta,
    pub webhooks: Vec<Webhook>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Webhook {
    pub name: String,
    pub client_config: Endpoint,
    pub failure_policy: String,
    pub namespace_selector: LabelSelector,
    pub object_selector: LabelSelector,
    pub rules: Vec<WebhookRule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WebhookRule {
    pub operations: Vec<String>,
    pub api_groups: Vec<String>,
    pub resources: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Endpoint {
    pub service: Option<Reference>,
}

impl Endpoint {
    pub fn service_id(&self) -> Option<Id<'_>> {
        let service = self.service.as_ref()?;
        Some(Id::core("Service", service.namespace.as_deref()?, &service.name))
    }
}
