//! Serves HTTP/1 on a loopback port. Any local user can connect, and under `minik8s dev` the file descriptors are those
//! of the API server, so connections are limited per user.

use std::{convert::Infallible, time::Duration};

use axum::{body::Body, extract::Request, response::Response};
use futures_util::FutureExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use netdata::dev::network::Listener;
use tokio::task::JoinSet;
use utils::connection_limits::{Limiter, Limits};

/// A browser opens 6 connections, and an image push or pull a few more.
pub const LIMITS: Limits = Limits { total: 256, per_client: 128 };
/// Also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves until dropped.
pub async fn serve<F>(listener: Listener, limiter: Limiter, handle: impl Fn(Request) -> F + Clone + Send + 'static)
where
    F: Future<Output = Response> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = limiter.admit(client) else { continue };
        // Without it a shell only echoes more slowly.
        let _ = stream.set_nodelay(true);
        let handle = handle.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            handle(request.map(Body::new)).map(Ok::<_, Infallible>).boxed()
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().map(drop).boxed();
        connections.spawn(async move { slot.run(connection).await });
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    use super::*;

    #[tokio::test]
    async fn idle_connections_are_limited_and_lock_nobody_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let limiter = Limiter::new(Limits { total: 4, per_client: 2 });
        tokio::spawn(serve(listener.into(), limiter, |_| async { "ok".into_response() }));
        let mut streams = Vec::new();
        for _ in 0..6 {
            streams.push(TcpStream::connect(address).await.expect("a connection"));
        }
        for oldest in &mut streams[..4] {
            let read = timeout(HEADER_TIMEOUT / 2, oldest.read(&mut [0])).await.expect("it is closed");
            assert!(matches!(read, Ok(0) | Err(_)));
        }
        streams[5].write_all(b"GET / HTTP/1.0\r\n\r\n").await.expect("sent");
        let mut response = String::new();
        streams[5].read_to_string(&mut response).await.expect("a response");
        assert!(response.ends_with("ok"), "{response}");
    }
}
