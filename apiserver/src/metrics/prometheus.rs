//! The `/metrics` and `/metrics/slis` endpoints.

use std::sync::Arc;

use api::metrics::{MetricType, MetricsPage};
use axum::body::Body;
use http::{Response, StatusCode};
use utils::{process::Usage, spawn_blocking};

use super::{healthz, status, storage};
use crate::{
    app::App,
    cluster::status::{
        backups,
        report::{self, Scope},
    },
    response,
    util::clock,
};

/// The Prometheus text format.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const PROTOBUF_CONTENT_TYPE: &str =
    "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";

/// Serves this process's metrics.
pub async fn metrics(app: &Arc<App>, accept: &str) -> Response<Body> {
    let plan = app.flow_control.plan().await;
    let report = report::local(app, Scope::Cluster).await;
    let uncovered_claims = uncovered_claims(app).await;
    drop_stale_series(app).await;
    respond(accept, |page| {
        app.metrics.requests.write(page);
        app.metrics.terminations.write(page);
        app.metrics.webhooks.write(page);
        app.metrics.client_certificates.write(page);
        app.metrics.api_services.write(page);
        app.flow_control.write_metrics(page, &plan);
        storage::write(page, &app.storage);
        status::write(page, &report, backups::last(&app.storage).as_ref(), uncovered_claims);
        write_process(page);
        if let Some(components) = app.metrics.components.get() {
            (components.write_metrics)(page);
        }
    })
}

/// Serves the health checks as metrics.
pub fn slis(app: &App, accept: &str) -> Response<Body> {
    respond(accept, |page| {
        let name = "kubernetes_healthcheck";
        page.family(name, MetricType::Gauge, "1 if a health check passes.");
        for endpoint in ["healthz", "livez", "readyz"] {
            for check in healthz::checks(app, endpoint) {
                page.sample(name, &[("name", &check.name), ("type", endpoint)], check.failure.is_none().into());
            }
        }
    })
}

/// Drops the series of deleted objects, including any that a request in flight has added since the deletion.
async fn drop_stale_series(app: &App) {
    app.metrics.requests.retain_served(&app.kinds);
    // If the configurations cannot be read, the series stay until the next scrape.
    let webhooks = &app.admission.webhooks;
    let _ = webhooks.query(&app.storage.store, |configured| app.metrics.webhooks.retain_configured(configured)).await;
}

async fn uncovered_claims(app: &Arc<App>) -> Option<usize> {
    if app.cluster.is_development {
        return Some(0);
    }
    let app = app.clone();
    spawn_blocking(move || backups::uncovered_claims(&app.storage, clock::seconds())).await.ok()?
}

fn respond(accept: &str, write: impl FnOnce(&mut MetricsPage)) -> Response<Body> {
    if prefers_protobuf(accept) {
        return response::bytes(StatusCode::OK, PROTOBUF_CONTENT_TYPE, MetricsPage::encode_protobuf(write));
    }
    let mut page = MetricsPage::default();
    write(&mut page);
    response::bytes(StatusCode::OK, CONTENT_TYPE, page.into_text())
}

/// Whether an `Accept` header ranks the protobuf format above the text format. The earlier one wins a tie.
fn prefers_protobuf(accept: &str) -> bool {
    let (mut best_quality, mut is_protobuf_best) = (0.0, false);
    for range in accept.split(',') {
        let parts: Vec<&str> = range.split(';').map(str::trim).collect();
        let quality: f32 = parts.iter().find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        let is_protobuf = PROTOBUF_CONTENT_TYPE.split("; ").all(|part| parts.contains(&part));
        if quality > best_quality && (is_protobuf || parts.contains(&"text/plain")) {
            (best_quality, is_protobuf_best) = (quality, is_protobuf);
        }
    }
    is_protobuf_best
}

fn write_process(page: &mut MetricsPage) {
    let name = "kubernetes_build_info";
    let (major, minor) = api::release();
    page.family(name, MetricType::Gauge, "The version of Kubernetes that is served.");
    page.sample(name, &[("major", major), ("minor", minor), ("git_version", api::VERSION)], 1.0);
    let Some(usage) = Usage::read() else { return };
    for (name, metric_type, help, value) in [
        ("process_cpu_seconds_total", MetricType::Counter, "CPU time used.", usage.cpu_seconds),
        ("process_resident_memory_bytes", MetricType::Gauge, "Resident memory.", usage.resident_bytes),
    ] {
        page.family(name, metric_type, help);
        page.sample(name, &[], value);
    }
}
