//! Moves requests away from an endpoint that leaves its Service.
//!
//! A pod without a preStop hook may exit before its EndpointSlice is updated. It then resets the connections that it
//! has accepted, and its address no longer answers.

use std::{future::pending, net::SocketAddr, time::Duration};

use futures_util::FutureExt;
use http::Response;
use shared::views::service::ServiceKind;
use tokio::time::timeout;

use super::{BackendResolver, Handshake, SelectedEndpoint, find_port};
use crate::{
    routing::table::Target,
    upstream::{
        body::ResponseBody,
        http1::RequestError,
        pool::{SendError, UpstreamRequest},
    },
};

/// How long a request whose connection broke waits to learn that its pod was terminating. A request is not repeated
/// at once, because it may be what makes the backend fail.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

impl BackendResolver {
    /// Sends a request. It counts as unsent if the endpoint was withdrawn, and it is safe to repeat.
    pub async fn send(
        &self,
        to: &Target,
        selected: SelectedEndpoint,
        request: &mut UpstreamRequest,
    ) -> Result<Response<ResponseBody>, SendError> {
        let peer = selected.peer;
        let dial = || self.dial(to, &selected, Handshake::OfPool(peer.http_protocols())).boxed();
        let is_repeatable = request.is_repeatable();
        let result = tokio::select! {
            biased;
            result = selected.pool.send_with(peer, request, &dial) => result,
            // Other requests keep waiting, since the node may return.
            () = self.node_lost(to, peer.address, self.watch_avoided_nodes()), if is_repeatable => {
                return Err(SendError::Unsent("the endpoint's node does not respond".into()));
            }
        };
        let error = match result {
            Err(SendError::Broken(error)) => error,
            result => return result,
        };
        if is_repeatable
            && is_disconnect(&*error)
            && Box::pin(timeout(WITHDRAWAL_TIMEOUT, self.withdrawn(to, peer.address))).await.is_ok()
        {
            return Err(SendError::Unsent(error));
        }
        Err(SendError::Broken(error))
    }

    /// Waits until new requests no longer go to `address`. Never returns for an address that is not a pod's.
    pub(super) async fn withdrawn(&self, to: &Target, address: SocketAddr) {
        let mut avoided_nodes = self.watch_avoided_nodes();
        loop {
            let revision = self.slices.revision();
            let Ok(service) = self.service(to) else { return };
            if matches!(service.kind, ServiceKind::ExternalName(_)) || service.cluster_ips.contains(&address.ip()) {
                return pending().await;
            }
            if find_port(&service, to).is_none_or(|port| !self.endpoints(&service, port).usable.contains(&address)) {
                return;
            }
            tokio::select! {
                () = self.slices.wait_for(revision + 1) => {}
                Ok(()) = avoided_nodes.changed() => {}
            }
        }
    }
}

/// Returns whether the backend ended the connection, as opposed to sending an invalid response.
fn is_disconnect(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(RequestError::Framing(_)) => false,
        Some(RequestError::Http(error)) => !error.is_parse(),
        Some(RequestError::Unsent(_)) | None => true,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::net::gateway::Protocol;
    use bytes::Bytes;
    use client::{Client, Key, Transport, transport::ResponseFuture};
    use http::{Method, Request};
    use http_body_util::{BodyExt, Full};
    use ingress_config::BackendProtocol;
    use serde_json::{from_value, json};
    use tokio::{
        io::AsyncReadExt,
        net::{TcpListener, TcpSocket, TcpStream},
        sync::Notify,
    };

    use super::*;
    use crate::{
        proxy::ProxyState,
        routing::table::{Port, RouteTable},
        upstream::{body::RequestBody, pool::CONNECT_TIMEOUT},
    };

    /// An API server that lists no EndpointSlices, once it is notified.
    struct Server(Arc<Notify>);

    impl Transport for Server {
        fn send(&self, request: Request<Bytes>) -> ResponseFuture {
            if !request.uri().path().ends_with("/endpointslices") {
                return Box::pin(pending());
            }
            let withdraw = Arc::clone(&self.0);
            Box::pin(async move {
                withdraw.notified().await;
                let list = Bytes::from(r#"{"metadata": {"resourceVersion": "9"}, "items": []}"#);
                Ok(Response::new(Full::new(list).map_err(|never| match never {}).boxed_unsync()))
            })
        }
    }

    /// Sends a request that fails. Returns whether it may go to another endpoint.
    async fn is_retried(method: Method, backend: &TcpListener, withdraw: &Arc<Notify>) -> bool {
        let address = backend.local_addr().expect("an address");
        utils::tls::install_provider();
        let resolver = ProxyState::new(&Client::new(Server(Arc::clone(withdraw)))).backends;
        let metadata = json!({"namespace": "n", "name": "web", "labels": {"kubernetes.io/service-name": "web"}});
        let service = json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"port": address.port()}],
            "endpoints": [{"addresses": [address.ip()]}]});
        resolver.services.preload(vec![from_value(service).expect("a Service")]);
        resolver.slices.preload(vec![from_value(slice).expect("a slice")]);
        let mut table = RouteTable::default();
        table.listener(80, "", 80, Protocol::Http);
        resolver.set_table(&table);
        let to = Target::new(Key::new("n", "web"), Port::Number(80), BackendProtocol::default());
        let endpoint = resolver.find(&table, &to, None).expect("an endpoint");
        let (parts, ()) = Request::builder().method(method).body(()).expect("a request").into_parts();
        let mut request = UpstreamRequest::new(parts, RequestBody::buffered(Bytes::new()));
        matches!(resolver.send(&to, endpoint, &mut request).await, Err(SendError::Unsent(_)))
    }

    #[tokio::test]
    async fn idempotent_request_is_retried_if_its_pod_was_terminating() {
        for (method, is_terminating, expected) in
            [(Method::GET, true, true), (Method::POST, true, false), (Method::GET, false, false)]
        {
            let backend = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let withdraw = Arc::new(Notify::new());
            let reset = async {
                backend.accept().await.expect("a connection").0.read_u8().await.expect("a request");
                if is_terminating {
                    withdraw.notify_one();
                }
            };
            let (found, ()) = tokio::join!(is_retried(method.clone(), &backend, &withdraw), reset);
            assert_eq!(found, expected, "{method} {is_terminating}");
        }
    }

    #[tokio::test]
    async fn connect_to_a_withdrawn_endpoint_is_abandoned() {
        // With a full backlog, the kernel drops connection attempts, as if the address had gone.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let backend = socket.listen(0).expect("a listener");
        let _queued = TcpStream::connect(backend.local_addr().expect("an address")).await.expect("a connection");
        let withdraw = Arc::new(Notify::new());
        withdraw.notify_one();
        assert_eq!(timeout(CONNECT_TIMEOUT / 2, is_retried(Method::POST, &backend, &withdraw)).await, Ok(true));
    }
}
