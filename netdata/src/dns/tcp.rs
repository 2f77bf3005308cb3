//! DNS over TCP. hickory's own listener accepts any number of connections.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{FutureExt, StreamExt};
use hickory_proto::{
    op::{Header, Message, MessageType, ResponseCode},
    serialize::binary::{BinDecodable, BinDecoder},
};
use hickory_server::{
    net::{BufDnsStreamHandle, runtime::TokioTime, xfer::Protocol},
    server::{Request, RequestHandler, ResponseHandle},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use utils::connection_limits::{self, Limiter, Limits};

/// Resolvers open a connection for a few queries, and retry if it closes.
pub const LIMITS: Limits = Limits { total: 1024, per_client: 256 };

/// For the next query to arrive, and for its response to be sent.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until dropped.
pub async fn serve(listener: TcpListener, handler: impl RequestHandler + Clone, limits: Limits) {
    let limiter = Limiter::new(limits);
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = connection_limits::accept(&listener).await;
        while connections.try_join_next().is_some() {}
        let Some(slot) = limiter.admit(client.ip().into()) else { continue };
        let handler = handler.clone();
        // An error concerns only that client.
        connections.spawn(async move { _ = slot.run(serve_connection(stream, client, handler)).await });
    }
}

async fn serve_connection(mut stream: TcpStream, client: SocketAddr, handler: impl RequestHandler) -> io::Result<()> {
    loop {
        let query = timeout(IO_TIMEOUT, read_message(&mut stream)).await??;
        let Some(response) = respond(query, client, &handler).await else { continue };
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

/// Returns the response to a message, unless it is no query.
async fn respond(query: Vec<u8>, client: SocketAddr, handler: &impl RequestHandler) -> Option<Vec<u8>> {
    let metadata = Header::read(&mut BinDecoder::new(&query)).ok()?.metadata;
    if metadata.message_type == MessageType::Response {
        return None;
    }
    let Ok(request) = Request::from_bytes(query, client, Protocol::Tcp) else {
        return Message::error_msg(metadata.id, metadata.op_code, ResponseCode::FormErr).to_vec().ok();
    };
    let (sender, mut responses) = BufDnsStreamHandle::new(client);
    handler.handle_request::<_, TokioTime>(&request, ResponseHandle::new(client, sender, Protocol::Tcp)).await;
    Some(responses.next().now_or_never()??.into_parts().0)
}
