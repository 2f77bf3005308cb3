//! The reverse tunnel, for API servers that cannot dial this node behind NAT or a firewall.
//!
//! The node keeps a control stream open at each server. A server that needs a connection writes a dial ID to the
//! stream. The node then opens a tunnel connection with that ID, and hands it to the listener as if accepted.
//! The peer must still present a certificate.

use std::{mem, time::Duration};

use api::cluster_api::paths;
use client::{ApiServers, failover::failure_reason};
use futures_util::FutureExt;
use http::{StatusCode, header};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use utils::Backoff;

use super::listener::Io;

/// The response header timeout; a server abandons a dial after as long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff bounds for reopening the control stream. A server waits longer than the maximum for a node to reconnect.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// The retry delay for a server too old to support the reverse tunnel.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Tunnel connections being opened at once per server, each a TLS handshake.
const MAX_CONCURRENT_DIALS: usize = 64;

/// Hands connections to the listener.
type ConnectionSender = mpsc::Sender<Box<dyn Io>>;

/// Keeps a control stream to each known server until dropped.
pub async fn run(servers: ApiServers, listener: ConnectionSender) {
    let mut tasks = JoinSet::new();
    let (mut known, mut control_streams) = (Vec::new(), Vec::<(String, AbortHandle)>::new());
    loop {
        known = servers.wait_for_change(&known).await;
        control_streams
            .extract_if(.., |(server, _)| !known.contains(server))
            .for_each(|(_, control_stream)| control_stream.abort());
        while tasks.try_join_next().is_some() {}
        for server in &known {
            if !control_streams.iter().any(|(other, _)| other == server) {
                let control_stream = ControlStream {
                    url: format!("{server}{}", paths::REVERSE_TUNNEL),
                    servers: servers.clone(),
                    listener: listener.clone(),
                };
                control_streams.push((server.clone(), tasks.spawn(control_stream.maintain().boxed())));
            }
        }
    }
}

#[derive(Clone)]
struct ControlStream {
    url: String,
    servers: ApiServers,
    listener: ConnectionSender,
}

impl ControlStream {
    /// Failures are logged at debug level: most nodes never need the tunnel, and a server that does reports the
    /// problem.
    async fn maintain(self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            // Reset the backoff only after a stream that lasted, so that one that ends at once backs off like a
            // failure.
            let started = Instant::now();
            let result = self.listen().await;
            if started.elapsed() > BACKOFF_MAX {
                backoff.reset();
            }
            match result {
                Ok(StatusCode::NOT_FOUND) => sleep(UNSUPPORTED_RETRY_DELAY).await,
                Ok(code) => tracing::debug!(url = self.url, %code, "reverse tunnel control stream ended"),
                Err(error) => tracing::debug!(url = self.url, error, "reverse tunnel control stream failed"),
            }
            backoff.sleep().await;
        }
    }

    /// Opens a tunnel connection for each dial ID until the stream ends. Returns the response status.
    async fn listen(&self) -> Result<StatusCode, String> {
        let mut response = send(self.servers.dedicated().get(&self.url)).await?;
        if response.status() != StatusCode::OK {
            return Ok(response.status());
        }
        let (mut partial, mut opening) = (0, JoinSet::new());
        while let Some(chunk) = response.chunk().await.map_err(|error| failure_reason(&error))? {
            for dial_id in parse_dial_ids(&mut partial, &chunk) {
                if opening.len() == MAX_CONCURRENT_DIALS {
                    opening.join_next().await;
                }
                let control_stream = self.clone();
                let open = async move {
                    if let Err(cause) = control_stream.open_connection(dial_id).await {
                        tracing::debug!(
                            url = control_stream.url,
                            dial_id,
                            cause,
                            "failed to open reverse tunnel connection"
                        );
                    }
                };
                opening.spawn(open.boxed());
            }
        }
        Ok(StatusCode::OK)
    }

    async fn open_connection(&self, dial_id: u64) -> Result<(), String> {
        let request = self.servers.dedicated().post(format!("{}/{dial_id}", self.url));
        let response = send(request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "tcp")).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(format!("the server returned {}", response.status()));
        }
        let stream = response.upgrade().await.map_err(|error| failure_reason(&error))?;
        self.listener.send(Box::new(stream)).await.map_err(|_| "the node is stopping".to_owned())
    }
}

async fn send(request: reqwest::RequestBuilder) -> Result<reqwest::Response, String> {
    let response = timeout(RESPONSE_TIMEOUT, request.send()).await.map_err(|_| "request timed out")?;
    response.map_err(|error| failure_reason(&error))
}

/// Parses the newline-terminated dial IDs in a chunk. `partial` carries an unfinished one. Pure.
fn parse_dial_ids(partial: &mut u64, chunk: &[u8]) -> Vec<u64> {
    let mut complete = Vec::new();
    for byte in chunk {
        match byte {
            b'0'..=b'9' => *partial = partial.saturating_mul(10).saturating_add(u64::from(byte - b'0')),
            b'\n' => complete.push(mem::take(partial)),
            _ => {}
        }
    }
    complete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dial_ids_across_chunks() {
        for (chunks, expected) in [
            (&["1\n"][..], &[1][..]),
            (&["1\n2\n3"], &[1, 2]),
            (&["1", "2", "\n3", "4\n"], &[12, 34]),
            (&["99999999999999999999999\n7\n"], &[u64::MAX, 7]),
        ] {
            let mut partial = 0;
            let found: Vec<u64> =
                chunks.iter().flat_map(|chunk| parse_dial_ids(&mut partial, chunk.as_bytes())).collect();
            assert_eq!(found, expected, "{chunks:?}");
        }
    }
}
