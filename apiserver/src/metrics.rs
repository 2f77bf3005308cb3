//! Health endpoints, Prometheus metrics and the resource metrics API.

pub mod healthz;
pub mod requests;
pub mod resource_api;
pub mod resource_usage;
mod status;

use std::{sync::OnceLock, time::Duration};

use api::metrics::{ComponentHealth, MetricsPage};
use parking_lot::Mutex;

use crate::{
    metrics::{
        requests::{RequestMetrics, WebhookMetrics},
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
    pub webhooks: WebhookMetrics,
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
}

/// Health and metrics callbacks for the other components in this process.
pub struct ComponentProbes {
    pub health: Box<dyn Fn() -> Vec<ComponentHealth> + Send + Sync>,
    pub write_metrics: Box<dyn Fn(&mut MetricsPage) + Send + Sync>,
}
