//! The `/livez`, `/readyz` and `/healthz` endpoints in kube-apiserver's format, and `/metrics`.

use std::sync::Arc;

use api::metrics::{Check, ComponentHealth, MetricType, MetricsPage, verbose};
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::Status;

use crate::{
    app::App,
    cluster::status::{
        backups,
        report::{self, Report, Scope},
    },
    flowcontrol::Plan,
    metrics::Metrics,
    request::{info::HealthCheck, query::Query},
    response,
};

/// The Prometheus text format.
const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const PROTOBUF_CONTENT_TYPE: &str =
    "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";

fn components(metrics: &Metrics) -> Vec<ComponentHealth> {
    metrics.components.get().map(|components| (components.health)()).unwrap_or_default()
}

/// Lists stalled components, for `minik8s status`.
pub fn stalled_components(metrics: &Metrics) -> Vec<ComponentHealth> {
    components(metrics).into_iter().filter(ComponentHealth::is_stalled).collect()
}

/// `livez` only needs a response. `readyz` and `healthz` also need a leader, free disk space, a server that is neither
/// starting nor stopping, and no stalled component.
fn checks(app: &App, endpoint: &str) -> Vec<Check> {
    let mut checks = vec![Check::new("ping", None)];
    if endpoint == "livez" {
        return checks;
    }
    checks.push(Check::new("etcd", (!app.storage.has_leader()).then_some("the cluster has no leader")));
    checks.push(Check::new("disk", app.storage.store.raw().is_disk_full().then_some("the server's disk is full")));
    checks.push(Check::new("bootstrap", (!app.lifecycle.is_ready()).then_some("the server is starting")));
    checks.push(Check::new("shutdown", (*app.lifecycle.stop.borrow()).then_some("the server is shutting down")));
    checks.extend(components(&app.metrics).iter().map(ComponentHealth::check));
    checks
}

/// Serves a health endpoint: `ok`, or one line per check if verbose.
pub fn health(app: &App, probe: &HealthCheck, query: &Query) -> Result<Response<Body>, Status> {
    let mut checks = checks(app, probe.endpoint);
    if !probe.check.is_empty() {
        checks.retain(|check| check.name == probe.check);
        if checks.is_empty() {
            return Err(Status::no_such_resource());
        }
    }
    checks.retain(|check| !query.all("exclude").flat_map(|names| names.split(',')).any(|name| name == check.name));
    let failed: Vec<String> =
        checks.iter().filter_map(|c| Some(format!("{}: {}", c.name, c.failure.as_deref()?))).collect();
    if query.flag("verbose") {
        let code = if failed.is_empty() { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
        return Ok(response::bytes(code, "text/plain; charset=utf-8", verbose(probe.endpoint, &checks)));
    }
    match failed.as_slice() {
        [] => Ok(response::text("ok")),
        failed => Err(Status::service_unavailable(failed.join("; ")).retry_after(1)),
    }
}

/// Serves this process's Prometheus metrics.
pub async fn metrics(app: &Arc<App>, accept: &str) -> Response<Body> {
    let plan = app.flow_control.plan().await;
    let report = report::local(app, Scope::Cluster).await;
    if prefers_protobuf(accept) {
        let body = MetricsPage::encode_protobuf(|page| write_metrics(page, app, &plan, &report));
        return response::bytes(StatusCode::OK, PROTOBUF_CONTENT_TYPE, body);
    }
    let mut page = MetricsPage::default();
    write_metrics(&mut page, app, &plan, &report);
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

fn write_metrics(page: &mut MetricsPage, app: &App, plan: &Plan, report: &Report) {
    app.metrics.requests.write(page);
    app.metrics.webhooks.write(page);
    app.flow_control.write_metrics(page, plan);
    let (name, (major, minor)) = ("kubernetes_build_info", api::release());
    page.family(name, MetricType::Gauge, "The version of Kubernetes that is served.");
    page.sample(name, &[("major", major), ("minor", minor), ("git_version", api::VERSION)], 1.0);
    let status = app.storage.store.raw().status();
    for (name, help, value) in [
        ("apiserver_storage_size_bytes", "Bytes that the store holds.", status.bytes as f64),
        ("etcd_server_has_leader", "Whether the cluster has a leader.", f64::from(u8::from(app.storage.has_leader()))),
        ("etcd_debugging_mvcc_current_revision", "The store's revision.", status.revision as f64),
        ("etcd_debugging_mvcc_keys_total", "Keys in the store.", status.keys as f64),
    ] {
        page.family(name, MetricType::Gauge, help);
        page.sample(name, &[], value);
    }
    super::status::write(page, report, backups::last(&app.storage).as_ref());
    write_process_metrics(page);
    if let Some(components) = app.metrics.components.get() {
        (components.write_metrics)(page);
    }
}

/// Writes process metrics from proc_pid_stat(5) and proc_pid_status(5).
fn write_process_metrics(page: &mut MetricsPage) {
    const SECONDS_PER_TICK: f64 = 0.01;
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields are numbered from 1: 14 is utime and 15 is stime. Field 2 is the program's name in parentheses,
    // which may contain spaces, so counting starts after it, at field 3.
    let field = |nth: usize| stat.rsplit_once(") ")?.1.split(' ').nth(nth - 3)?.parse::<f64>().ok();
    // `stat` counts memory in pages, whose size differs between kernels. `status` counts it in KiB.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident_kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    let resident_kib = resident_kib.and_then(|number| number.parse::<f64>().ok());
    let (Some(user), Some(system), Some(resident_kib)) = (field(14), field(15), resident_kib) else { return };
    for (name, metric_type, help, value) in [
        ("process_cpu_seconds_total", MetricType::Counter, "CPU time used.", (user + system) * SECONDS_PER_TICK),
        ("process_resident_memory_bytes", MetricType::Gauge, "Resident memory.", resident_kib * 1024.0),
    ] {
        page.family(name, metric_type, help);
        page.sample(name, &[], value);
    }
}
