//! Health endpoints, Prometheus metrics and the resource metrics API.

mod api_services;
pub mod client_certificates;
pub mod excluded_time;
pub mod healthz;
pub mod prometheus;
pub mod requests;
pub mod resource_api;
pub mod resource_usage;
mod status;
mod storage;

use std::{sync::OnceLock, time::Duration};

use api::metrics::{ComponentHealth, MetricsPage};
use parking_lot::Mutex;

use crate::{
    crd_watch::ServedKinds,
    metrics::{
        api_services::ApiServiceMetrics,
        client_certificates::ClientCertificateMetrics,
        requests::{RequestMetrics, Terminations, WebhookMetrics},
        resource_usage::UsageSamples,
    },
    util::clock::LogThrottle,
};

/// Rate-limits the log, since a dead webhook fails every request that it matches.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// What the API server records about itself, the other components and the nodes.
#[derive(Default)]
pub struct Metrics {
    pub requests: RequestMetrics,
    pub terminations: Terminations,
    pub webhooks: WebhookMetrics,
    pub client_certificates: ClientCertificateMetrics,
    pub api_services: ApiServiceMetrics,
    /// Set once at process startup.
    pub components: OnceLock<ComponentProbes>,
    /// For the resource metrics API.
    node_usage: UsageSamples,
    failure_log: Mutex<LogThrottle>,
}

impl Metrics {
    /// Whether a failed request may be logged now.
    pub fn should_log_failure(&self) -> bool {
        self.failure_log.lock().is_due(FAILURE_LOG_INTERVAL)
    }

    /// Drops the series of resources that leave the catalog, so that a server that is never scraped frees them too.
    pub async fn drop_unserved_resources(&self, kinds: &ServedKinds) {
        let mut catalogs = kinds.catalog.subscribe();
        while catalogs.changed().await.is_ok() {
            self.requests.retain_served(kinds);
        }
    }
}

/// Health and metrics callbacks for the other components in this process.
pub struct ComponentProbes {
    pub health: Box<dyn Fn() -> Vec<ComponentHealth> + Send + Sync>,
    pub write_metrics: Box<dyn Fn(&mut MetricsPage) + Send + Sync>,
}
