//! Serves `healthCheckNodePort`, which tells load balancers whether this node has endpoints for a Service with
//! `externalTrafficPolicy: Local`. Responses match kube-proxy's.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use client::Key;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REQUEST_BYTES: usize = 4096;
/// Further connections wait in the listen backlog.
const MAX_CONNECTIONS: usize = 64;
/// How often to retry binding a port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(10);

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
    let mut warned = false;
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) if !warned => {
                let service = check.borrow().service.to_string();
                tracing::warn!(%error, service, %address, "failed to bind the Service's health check node port; retrying");
                warned = true;
            }
            Err(_) => {}
        }
        sleep(BIND_RETRY_INTERVAL).await;
    };
    let (permits, mut connections) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), JoinSet::new());
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            // Probably out of file descriptors; wait for connections to close.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let response = build_response(&check.borrow());
        connections.spawn(async move {
            let _permit = permit;
            // Errors are ignored; the load balancer probes again.
            let _ = timeout(REQUEST_TIMEOUT, respond(stream, &response)).await;
        });
    }
}

async fn respond(mut stream: TcpStream, response: &str) -> std::io::Result<()> {
    let mut request = Vec::with_capacity(MAX_REQUEST_BYTES);
    let mut buffer = [0; 512];
    while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < MAX_REQUEST_BYTES {
        match stream.read(&mut buffer).await? {
            0 => break,
            length => request.extend_from_slice(&buffer[..length]),
        }
    }
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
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
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\nx-content-type-options: nosniff\r\n\
         x-load-balancing-endpoint-weight: {endpoints}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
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
