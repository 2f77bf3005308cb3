//! The HTTP server of the health check ports: one short response per connection.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use utils::connection_limits::{self, Limiter, Limits};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REQUEST_BYTES: usize = 4096;
/// Shared by all ports, because each Service can add one.
static LIMITER: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits { total: 512, per_client: 128 }));
/// How often to retry binding a port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Builds the whole response for a request's path.
pub type Handler = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// Binds an address, retrying until it is free. `report` receives the first error.
pub async fn bind(address: SocketAddr, report: impl FnOnce(io::Error)) -> TcpListener {
    let mut report = Some(report);
    loop {
        match (TcpListener::bind(address).await, report.take()) {
            (Ok(listener), _) => return listener,
            (Err(error), Some(report)) => report(error),
            (Err(_), None) => {}
        }
        sleep(BIND_RETRY_INTERVAL).await;
    }
}

/// Serves until dropped.
pub async fn serve(listener: TcpListener, handler: Handler) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = connection_limits::accept(&listener).await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = LIMITER.admit(client.ip().into()) else { continue };
        let handler = Arc::clone(&handler);
        // Errors are ignored; the load balancer probes again.
        connections.spawn(async move { _ = slot.run(timeout(REQUEST_TIMEOUT, respond(stream, handler))).await });
    }
}

async fn respond(mut stream: TcpStream, handler: Handler) -> io::Result<()> {
    let mut request = Vec::with_capacity(MAX_REQUEST_BYTES);
    let mut buffer = [0; 512];
    while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < MAX_REQUEST_BYTES {
        match stream.read(&mut buffer).await? {
            0 => break,
            length => request.extend_from_slice(&buffer[..length]),
        }
    }
    let response = handler(String::from_utf8_lossy(&request).split([' ', '?']).nth(1).unwrap_or_default());
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

/// Formats a response. `headers` are whole lines.
pub fn response(status: &str, content_type: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: {content_type}\r\nx-content-type-options: nosniff\r\n\
         {headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}
