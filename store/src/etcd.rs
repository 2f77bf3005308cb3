//! The etcd v3 gRPC API, for `etcdctl`, etcd client libraries and kube-apiserver.
//!
//! - `connection`: TLS and HTTP/2 for one client
//! - Calls: `method` (routing), `api` (shared context), `grpc` (tonic with etcd's limits), `status` (etcd's errors)
//! - Services: `kv`, `txn`, `watch`, `lease`, `cluster`, `maintenance`
//! - `messages`: the generated protobuf types, which `external` uses too
//!
//! Invariants:
//! - Responses match etcd's, including error codes and messages.
//! - Each call runs in its own task, which ends when the client cancels the call or the connection closes.
//! - A client that does not read its watches buffers a bounded number of responses.

mod api;
mod cluster;
mod connection;
mod grpc;
mod kv;
mod lease;
mod maintenance;
pub(crate) mod messages;
mod method;
mod status;
mod txn;
mod watch;

use std::{future::Future, sync::Arc, time::Duration};

use tokio::{net::TcpListener, sync::watch as signal, task::JoinSet};
use utils::connection_limits::{Client, Limiter, Limits};

use self::api::Api;
pub use self::{
    api::{Archive, Cluster, ClusterChange, ClusterError, ClusterFuture, SingleMember},
    connection::Tls,
};
use crate::Store;

/// The delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A connection costs a task and some buffers. No cluster has this many clients.
const MAX_CONNECTIONS: usize = 10_000;
/// Clients that have not authenticated yet must neither use up the file descriptors nor keep an administrator out.
/// This is several times the connections that kube-apiserver opens at startup, one for each resource.
const HANDSHAKE_LIMITS: Limits = Limits { total: 512, per_client: 512 };

/// Serves the etcd API on `listener` until `stop` resolves. `tls` is called for each connection; without TLS, any
/// client has full access.
pub async fn serve(
    store: Store,
    cluster: Arc<dyn Cluster>,
    listener: TcpListener,
    tls: impl Fn() -> Option<Tls>,
    stop: impl Future<Output = ()>,
) {
    let stopping = signal::Sender::new(false);
    let api = Arc::new(Api { store, cluster, stopping: stopping.subscribe() });
    let mut connections = JoinSet::new();
    let handshakes = Limiter::new(HANDSHAKE_LIMITS);
    tokio::pin!(stop);
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                let Some(slot) = handshakes.admit(Client::Address(peer.ip())) else { continue };
                connections.spawn(connection::connect(api.clone(), stream, tls(), slot));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept an etcd API connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    stopping.send_replace(true);
    // Each connection ends within its shutdown grace period.
    while connections.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests;
