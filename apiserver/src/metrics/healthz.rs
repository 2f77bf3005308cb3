//! The `/livez`, `/readyz` and `/healthz` endpoints in kube-apiserver's format.

use api::metrics::{Check, ComponentHealth, verbose};
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::Status;

use crate::{
    app::App,
    metrics::Metrics,
    request::{info::HealthCheck, query::Query},
    response,
};

fn components(metrics: &Metrics) -> Vec<ComponentHealth> {
    metrics.components.get().map(|components| (components.health)()).unwrap_or_default()
}

/// Lists stalled components, for `minik8s status`.
pub fn stalled_components(metrics: &Metrics) -> Vec<ComponentHealth> {
    components(metrics).into_iter().filter(ComponentHealth::is_stalled).collect()
}

/// `livez` only needs a response. `readyz` and `healthz` also need a leader, free disk space, a server that is neither
/// starting nor stopping, and no stalled component.
pub(super) fn checks(app: &App, endpoint: &str) -> Vec<Check> {
    let mut checks = vec![Check::new("ping", None)];
    if endpoint == "livez" {
        return checks;
    }
    let leaderless = (!app.storage.has_leader()).then_some("the cluster has no leader");
    let unreadable = app.cluster.partitioned.borrow().then_some("reads time out: check this server's disk");
    let stalled = app.storage.store.raw().is_log_stalled().then_some("writes time out: check this server's disk");
    checks.push(Check::new("etcd", leaderless.or(unreadable).or(stalled)));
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
