//! HTTP/2 from the proxy process to its agent, over a socket pair.
//!
//! The agent forwards API requests with its own client, so certificate rotation and server failover apply to them.

use std::{future::pending, io, net::Shutdown, os::unix::net::UnixStream, sync::Arc};

use bytes::Bytes;
use client::{
    Client, Heartbeat, Transport,
    transport::{Body, BoxError, ResponseFuture},
    watchdog::HEARTBEAT_INTERVAL,
};
use futures_util::{FutureExt, future::BoxFuture};
use http::{Method, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::Incoming,
    client::conn::http2::{SendRequest, handshake},
    server::conn::http2::Builder,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use shared::{
    avoided_nodes::AvoidedNodes,
    ingress_proxy::{COMPONENT, STALL_TIMEOUT},
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::control::into_async;

/// The agent answers this path itself.
const HEARTBEAT_PATH: &str = "/heartbeat";
/// The proxy posts the avoided nodes that it knows, and the agent responds with the current ones once they differ.
const AVOIDED_NODES_PATH: &str = "/avoided-nodes";

/// The proxy's end. Dropping it makes a running agent start a successor.
pub struct AgentLink {
    pub client: Client,
    socket: UnixStream,
    connection: JoinHandle<hyper::Result<()>>,
}

impl AgentLink {
    pub async fn connect(socket: UnixStream) -> io::Result<AgentLink> {
        let stream = TokioIo::new(into_async(socket.try_clone()?)?);
        let (sender, connection) = handshake(TokioExecutor::new(), stream).await.map_err(io::Error::other)?;
        Ok(AgentLink { client: Client::new(AgentTransport(sender)), socket, connection: tokio::spawn(connection) })
    }

    /// Sends heartbeats. Returns when the agent has stopped or hangs, or the route loop has stalled.
    pub async fn run(mut self) {
        loop {
            if self.client.watchdog().components().iter().any(|it| it.name == COMPONENT && it.is_stalled()) {
                return tracing::warn!(part = COMPONENT, "component stalled; restarting it");
            }
            let mut request = Request::new(Bytes::new());
            *request.uri_mut() = Uri::from_static(HEARTBEAT_PATH);
            if !matches!(timeout(STALL_TIMEOUT, self.client.transport().send(request)).await, Ok(Ok(_))) {
                return;
            }
            tokio::select! {
                _ = &mut self.connection => return,
                () = sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }
}

impl Drop for AgentLink {
    fn drop(&mut self) {
        // Running watches would keep the connection open.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Reports each change of the nodes that the agent avoids. Returns when the link fails.
pub async fn follow_avoided_nodes(client: &Client, on_change: impl Fn(AvoidedNodes)) {
    let mut known = AvoidedNodes::default();
    while let Ok(nodes) = next_avoided_nodes(client, &known).await {
        known.clone_from(&nodes);
        on_change(nodes);
    }
}

async fn next_avoided_nodes(client: &Client, known: &AvoidedNodes) -> Result<AvoidedNodes, BoxError> {
    let mut request = Request::new(Bytes::from(serde_json::to_vec(known)?));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(AVOIDED_NODES_PATH);
    let body = client.transport().send(request).await?.into_body().collect().await?;
    Ok(serde_json::from_slice(&body.to_bytes())?)
}

struct AgentTransport(SendRequest<Full<Bytes>>);

impl Transport for AgentTransport {
    fn send(&self, mut request: Request<Bytes>) -> ResponseFuture {
        let mut sender = self.0.clone();
        Box::pin(async move {
            // HTTP/2 requires a scheme and an authority.
            *request.uri_mut() = format!("http://agent{}", request.uri()).parse()?;
            let response = sender.send_request(request.map(Full::new)).await;
            let response = response.map_err(|_| "the agent has no connection to an API server")?;
            Ok(response.map(|body| body.map_err(BoxError::from).boxed_unsync()))
        })
    }
}

/// Serves the agent's end until the proxy closes the link.
pub fn serve(
    socket: tokio::net::UnixStream,
    client: Client,
    heartbeat: Arc<Heartbeat>,
    avoided_nodes: watch::Receiver<AvoidedNodes>,
) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request: Request<Incoming>| -> ResponseFuture {
        if request.uri().path() == HEARTBEAT_PATH {
            heartbeat.beat();
            return Box::pin(async { Ok(Response::new(Body::default())) });
        }
        if request.uri().path() == AVOIDED_NODES_PATH {
            return Box::pin(serve_avoided_nodes(request.into_body(), avoided_nodes.clone()));
        }
        let client = client.clone();
        Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            parts.uri = parts.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
            let body = body.collect().await?.to_bytes();
            client.transport().send(Request::from_parts(parts, body)).await
        })
    });
    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service).map(drop).boxed()
}

async fn serve_avoided_nodes(
    body: Incoming,
    mut nodes: watch::Receiver<AvoidedNodes>,
) -> Result<Response<Body>, BoxError> {
    let body = body.collect().await?.to_bytes();
    let known: AvoidedNodes = serde_json::from_slice(&body)?;
    let changed = nodes.wait_for(|nodes| *nodes != known).await.map(|nodes| AvoidedNodes::clone(&nodes));
    // The network stops before the link does. An error would make the proxy ask for a successor.
    let Ok(current) = changed else { return pending().await };
    let json = Bytes::from(serde_json::to_vec(&current)?);
    Ok(Response::new(Full::new(json).map_err(|never| match never {}).boxed_unsync()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;

    use super::*;

    /// Has no Secret `missing`, and is unreachable for all other requests.
    struct Server;

    impl Transport for Server {
        fn send(&self, request: Request<Bytes>) -> ResponseFuture {
            Box::pin(async move {
                if request.uri() != "/api/v1/namespaces/n/secrets/missing" {
                    return Err("unreachable".into());
                }
                Ok(Response::builder().status(404).body(Body::default())?)
            })
        }
    }

    #[tokio::test]
    async fn forwards_responses_and_failures_until_the_agent_stops() {
        let (agent_end, proxy_end) = UnixStream::pair().expect("sockets");
        let client = Client::new(Server);
        let heartbeat = client.watchdog().register(COMPONENT, STALL_TIMEOUT);
        let (avoided_nodes, receiver) = watch::channel(AvoidedNodes::default());
        let agent = tokio::spawn(serve(into_async(agent_end).expect("a socket"), client, heartbeat, receiver));
        let link = AgentLink::connect(proxy_end).await.expect("a link");
        let client = link.client.clone();
        let running = tokio::spawn(link.run());
        assert!(matches!(client.get::<Secret>("n", "other").await, Err(client::Error::Transport { .. })));
        assert!(matches!(client.get::<Secret>("n", "missing").await, Err(client::Error::Api(_))));
        for nodes in [AvoidedNodes::from_iter(["b".to_owned()]), AvoidedNodes::default()] {
            let known = avoided_nodes.send_replace(nodes.clone());
            assert_eq!(next_avoided_nodes(&client, &known).await.expect("a response"), nodes);
        }
        assert!(!running.is_finished());
        agent.abort();
        timeout(HEARTBEAT_INTERVAL / 2, running).await.expect("the proxy notices at once").expect("no panic");
    }
}
