//! Connects to an endpoint, and to others in parallel if it does not answer, as in Happy Eyeballs (RFC 8305).
//!
//! The first attempt keeps its whole timeout, so slow links work. Only the winning connection carries data.

use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use shared::views::service::ServiceKind;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{BackendResolver, Penalty, SelectedEndpoint, find_port};
use crate::{
    routing::table::Target,
    upstream::pool::{Dialed, Peer, connect},
};

/// Above the round-trip time between continents, and below the second after which Linux repeats a SYN.
pub(super) const ATTEMPT_DELAY: Duration = Duration::from_millis(500);
/// A losing attempt stays open until its SYN is repeated, which makes the failure detector probe its node at once.
const LOSER_TIMEOUT: Duration = Duration::from_millis(700);
/// Bounds the sockets of one request.
const MAX_PARALLEL_ATTEMPTS: usize = 4;
/// About as long as the failure detector needs for its verdict.
const SLOW_PENALTY: Duration = Duration::from_secs(2);

/// What follows the TCP handshake.
#[derive(Clone, Copy)]
pub enum Handshake {
    /// Nothing: the client itself speaks TLS with the backend.
    Passthrough,
    /// TLS with these ALPN protocols, if the endpoint's pool uses TLS.
    OfPool(&'static [&'static str]),
}

impl BackendResolver {
    /// Opens a stream to the Service. Fails if the selected endpoint fails or is withdrawn before any has accepted.
    pub async fn dial(&self, to: &Target, selected: &SelectedEndpoint, handshake: Handshake) -> io::Result<Dialed> {
        let connecting = async {
            let (stream, address) = self.race(to, selected).await?;
            Ok::<_, io::Error>(match handshake {
                Handshake::Passthrough => Dialed { stream: Box::new(stream), address },
                Handshake::OfPool(protocols) => {
                    Dialed { stream: selected.pool.wrap(stream, selected.peer, protocols).await?, address }
                }
            })
        };
        tokio::select! {
            biased;
            result = connecting => result,
            () = self.withdrawn(to, selected.peer.address) => Err(io::Error::other("the endpoint was withdrawn")),
        }
    }

    async fn race(&self, to: &Target, selected: &SelectedEndpoint) -> io::Result<(TcpStream, SocketAddr)> {
        let peer = selected.peer;
        let mut first = Box::pin(attempt(peer));
        // A lost packet must not end a session.
        if selected.is_sticky {
            return first.await;
        }
        let mut tried = vec![peer.address];
        let mut others = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                result = &mut first => return result,
                Some(result) = others.next() => {
                    if let Ok(connected) = result {
                        self.mark_slow(to, peer.address);
                        tokio::spawn(timeout(LOSER_TIMEOUT, first));
                        return Ok(connected);
                    }
                }
                () = sleep(ATTEMPT_DELAY), if tried.len() < MAX_PARALLEL_ATTEMPTS => {
                    if let Some(address) = self.alternative(to, &tried) {
                        tried.push(address);
                        others.push(attempt(Peer { address, ..peer }));
                    }
                }
            }
        }
    }

    fn alternative(&self, to: &Target, tried: &[SocketAddr]) -> Option<SocketAddr> {
        let service = self.service(to).ok()?;
        // Its addresses are checked when they are resolved, and any EndpointSlices do not apply.
        if matches!(service.kind, ServiceKind::ExternalName(_)) {
            return None;
        }
        // The kernel selects an endpoint for each connection.
        if let Some(cluster_ip) = tried.iter().find(|address| service.cluster_ips.contains(&address.ip())) {
            return Some(*cluster_ip);
        }
        let mut untried = self.endpoints(&service, find_port(&service, to)?).usable.clone();
        untried.retain(|address| !tried.contains(address));
        self.pick(to, &untried, None)
    }

    fn mark_slow(&self, to: &Target, address: SocketAddr) {
        let mut penalties = self.penalties.write();
        let penalties = penalties.entry(to.service.namespace.clone()).or_default();
        if !matches!(penalties.get(&address), Some(Penalty::Unreachable)) {
            penalties.insert(address, Penalty::SlowUntil(Instant::now() + SLOW_PENALTY));
        }
    }
}

async fn attempt(peer: Peer) -> io::Result<(TcpStream, SocketAddr)> {
    Ok((connect(peer).await?, peer.address))
}
