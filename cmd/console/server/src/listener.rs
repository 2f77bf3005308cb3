//! Accepts connections on loopback.

use std::{
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    sync::Arc,
};

use machine::loopback_http;
use netdata::dev::network::{Listener, Network};
use reporting::{Context, Result};
use utils::connection_limits::Limiter;

use crate::{Console, routes};

/// Tried in order, so that saved and shared links usually keep working.
pub const DEFAULT_PORTS: Range<u16> = 9480..9490;

pub fn bind(network: &Network, port: Option<u16>) -> Result<TcpListener> {
    let bind = |port| network.listen((Ipv4Addr::LOCALHOST, port).into());
    match port {
        Some(port) => bind(port).with_context(|| format!("--port {port}: cannot listen at 127.0.0.1")),
        None => DEFAULT_PORTS.chain([0]).find_map(|port| bind(port).ok()).context("cannot listen at 127.0.0.1"),
    }
}

pub async fn serve(listener: Listener, console: Arc<Console>) {
    let handle = move |request| routes::handle(Arc::clone(&console), request);
    loopback_http::serve(listener, Limiter::new(loopback_http::LIMITS), handle).await;
}
