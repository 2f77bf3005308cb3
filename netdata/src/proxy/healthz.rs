//! kube-proxy's own ports. Cloud load balancers probe `/healthz` to choose the nodes for a Service with
//! `externalTrafficPolicy: Cluster`.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use api::{components::Component, metrics::MetricsPage, net::ip_family::Dual};
use client::Cache;
use futures_util::future::join_all;
use k8s_openapi::{
    api::core::v1::{Namespace, Node},
    jiff::Timestamp,
};
use serde_json::json;
use shared::{agent_ports::HEALTHZ_PORT, components};

use super::http::{self, Handler};
use crate::sync::ServiceProxy;

/// On loopback only.
const METRICS_PORT: u16 = 10249;
/// The cluster autoscaler sets this taint on a node that it is about to remove.
const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

pub struct ProxyHealth {
    pub last_synced: Option<Timestamp>,
    pub is_failing: bool,
    pub node: Option<Arc<Node>>,
}

/// Serves until dropped. While the proxy is disabled, the ports are free for its replacement.
pub async fn run(proxy: Arc<ServiceProxy>, node_ips: Dual<IpAddr>, namespaces: Arc<Cache<Namespace>>) {
    loop {
        components::until_enabled(&namespaces, Component::KubeProxy).await;
        tokio::select! {
            () = serve_all(Arc::clone(&proxy), node_ips) => return,
            () = components::until_disabled(&namespaces, Component::KubeProxy) => {}
        }
    }
}

async fn serve_all(proxy: Arc<ServiceProxy>, node_ips: Dual<IpAddr>) {
    let (loopback, for_health) = (IpAddr::from(Ipv4Addr::LOCALHOST), Arc::clone(&proxy));
    let health: Handler = Arc::new(move |path: &str| health_response(path, &for_health.health(), Timestamp::now()));
    let metrics: Handler = Arc::new(move |path: &str| metrics_response(path, &proxy));
    let mut servers = vec![serve(SocketAddr::new(loopback, METRICS_PORT), metrics)];
    for ip in BTreeSet::from_iter(node_ips.iter().chain([loopback])) {
        servers.push(serve(SocketAddr::new(ip, HEALTHZ_PORT), Arc::clone(&health)));
    }
    join_all(servers).await;
}

async fn serve(address: SocketAddr, handler: Handler) {
    // Not a warning: nodes that share a machine also share its loopback address.
    let report = |error: std::io::Error| tracing::info!(%error, %address, "failed to bind a kube-proxy port; retrying");
    http::serve(http::bind(address, report).await, handler).await;
}

fn health_response(path: &str, health: &ProxyHealth, now: Timestamp) -> String {
    // A restarted agent counts as healthy before its first sync, because the previous rules still work.
    let mut is_healthy = !health.is_failing;
    let mut body =
        json!({"lastUpdated": health.last_synced.unwrap_or(now).to_string(), "currentTime": now.to_string()});
    match path {
        "/livez" => {}
        "/healthz" => {
            let is_eligible = !health.node.as_deref().is_some_and(is_leaving);
            body["nodeEligible"] = is_eligible.into();
            is_healthy &= is_eligible;
        }
        _ => return not_found(),
    }
    body["healthy"] = is_healthy.into();
    let status = if is_healthy { "200 OK" } else { "503 Service Unavailable" };
    http::response(status, "application/json", "", &body.to_string())
}

fn is_leaving(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some() || taints.any(|taint| taint.key == TO_BE_DELETED_TAINT)
}

fn metrics_response(path: &str, proxy: &ServiceProxy) -> String {
    let body = match path {
        "/proxyMode" => "nftables".to_owned(),
        "/metrics" => {
            let mut page = MetricsPage::default();
            proxy.sync_metrics().write(&mut page);
            page.into_text()
        }
        _ => return not_found(),
    };
    http::response("200 OK", "text/plain; charset=utf-8", "", &body)
}

fn not_found() -> String {
    http::response("404 Not Found", "text/plain", "", "not found\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthz_fails_for_broken_rules_and_leaving_nodes() {
        for (path, is_failing, taint, code) in [
            ("/healthz", false, "other", 200),
            ("/healthz", true, "other", 503),
            ("/healthz", false, TO_BE_DELETED_TAINT, 503),
            ("/livez", false, TO_BE_DELETED_TAINT, 200),
            ("/metrics", false, "other", 404),
        ] {
            let node = json!({"spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}});
            let node = Some(Arc::new(serde_json::from_value(node).unwrap()));
            let response =
                health_response(path, &ProxyHealth { last_synced: None, is_failing, node }, Timestamp::UNIX_EPOCH);
            assert!(response.starts_with(&format!("HTTP/1.1 {code} ")), "{path} {taint}: {response}");
        }
    }
}
