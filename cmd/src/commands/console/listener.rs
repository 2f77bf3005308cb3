//! Accepts connections on loopback.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use axum::{body::Body, serve::Listener};
use futures_util::FutureExt;
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Semaphore;

use super::{Console, routes};

/// Tried in order, so that saved and shared links usually keep working.
const DEFAULT_PORTS: Range<u16> = 9480..9490;
/// Any local user can connect, and under `minik8s dev` the file descriptors are those of the API server.
const MAX_CONNECTIONS: usize = 256;
/// Also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);

pub fn bind(port: Option<u16>) -> Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    match port {
        Some(port) => bind(port).with_context(|| format!("--port {port}: cannot listen at 127.0.0.1")),
        None => DEFAULT_PORTS.chain([0]).find_map(|port| bind(port).ok()).context("cannot listen at 127.0.0.1"),
    }
}

pub async fn serve(mut listener: tokio::net::TcpListener, console: Arc<Console>) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(permit) = connections.clone().acquire_owned().await {
        let (stream, _) = Listener::accept(&mut listener).await;
        // Without it a shell only echoes more slowly.
        let _ = stream.set_nodelay(true);
        let console = console.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            routes::handle(console.clone(), request.map(Body::new)).map(Ok::<_, Infallible>).boxed()
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        tokio::spawn(connection.map(|_| drop(permit)));
    }
}
