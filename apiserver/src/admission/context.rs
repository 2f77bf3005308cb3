//! What admission plugins, webhooks and policies may use of the API server.

use crate::{
    admission::Admission, authz::Authorization, crd_watch::ServedKinds, egress::Egress,
    metrics::requests::WebhookMetrics, storage::Storage, trust::Trust,
};

pub struct AdmissionContext<'a> {
    pub admission: &'a Admission,
    pub storage: &'a Storage,
    pub kinds: &'a ServedKinds,
    pub authz: &'a Authorization,
    /// Reaches admission and conversion webhooks.
    pub egress: &'a Egress,
    /// Signs approved CertificateSigningRequests.
    pub trust: &'a Trust,
    pub webhook_metrics: &'a WebhookMetrics,
}
