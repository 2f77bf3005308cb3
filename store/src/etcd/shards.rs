//! Spreads connections over worker threads. All of a connection's work, including log appends, stays on its thread (see
//! [`StoreThread`]). Long work runs on the main runtime.

use std::{io, sync::Arc, thread};

use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc, watch as signal},
    task::JoinSet,
};

use super::{
    api::Api,
    connection::{Tls, connect},
};
use crate::StoreThread;

/// Use at most half of the CPUs, and leave the rest to other components.
const CPUS_PER_SHARD: usize = 2;
/// Each shard handles several hundred thousand puts per second, more than any disk can log.
const MAX_SHARDS: usize = 4;

/// An accepted connection.
pub struct Accepted {
    pub stream: std::net::TcpStream,
    pub tls: Option<Tls>,
    /// Counts against the connection limit.
    pub permit: OwnedSemaphorePermit,
}

pub struct Shards {
    shards: Vec<Shard>,
    next: usize,
}

struct Shard {
    queue: mpsc::UnboundedSender<Accepted>,
    /// Closed once all of the shard's connections have ended.
    ended: signal::Receiver<()>,
}

impl Shards {
    /// Starts the shards. The first runs on `peer_thread`, if given, so that its clients' writes are replicated and
    /// acknowledged without waking another thread.
    pub fn start(
        api: &Api,
        stopped: &signal::Receiver<bool>,
        mut peer_thread: Option<StoreThread>,
    ) -> io::Result<Shards> {
        let count = (thread::available_parallelism().map_or(1, usize::from) / CPUS_PER_SHARD).clamp(1, MAX_SHARDS);
        let mut shards = Vec::new();
        for _ in 0..count {
            let (queue, incoming) = mpsc::unbounded_channel();
            let (done, ended) = signal::channel(());
            let thread = match peer_thread.take() {
                Some(thread) => thread,
                None => StoreThread::start(&api.store, "store-etcd", closed(ended.clone()))?,
            };
            let api = Api { store: thread.store, ..api.clone() };
            thread.runtime.spawn(serve(Arc::new(api), stopped.clone(), incoming, done));
            shards.push(Shard { queue, ended });
        }
        Ok(Shards { shards, next: 0 })
    }

    /// Assigns a connection to a shard, round-robin.
    pub fn assign(&mut self, accepted: Accepted) {
        self.next = (self.next + 1) % self.shards.len();
        // A shard that panicked drops the connection. The client reconnects to another shard.
        let _ = self.shards[self.next].queue.send(accepted);
    }

    /// Resolves when all connections have ended.
    pub async fn join(self) {
        for Shard { queue, ended } in self.shards {
            drop(queue);
            closed(ended).await;
        }
    }
}

async fn closed(mut receiver: signal::Receiver<()>) {
    while receiver.changed().await.is_ok() {}
}

/// Serves a shard's connections. Dropping `_serving` on return closes the shard's `ended` channel.
async fn serve(
    api: Arc<Api>,
    stopped: signal::Receiver<bool>,
    mut incoming: mpsc::UnboundedReceiver<Accepted>,
    _serving: signal::Sender<()>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = incoming.recv() => {
                let Some(Accepted { stream, tls, permit }) = accepted else { break };
                let (api, stopped) = (api.clone(), stopped.clone());
                connections.spawn(async move {
                    match TcpStream::from_std(stream) {
                        Ok(stream) => connect(api, stream, tls, stopped).await,
                        Err(error) => tracing::warn!(%error, "failed to register an etcd API connection"),
                    }
                    drop(permit);
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
    while connections.join_next().await.is_some() {}
}
