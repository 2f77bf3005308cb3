//! Copies bytes between a client and a backend, for WebSockets and other opaque streams.
//!
//! Most of these streams are idle most of the time. Unlike `tokio::io::copy_bidirectional`, this holds a buffer only
//! while bytes are on their way.

use std::{
    future::poll_fn,
    io,
    pin::pin,
    task::{Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};

use crate::upstream::pool::Stream;

/// The largest TLS record.
const CHUNK_BYTES: usize = 16 << 10;

/// Returns once both sides have closed, or at the first error. A side that closes may still receive.
pub async fn relay(client: impl Stream, backend: impl Stream) -> io::Result<()> {
    let (from_client, to_client) = split(client);
    let (from_backend, to_backend) = split(backend);
    tokio::try_join!(copy(from_client, to_backend), copy(from_backend, to_client))?;
    Ok(())
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    loop {
        let chunk = read_chunk(&mut from).await?;
        if chunk.is_empty() {
            return to.shutdown().await;
        }
        to.write_all(&chunk).await?;
        to.flush().await?;
    }
}

/// Returns an empty chunk at the end of the stream.
async fn read_chunk(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    poll_fn(|context| {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        ready!(pin!(from.read_buf(&mut chunk)).poll(context))?;
        Poll::Ready(Ok(chunk))
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn response_follows_a_half_close() {
        let (mut client, client_side) = duplex(100);
        let (mut backend, backend_side) = duplex(100);
        let request: Vec<u8> = (0..=u8::MAX).cycle().take(3 * CHUNK_BYTES).collect();
        let ask = async {
            client.write_all(&request).await?;
            client.shutdown().await?;
            let mut response = Vec::new();
            client.read_to_end(&mut response).await?;
            Ok(response)
        };
        let echo = async {
            let mut received = Vec::new();
            backend.read_to_end(&mut received).await?;
            backend.write_all(&received).await?;
            backend.shutdown().await
        };
        let (response, (), ()) = tokio::try_join!(ask, echo, relay(client_side, backend_side)).unwrap();
        assert!(response == request);
    }

    #[tokio::test]
    async fn stalled_direction_does_not_block_the_other() {
        let (mut client, client_side) = duplex(100);
        let (mut backend, backend_side) = duplex(1);
        // Like TLS, this writer sends nothing until it is flushed.
        tokio::spawn(relay(BufWriter::new(client_side), backend_side));
        client.write_all(b"the backend never reads this").await.unwrap();
        backend.write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    }
}
