//! Forwards loopback ports to pods. Each connection looks up its [`target`] and opens a [`tunnel`] of its own, so a
//! forward follows a rollout, and the API server authorizes every connection.

mod target;
mod tunnel;

use std::{net::Ipv4Addr, sync::Arc};

use admin_client::AdminClient;
use netdata::dev::network::{Listener, Network};
use parking_lot::Mutex;
use reporting::{Context, Result, ensure, one_line};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::{JoinHandle, JoinSet};
use utils::connection_limits::{Limiter, Limits};

use self::target::Target;
use crate::listener::DEFAULT_PORTS;

/// Each takes a file descriptor.
pub const MAX_FORWARDS: usize = 16;
/// For all forwards together. A connection takes two file descriptors, of usually 1,024.
const CONNECTION_LIMITS: Limits = Limits { total: 128, per_client: 96 };
/// Root may run the console for a lesser user.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Request {
    target: Target,
    /// 0 is any free port.
    local_port: u16,
}

pub struct Forwards {
    /// Oldest first.
    all: Mutex<Vec<Listening>>,
    limiter: Limiter,
    network: Network,
}

struct Listening {
    port: u16,
    forward: Arc<Forward>,
    /// Owns the listener and the connections.
    task: JoinHandle<()>,
}

struct Forward {
    client: AdminClient,
    target: Target,
    /// Why the latest connection failed.
    error: Mutex<Option<String>>,
}

impl Forwards {
    pub fn new(network: Network) -> Forwards {
        Forwards { all: Mutex::default(), limiter: Limiter::new(CONNECTION_LIMITS), network }
    }

    /// `client` must use HTTP/1.
    pub async fn start(&self, client: &AdminClient, Request { target, local_port }: Request) -> Result<()> {
        ensure!(
            local_port == 0 || local_port >= FIRST_UNPRIVILEGED_PORT,
            "port {local_port} is privileged: choose one from {FIRST_UNPRIVILEGED_PORT}"
        );
        // A pod's page could leave a service worker at the origin of a later console.
        ensure!(!DEFAULT_PORTS.contains(&local_port), "port {local_port} is reserved for consoles: choose another");
        target.resolve(client).await?;
        let listener = self.network.listen((Ipv4Addr::LOCALHOST, local_port).into());
        let listener = listener.with_context(|| format!("cannot listen at 127.0.0.1:{local_port}"))?;
        let port = listener.local_addr()?.port();

        let mut all = self.all.lock();
        ensure!(all.len() < MAX_FORWARDS, "{MAX_FORWARDS} ports are already forwarded: stop one");
        let forward = Arc::new(Forward { client: client.clone(), target, error: Mutex::default() });
        let task = tokio::spawn(serve(self.network.listener(listener)?, self.limiter.clone(), forward.clone()));
        all.push(Listening { port, forward, task });
        Ok(())
    }

    /// Returns once the port is free.
    pub async fn stop(&self, port: u16) {
        let stopped = self.all.lock().extract_if(.., |listening| listening.port == port).next();
        if let Some(Listening { task, .. }) = stopped {
            task.abort();
            // It can only have been cancelled.
            let _ = task.await;
        }
    }

    /// Newest first.
    pub fn list(&self) -> Value {
        let describe = |Listening { port, forward, .. }: &Listening| {
            let error = forward.error.lock().clone();
            json!({"localPort": port, "target": forward.target, "error": error})
        };
        self.all.lock().iter().rev().map(describe).collect()
    }
}

async fn serve(listener: Listener, limiter: Limiter, forward: Arc<Forward>) {
    let mut connections = JoinSet::new();
    loop {
        let (mut stream, client) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = limiter.try_admit(client) else {
            *forward.error.lock() = Some("too many connections are open".to_owned());
            continue;
        };
        *forward.error.lock() = None;
        let forward = forward.clone();
        connections.spawn(async move {
            if let Err(error) = tunnel::run(&forward.client, &forward.target, &mut stream).await {
                *forward.error.lock() = Some(one_line(&error));
            }
            drop(slot);
        });
    }
}
