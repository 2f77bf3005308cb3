//! Relays the opaque streams of TCPRoutes, TLSRoutes and TLS passthrough.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use api::net::gateway::Protocol;

use crate::{
    proxy::{CONNECT_ATTEMPTS, ProxyState},
    relay::relay,
    routing::table::{Rule, pick_backend},
    upstream::{endpoints::Handshake, pool::Stream},
};

/// Connects a client to a backend of the rule, until both have closed. Without a backend, it closes the connection.
pub async fn forward(
    proxy: &ProxyState,
    client: impl Stream,
    rule: Option<Arc<Rule>>,
    protocol: Protocol,
) -> io::Result<()> {
    let backend = connect_backend(proxy, rule, protocol).await?;
    relay(client, backend).await
}

async fn connect_backend(
    proxy: &ProxyState,
    rule: Option<Arc<Rule>>,
    protocol: Protocol,
) -> io::Result<Box<dyn Stream>> {
    let resolver = &proxy.backends;
    let handshake = if protocol == Protocol::TlsPassthrough { Handshake::Passthrough } else { Handshake::OfPool(&[]) };
    let mut last_error = io::Error::from(ErrorKind::ConnectionRefused);
    for _ in 0..CONNECT_ATTEMPTS {
        let backend = rule.as_ref().and_then(|rule| pick_backend(&rule.backends, resolver.next_counter()));
        let Some(to) = backend.and_then(|backend| backend.to.as_ref()) else { break };
        let Ok(selected) = resolver.resolve_opaque(&proxy.table(), to, None).await else { break };
        match resolver.dial(to, &selected, handshake).await {
            Ok(dialed) => return Ok(dialed.stream),
            Err(error) => last_error = error,
        }
        resolver.avoid(to, selected.peer.address);
    }
    Err(last_error)
}
