//! The etcd v3 gRPC API, for `etcdctl`, etcd client libraries and kube-apiserver.
//!
//! - Connections: `shards` (worker threads), `connection` (one HTTP/2 connection), `stream` (write coalescing)
//! - Calls: `method` (routing), `api` (shared context), `grpc` (framing and trailers), `status` (etcd's errors)
//! - Services: `kv`, `txn`, `watch`, `lease`, `cluster`, `maintenance`
//! - `messages`: the generated protobuf types
//!
//! Invariants:
//! - Responses match etcd's, including error codes and messages.
//! - Long reads run in their own tasks, so they never block other calls on a connection.
//! - A client that does not read its watches buffers a bounded number of responses.

mod api;
mod cluster;
mod connection;
mod grpc;
mod kv;
mod lease;
mod maintenance;
mod messages;
mod method;
mod shards;
mod status;
mod stream;
mod txn;
mod watch;

use std::{future::Future, sync::Arc, time::Duration};

use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, watch as signal},
};

use self::{
    api::Api,
    connection::SHUTDOWN_GRACE,
    shards::{Accepted, Shards},
};
pub use self::{
    api::{Cluster, ClusterChange, ClusterError, ClusterFuture, SingleMember},
    connection::Tls,
};
use crate::{Store, StoreThread};

/// The delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A connection costs two tasks and some buffers. No cluster has this many clients.
const MAX_CONNECTIONS: usize = 10_000;

/// Serves the etcd API on `listener` until `stop` resolves. `tls` is called for each connection; without TLS, any
/// client has full access. `peer_thread` is the thread that receives Raft messages from other members, if there is one.
pub async fn serve(
    store: Store,
    cluster: Arc<dyn Cluster>,
    peer_thread: Option<StoreThread>,
    listener: TcpListener,
    tls: impl Fn() -> Option<Tls>,
    stop: impl Future<Output = ()>,
) {
    let api = Api { store, cluster, runtime: Handle::current() };
    let (stopping, stopped) = signal::channel(false);
    let mut shards = match Shards::start(&api, &stopped, peer_thread) {
        Ok(shards) => shards,
        Err(error) => return tracing::error!(%error, "failed to start the etcd API"),
    };
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    tokio::pin!(stop);
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            accepted = accept(&listener, &permits) => accepted,
        };
        match accepted {
            Ok((stream, permit)) => shards.assign(Accepted { stream, tls: tls(), permit }),
            Err(error) => {
                tracing::warn!(%error, "failed to accept an etcd API connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    // The send fails only if no connection is left to notify.
    let _ = stopping.send(true);
    let _ = tokio::time::timeout(SHUTDOWN_GRACE * 2, shards.join()).await;
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> std::io::Result<(std::net::TcpStream, OwnedSemaphorePermit)> {
    let permit = permits.clone().acquire_owned().await.map_err(std::io::Error::other)?;
    let (stream, _) = listener.accept().await?;
    Ok((stream.into_std()?, permit))
}

#[cfg(test)]
mod tests;
