//! The kubelet client: sends requests to kubelets, and connects to pods through their node.
//!
//! Invariant: requests go only to a peer with that node's certificate, at a valid node address, and only while the
//! node is connected to this cluster.

pub mod pod_streams;

use std::{
    io,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::Incoming,
    upgrade::{OnUpgrade, Upgraded},
};
use hyper_util::rt::TokioIo;
use kinds::{
    catalog::core,
    status::{Reason, Status},
};
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    authn::node_identity::{self, Record},
    cidrs::Network,
    egress::{
        Egress,
        reverse_tunnel::{self, DialMethod},
    },
    flowcontrol::RequestUsage,
    pki,
    storage::{encryption::EncryptedStore, keys},
    trust::key_revocation::KeyRevocation,
    util::{clock, io::Stream, write_coalescing},
};

/// The default kubelet port.
const DEFAULT_KUBELET_PORT: u16 = 10250;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the direct dial runs alone: about one round trip around the world. If the node has not accepted the
/// connection by then, the reverse tunnel is tried too.
const HEAD_START: Duration = Duration::from_millis(300);
/// Extends the head start once the node has accepted the TCP connection. A slow TLS handshake probably means a busy
/// node, and the reverse tunnel would add to its load.
const HANDSHAKE_HEAD_START: Duration = Duration::from_secs(3);
/// Allows for one lost SYN, which the kernel resends after a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to the response headers; the kubelet only consults its own disk and processes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to the response headers of a POST, which includes uploading and unpacking an image archive.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much of a kubelet's error body is passed on.
const MAX_ERROR_BYTES: usize = 64 << 10;

/// A verified TLS connection to a kubelet.
type KubeletStream = TlsStream<Box<dyn Stream>>;

/// A kubelet's address.
struct KubeletAddress {
    node: String,
    address: IpAddr,
    port: u16,
}

/// Copies bytes between two upgraded connections until both end, or until the revocation.
pub fn splice(client: OnUpgrade, node: OnUpgrade, usage: Option<Arc<RequestUsage>>, revocation: Option<KeyRevocation>) {
    tokio::spawn(async move {
        let (Ok(client), Ok(node)) = tokio::join!(client, node) else { return };
        let Some((mut client, buffered)) = write_coalescing::tunnel(client) else { return };
        let mut node = TokioIo::new(node);
        let copy = async {
            node.write_all(&buffered).await?;
            tokio::io::copy_bidirectional(&mut client, &mut node).await
        };
        tokio::select! {
            result = copy => if let Err(error) = result {
                tracing::debug!(%error, "tunnel to a node ended");
            },
            () = KeyRevocation::wait(revocation) => {}
        }
        drop(usage);
    });
}

/// Fetches a path from a kubelet.
pub async fn get(egress: &Egress, node: &str, path: &str) -> Result<Response<Body>, Status> {
    let location = location(egress, node)?;
    exchange(egress, &location, build_request(&location, path)).await
}

/// Streams a request body to a kubelet.
pub async fn post(egress: &Egress, node: &str, path: &str, body: Body) -> Result<Response<Body>, Status> {
    let location = location(egress, node)?;
    let mut request = build_request(&location, path);
    (*request.method_mut(), *request.body_mut()) = (Method::POST, body);
    exchange(egress, &location, request).await
}

async fn exchange(
    egress: &Egress,
    location: &KubeletAddress,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let response = send(egress, location, request).await?;
    if !response.status().is_success() {
        return Err(error_status(location, response).await);
    }
    Ok(response.map(Body::new))
}

/// Returns the kubelet address in a Node's status, after checking that the node may have it.
fn location(egress: &Egress, name: &str) -> Result<KubeletAddress, Status> {
    let nodes = core("nodes");
    let node = egress.storage.find(nodes, "", name)?.ok_or_else(|| Status::not_found(nodes, name))?;
    let (address, port) = address(&node)
        .ok_or_else(|| Status::service_unavailable(format!("node {name} has not reported an InternalIP address")))?;
    check_node_address(&egress.storage.store, &egress.network, name, address)?;
    Ok(KubeletAddress { node: name.into(), address, port })
}

/// Opens a TCP tunnel through a kubelet to an address on its node or in its pods.
pub async fn dial_through(
    egress: &Egress,
    node: &str,
    address: IpAddr,
    port: u16,
) -> Result<TokioIo<Upgraded>, Status> {
    let location = location(egress, node)?;
    let mut request = build_request(&location, &format!("/connect/{address}/{port}"));
    reverse_tunnel::upgrade_to_tcp(request.headers_mut());
    let response = send(egress, &location, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(error_status(&location, response).await);
    }
    let upgraded = hyper::upgrade::on(response).await;
    upgraded
        .map(TokioIo::new)
        .map_err(|error| Status::service_unavailable(format!("lost the connection to node {node}: {error}")))
}

/// Rejects an address that no node may have, or that differs from the one the node joined with. A node writes its own
/// status, so the address there cannot be trusted.
fn check_node_address(store: &EncryptedStore, network: &Network, name: &str, address: IpAddr) -> Result<(), Status> {
    let reject = |detail: String| {
        Err(Status::service_unavailable(format!("node {name} reports the address {address}, {detail}")))
    };
    if let Some(problem) = network.node_address_error(address) {
        return reject(format!("which {problem}: the server does not connect there"));
    }
    let snapshot = store.snapshot();
    let Some(kv) = snapshot.get(&keys::node_claim(name))? else { return Ok(()) };
    let record: Record = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    match record.address == address {
        true => Ok(()),
        false => reject(format!("but it has joined at {}: start its agent again", record.address)),
    }
}

fn address(node: &Value) -> Option<(IpAddr, u16)> {
    let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
    Some((node_identity::address(node)?, port.and_then(|p| u16::try_from(p).ok()).unwrap_or(DEFAULT_KUBELET_PORT)))
}

fn build_request(location: &KubeletAddress, path: &str) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    // Every part of it is percent-encoded, so this is a valid path.
    *request.uri_mut() = path.parse().unwrap_or_default();
    if let Ok(host) = authority(location).parse() {
        request.headers_mut().insert(header::HOST, host);
    }
    request
}

fn authority(location: &KubeletAddress) -> String {
    std::net::SocketAddr::new(location.address, location.port).to_string()
}

/// Probes whether a node responds at the address in its status. Only dials directly: an agent that has moved to another
/// address would still answer through the reverse tunnel.
pub async fn is_reachable(egress: &Egress, name: &str, node: &Value) -> bool {
    let Some((address, port)) =
        address(node).filter(|(node_address, _)| egress.network.node_address_error(*node_address).is_none())
    else {
        return false;
    };
    let connecting = async { handshake(egress, name, address, dial(address, port).await?).await };
    timeout(PROBE_TIMEOUT, connecting).await.is_ok_and(|connected| connected.is_ok())
}

/// Races a direct dial against the reverse tunnel. The error describes both failures.
async fn connect(egress: &Egress, location: &KubeletAddress) -> Result<KubeletStream, String> {
    let KubeletAddress { node, address, port } = location;
    let is_accepted = AtomicBool::new(false);
    let mut direct_dial = pin!(async {
        let stream = dial(*address, *port).await?;
        is_accepted.store(true, Ordering::Relaxed);
        handshake(egress, node, *address, stream).await
    });
    let mut head_start = pin!(async {
        // The direct dial gets a head start unless the node was last reached through the reverse tunnel. In that case
        // both start at once, so that a direct route that works again is noticed.
        if egress.tunnels.method(node) == DialMethod::Direct {
            sleep(HEAD_START).await;
            if is_accepted.load(Ordering::Relaxed) {
                sleep(HANDSHAKE_HEAD_START).await;
            }
        }
    });
    let mut deadline = pin!(sleep(CONNECT_TIMEOUT));
    // The reverse tunnel: the agent is asked, over its control stream, to open a tunnel connection to its kubelet.
    let mut tunnel_dial = pin!(async { handshake(egress, node, *address, egress.tunnels.dial(node).await?).await });
    let (mut dial_error, mut tunnel_error, mut is_tunneling) = (None, None, false);
    // Keep waiting while the direct dial may still succeed. Once it has failed, wait for the tunnel only if the agent
    // has a control stream on which to receive the dial ID.
    while dial_error.is_none() || tunnel_error.is_none() && egress.tunnels.has_control_stream(node) {
        let attempt = tokio::select! {
            biased;
            attempt = &mut direct_dial, if dial_error.is_none() => Some((DialMethod::Direct, attempt)),
            attempt = &mut tunnel_dial, if is_tunneling && tunnel_error.is_none() => Some((DialMethod::ReverseTunnel, attempt)),
            () = &mut head_start, if !is_tunneling => None,
            () = &mut deadline => break,
        };
        is_tunneling = true;
        match attempt {
            Some((method, Ok(stream))) => {
                egress.tunnels.remember(node, method);
                return Ok(stream);
            }
            Some((DialMethod::Direct, Err(error))) => dial_error = Some(error),
            Some((DialMethod::ReverseTunnel, Err(error))) => tunnel_error = Some(error),
            None => {}
        }
    }
    let dial_error = dial_error.map_or("connection timed out".to_owned(), |error| error.to_string());
    Err(match tunnel_error {
        Some(error) => format!("{dial_error}; and its agent's tunnel connection failed: {error}"),
        None if egress.tunnels.has_control_stream(node) => {
            format!("{dial_error}; and its agent did not open a tunnel connection")
        }
        None => format!(
            "{dial_error}; and its agent has no connection to this server, {}",
            egress.network.advertised.authority()
        ),
    })
}

async fn dial(address: IpAddr, port: u16) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect((address, port)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Performs the TLS handshake and verifies the node's name and address.
async fn handshake(egress: &Egress, node: &str, address: IpAddr, stream: Box<dyn Stream>) -> io::Result<KubeletStream> {
    let config = egress.tls.borrow().kubelet_client.clone();
    let stream = TlsConnector::from(config).connect(ServerName::IpAddress(address.into()), stream).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    match certificate.is_some_and(|der| pki::is_node(der, node)) {
        true => Ok(stream),
        false => Err(io::Error::new(io::ErrorKind::PermissionDenied, "the certificate does not belong to this node")),
    }
}

async fn send(
    egress: &Egress,
    location: &KubeletAddress,
    request: Request<Body>,
) -> Result<Response<Incoming>, Status> {
    let fail = |action: &str, detail: &dyn std::fmt::Display| {
        let message = format!("{action} node {} at {}: {detail}", location.node, authority(location));
        Status::new(Reason::ServiceUnavailable, utils::text::printable(&message, message.len()))
    };
    // Boxed, because two handshakes would add kilobytes to every request's future.
    let open = || Box::pin(connect(egress, location));
    if !egress.nodes.is_connected(&egress.storage, &location.node, clock::instant()) {
        // A node that is down is not waited for.
        drop(open().await.map_err(|detail| fail("cannot connect to", &detail))?);
        wait_until_connected(egress, location).await?;
    }
    let stream = open().await.map_err(|detail| fail("cannot connect to", &detail))?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| fail("cannot talk to", &e))?;
    tokio::spawn(async move {
        // Ends with the response body, or continues as a tunnel.
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to a node ended");
        }
    });
    let limit = if request.method() == Method::POST { UPLOAD_TIMEOUT } else { RESPONSE_TIMEOUT };
    match timeout(limit, sender.send_request(request)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(fail("lost the connection to", &error)),
        Err(_) => Err(fail("got no response from", &"timed out")),
    }
}

async fn wait_until_connected(egress: &Egress, location: &KubeletAddress) -> Result<(), Status> {
    if !egress.nodes.wait_until_connected(&egress.storage, &location.node).await {
        return Err(Status::service_unavailable(format!(
            "node {} at {} is running, but is not connected to this cluster: a copy of a cluster cannot use the \
             original's nodes; if the original is gone, restart the agent with --join https://{}",
            location.node,
            authority(location),
            egress.network.advertised.authority()
        )));
    }
    // The node that has connected may be another machine, which took the name meanwhile.
    check_node_address(&egress.storage.store, &egress.network, &location.node, location.address)
}

/// Converts a kubelet's error response to a `Status`.
async fn error_status(location: &KubeletAddress, response: Response<Incoming>) -> Status {
    let code = response.status();
    let body = match timeout(RESPONSE_TIMEOUT, Limited::new(response.into_body(), MAX_ERROR_BYTES).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        _ => bytes::Bytes::new(),
    };
    let raw: Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = match raw["message"].as_str() {
        Some(message) => message.to_owned(),
        None => String::from_utf8_lossy(&body).trim().to_owned(),
    };
    let reason = match code {
        StatusCode::BAD_REQUEST => Reason::BadRequest,
        StatusCode::NOT_FOUND => Reason::NotFound,
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => Reason::Forbidden,
        StatusCode::CONFLICT => Reason::Conflict,
        _ => Reason::InternalError,
    };
    let message = if message.is_empty() { format!("node {} answered {code}", location.node) } else { message };
    Status::new(reason, utils::text::printable(&message, message.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_kubelet_address_from_status() {
        let node = |port: Value| json!({"status": {"addresses": [{"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "10.0.0.2"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
        assert_eq!(address(&node(json!(10251))), Some(("10.0.0.2".parse().unwrap(), 10251)));
        assert_eq!(address(&node(Value::Null)), Some(("10.0.0.2".parse().unwrap(), DEFAULT_KUBELET_PORT)));
        assert_eq!(address(&json!({"status": {}})), None);
    }
}
