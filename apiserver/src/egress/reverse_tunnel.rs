//! Reverse tunnels to nodes behind NAT or a firewall (the role of Konnectivity).
//!
//! Every agent keeps a control stream open to every server. To get a connection, the server writes a dial ID to it.
//! The agent then opens a tunnel connection: it sends an upgrade request with that ID. The tunnel connection takes the
//! place of a direct one, and gets the same TLS handshake and checks.
//!
//! Invariant: the node of a control stream or tunnel connection comes from its authenticated identity only.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    io,
};

use axum::body::Body;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use kinds::status::{Reason, Status};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    request::user::Identity,
    response,
    util::{io::Stream, write_coalescing},
};

/// Per node. An agent opens one stream for each URL under which it knows this server, and dead streams linger until
/// they are detected. At the limit, the oldest is evicted.
pub const MAX_CONTROL_STREAMS: usize = 8;
/// Per node; equal to the kubelet's concurrency limit.
const MAX_PENDING_DIALS: usize = 1_024;

/// Tunnel state by node name.
#[derive(Default)]
pub struct ReverseTunnels(Mutex<HashMap<String, NodeTunnels>>);

#[derive(Default)]
struct NodeTunnels {
    /// The control streams, oldest first. Each carries dial IDs to the agent.
    streams: VecDeque<mpsc::Sender<u64>>,
    /// Pending dials by ID.
    pending: Vec<(u64, oneshot::Sender<OnUpgrade>)>,
    /// The ID of the last dial.
    last_dial_id: u64,
    method: DialMethod,
}

/// How a node was last reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DialMethod {
    #[default]
    Direct,
    ReverseTunnel,
}

impl NodeTunnels {
    /// Drops closed streams and abandoned dials. Returns whether anything is left.
    fn prune(&mut self) -> bool {
        self.streams.retain(|control| !control.is_closed());
        self.pending.retain(|(_, dialer)| !dialer.is_closed());
        !self.streams.is_empty() || !self.pending.is_empty()
    }
}

impl ReverseTunnels {
    /// Opens a node's control stream, which lasts until shutdown.
    pub fn open_control_stream(
        &self,
        identity: &Identity,
        mut stop: watch::Receiver<bool>,
    ) -> Result<Response<Body>, Status> {
        let name = identity.node().ok_or_else(Status::unauthorized)?;
        let (control, mut dial_ids) = mpsc::channel(MAX_PENDING_DIALS);
        let mut nodes = self.nodes();
        let node = entry(&mut nodes, name);
        // Resend pending dials, which may have gone to a dead stream. The channel has room for all.
        for (dial_id, _) in &node.pending {
            let _ = control.try_send(*dial_id);
        }
        if node.streams.len() == MAX_CONTROL_STREAMS {
            node.streams.pop_front();
        }
        node.streams.push_back(control);
        let stopped = async move { drop(stop.wait_for(|stopping| *stopping).await) };
        let dial_ids = stream::poll_fn(move |cx| dial_ids.poll_recv(cx)).take_until(stopped);
        Ok(response::text(Body::from_stream(dial_ids.map(|dial_id| Ok::<_, Infallible>(format!("{dial_id}\n"))))))
    }

    /// Requests a tunnel connection and waits without a timeout, even if the node has no control stream yet.
    pub async fn dial(&self, name: &str) -> io::Result<Box<dyn Stream>> {
        let upgrade = self.request_connection(name)?.await.map_err(io::Error::other)?;
        match write_coalescing::tunnel(upgrade.await.map_err(io::Error::other)?) {
            // The TLS client (this server) speaks first, so nothing may be buffered yet. The write-coalescing wrapper
            // is removed, because tunnel traffic must be sent as soon as it is flushed.
            Some((stream, buffered)) if buffered.is_empty() => Ok(Box::new(stream.into_inner())),
            _ => Err(io::Error::other("the agent sent data before the TLS handshake")),
        }
    }

    fn request_connection(&self, name: &str) -> io::Result<oneshot::Receiver<OnUpgrade>> {
        let mut nodes = self.nodes();
        let node = entry(&mut nodes, name);
        if node.pending.len() == MAX_PENDING_DIALS {
            return Err(io::Error::other(format!("{MAX_PENDING_DIALS} tunnel connections are already pending")));
        }
        let (dialer, receiver) = oneshot::channel();
        node.last_dial_id += 1;
        node.pending.push((node.last_dial_id, dialer));
        // Any stream may be dead, so send to all. A full one is not being read.
        for control in &node.streams {
            let _ = control.try_send(node.last_dial_id);
        }
        Ok(receiver)
    }

    /// Completes a pending dial with the node's upgraded connection.
    pub fn accept_connection(
        &self,
        identity: &Identity,
        dial_id: u64,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let name = identity.node().ok_or_else(Status::unauthorized)?;
        let Some(upgrade) = request.extensions_mut().remove::<OnUpgrade>() else {
            return Err(Status::bad_request("this request requires an HTTP/1.1 upgrade"));
        };
        let dialer = self.nodes().get_mut(name).and_then(|node| {
            let index = node.pending.iter().position(|(pending_id, _)| *pending_id == dial_id)?;
            Some(node.pending.remove(index).1)
        });
        if dialer.is_none_or(|dialer| dialer.send(upgrade).is_err()) {
            return Err(Status::new(Reason::NotFound, format!("no dial {dial_id} is pending for node {name}")));
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        upgrade_to_tcp(response.headers_mut());
        Ok(response)
    }

    pub fn has_control_stream(&self, name: &str) -> bool {
        self.nodes().get(name).is_some_and(|node| node.streams.iter().any(|control| !control.is_closed()))
    }

    pub fn method(&self, name: &str) -> DialMethod {
        self.nodes().get(name).map(|node| node.method).unwrap_or_default()
    }

    /// Records how the node was last reached. Does nothing for a node without tunnel state.
    pub fn remember(&self, name: &str, method: DialMethod) {
        if let Some(node) = self.nodes().get_mut(name) {
            node.method = method;
        }
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<String, NodeTunnels>> {
        self.0.lock()
    }
}

/// Sets the headers for an upgrade to raw TCP.
pub fn upgrade_to_tcp(headers: &mut http::HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
}

/// Returns a node's pruned entry. Adding a node also drops the nodes that have no control stream or pending dial.
fn entry<'a>(nodes: &'a mut HashMap<String, NodeTunnels>, name: &str) -> &'a mut NodeTunnels {
    if !nodes.contains_key(name) {
        nodes.retain(|_, node| node.prune());
    }
    let node = nodes.entry(name.to_owned()).or_default();
    node.prune();
    node
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_dials_are_bounded_and_pruned() {
        let tunnels = ReverseTunnels::default();
        let mut dials: Vec<_> = (0..MAX_PENDING_DIALS).map(|_| tunnels.request_connection("a").unwrap()).collect();
        assert_eq!(
            tunnels.request_connection("a").unwrap_err().to_string(),
            "1024 tunnel connections are already pending"
        );
        dials.pop();
        assert!(tunnels.request_connection("a").is_ok(), "an abandoned dial frees its slot");
        drop(dials);
        let _dial = tunnels.request_connection("b").unwrap();
        assert_eq!(tunnels.nodes().keys().collect::<Vec<_>>(), ["b"]);
    }
}
