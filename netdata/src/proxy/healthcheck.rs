//! Serves `healthCheckNodePort`, which tells load balancers whether this node has endpoints for a Service with
//! `externalTrafficPolicy: Local`. Responses match kube-proxy's.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use client::Key;
use tokio::{sync::watch, task::JoinHandle};

use super::http;

/// The state reported on a Service's health check port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    pub service: Key,
    pub port: u16,
    /// How many endpoints of the service are ready on this node.
    pub local_endpoints: usize,
}

/// The health check listeners. They close on drop.
#[derive(Debug)]
pub struct HealthCheckServer {
    /// The wildcard address: 0.0.0.0, or :: for both families.
    bind_ip: IpAddr,
    listeners: BTreeMap<u16, PortListener>,
}

#[derive(Debug)]
struct PortListener {
    check: watch::Sender<HealthCheck>,
    task: JoinHandle<()>,
}

impl Drop for PortListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl HealthCheckServer {
    pub fn new(bind_ip: IpAddr) -> HealthCheckServer {
        HealthCheckServer { bind_ip, listeners: BTreeMap::new() }
    }

    /// Replaces the set of served ports.
    pub fn set<'a>(&mut self, desired: impl Iterator<Item = &'a HealthCheck>) {
        let desired = by_port(desired);
        self.listeners.retain(|port, _| desired.contains_key(port));
        for (port, check) in desired {
            match self.listeners.get(&port) {
                Some(listener) => {
                    listener.check.send_if_modified(|current| {
                        let changed = current != check;
                        *current = check.clone();
                        changed
                    });
                }
                None => {
                    let (sender, receiver) = watch::channel(check.clone());
                    let task = tokio::spawn(serve(self.bind_ip, receiver));
                    self.listeners.insert(port, PortListener { check: sender, task });
                }
            }
        }
    }
}

/// Picks one check per port. For a dual-stack Service, the family with more endpoints wins. Pure.
fn by_port<'a>(checks: impl Iterator<Item = &'a HealthCheck>) -> BTreeMap<u16, &'a HealthCheck> {
    let mut checks_by_port = BTreeMap::new();
    for check in checks {
        let best = checks_by_port.entry(check.port).or_insert(check);
        if check.local_endpoints > best.local_endpoints {
            *best = check;
        }
    }
    checks_by_port
}

async fn serve(bind_ip: IpAddr, check: watch::Receiver<HealthCheck>) {
    let address = SocketAddr::new(bind_ip, check.borrow().port);
    let service = check.borrow().service.to_string();
    let report = |error: std::io::Error| {
        tracing::warn!(%error, service, %address, "failed to bind the Service's health check node port; retrying");
    };
    let listener = http::bind(address, report).await;
    http::serve(listener, Arc::new(move |_: &str| build_response(&check.borrow()))).await;
}

/// Builds the response, which does not depend on the request.
fn build_response(HealthCheck { service, local_endpoints: endpoints, .. }: &HealthCheck) -> String {
    let status = if *endpoints > 0 { "200 OK" } else { "503 Service Unavailable" };
    let body = serde_json::json!({
        "service": {"namespace": service.namespace, "name": service.name},
        "localEndpoints": endpoints,
        "serviceProxyHealthy": true,
    })
    .to_string();
    http::response(status, "application/json", &format!("x-load-balancing-endpoint-weight: {endpoints}\r\n"), &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_reports_family_with_more_endpoints() {
        let check =
            |port, endpoints| HealthCheck { service: Key::new("shop", "web"), port, local_endpoints: endpoints };
        for (checks, expected) in [
            (vec![check(1, 2), check(1, 0)], vec![2]),
            (vec![check(1, 0), check(1, 2)], vec![2]),
            (vec![check(1, 0), check(2, 1), check(1, 0)], vec![0, 1]),
        ] {
            let found: Vec<usize> = by_port(checks.iter()).values().map(|check| check.local_endpoints).collect();
            assert_eq!(found, expected, "{checks:?}");
        }
    }

    #[test]
    fn response_matches_kube_proxy() {
        let check =
            |endpoints| HealthCheck { service: Key::new("shop", "web"), port: 30001, local_endpoints: endpoints };
        let response = build_response(&check(2));
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains("endpoint-weight: 2\r\n"),
            "{response}"
        );
        let body: serde_json::Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        let expected = serde_json::json!({"service": {"namespace": "shop", "name": "web"}, "localEndpoints": 2,
            "serviceProxyHealthy": true});
        assert_eq!(body, expected);
        assert!(build_response(&check(0)).starts_with("HTTP/1.1 503 "));
    }
}
