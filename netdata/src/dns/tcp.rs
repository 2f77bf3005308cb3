//! DNS over TCP. hickory's own listener accepts any number of connections.

use std::{io, net::SocketAddr, time::Duration};

use hickory_server::{net::xfer::Protocol, server::RequestHandler};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use utils::connection_limits::{self, Limiter, Limits};

use super::request::respond;

/// Resolvers open a connection for a few queries, and retry if it closes.
pub const LIMITS: Limits = Limits { total: 1024, per_client: 256 };

/// For the next query to arrive, and for its response to be sent.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// For the next query to arrive while the server stops. A client that has just connected is about to send one.
const STOPPING_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Accepts connections until the sender of `stop` is dropped, and then serves each until it is idle.
pub async fn serve(
    listener: TcpListener,
    handler: impl RequestHandler + Clone,
    limits: Limits,
    mut stop: watch::Receiver<()>,
) {
    let limiter = Limiter::new(limits);
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = tokio::select! {
            biased;
            _ = stop.changed() => break,
            accepted = connection_limits::accept(&listener) => accepted,
        };
        while connections.try_join_next().is_some() {}
        let Some(slot) = limiter.admit(client.ip().into()) else { continue };
        let connection = serve_connection(stream, client, handler.clone(), stop.clone());
        // An error concerns only that client.
        connections.spawn(async move { _ = slot.run(connection).await });
    }
    while connections.join_next().await.is_some() {}
}

async fn serve_connection(
    mut stream: TcpStream,
    client: SocketAddr,
    handler: impl RequestHandler,
    mut stop: watch::Receiver<()>,
) -> io::Result<()> {
    loop {
        let idle_after_stop = async {
            _ = stop.changed().await;
            sleep(STOPPING_IDLE_TIMEOUT).await;
        };
        let query = tokio::select! {
            query = timeout(IO_TIMEOUT, read_message(&mut stream)) => query??,
            () = idle_after_stop => return Ok(()),
        };
        let Some(response) = respond(query, client, Protocol::Tcp, &handler).await else { continue };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &response].concat();
        timeout(IO_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
