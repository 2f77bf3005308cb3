//! DNS over UDP. hickory's own listener drops the queries in flight when it stops.

use std::{pin::pin, sync::Arc};

use hickory_server::{net::xfer::Protocol, server::RequestHandler};
use tokio::{net::UdpSocket, sync::watch, task::JoinSet};

use super::request::respond;

/// The largest payload that EDNS clients commonly use (RFC 6891, section 6.2.5).
const MAX_QUERY_BYTES: usize = 4096;

/// Serves until the sender of `stop` is dropped, and then answers the queries that it has read. Later ones stay in the
/// socket, for any other process that has it.
pub async fn serve(socket: UdpSocket, handler: impl RequestHandler + Clone, mut stop: watch::Receiver<()>) {
    let socket = Arc::new(socket);
    let mut stopped = pin!(stop.changed());
    let mut buffer = vec![0; MAX_QUERY_BYTES];
    let mut queries = JoinSet::new();
    loop {
        let received = tokio::select! {
            biased;
            _ = &mut stopped => break,
            received = socket.recv_from(&mut buffer) => received,
        };
        while queries.try_join_next().is_some() {}
        // An error concerns only one datagram.
        let Ok((length, client)) = received else { continue };
        let query = buffer[..length].to_vec();
        let socket = Arc::clone(&socket);
        let handler = handler.clone();
        queries.spawn(async move {
            if let Some(response) = respond(query, client, Protocol::Udp, &handler).await
                && let Err(error) = socket.send_to(&response, client).await
            {
                tracing::debug!(%error, "failed to send DNS response");
            }
        });
    }
    while queries.join_next().await.is_some() {}
}
