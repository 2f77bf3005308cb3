//! A connection wrapper that coalesces small writes.
//!
//! Watch fan-out produces many frames of a few hundred bytes. Each would otherwise cost a TLS record, a syscall and a
//! packet:
//!
//! - With a vectored writer such as TLS, `h2` writes each frame above 256 bytes separately. Reporting no vectored
//!   support makes it merge frames of up to 1 KiB.
//! - The connection's task runs as soon as the first frame is ready. So a flush first yields to runnable tasks, which
//!   may write more; this is free if there are none. It also batches the frames of a large response.

use std::{
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::upgrade::{Parts, Upgraded};
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use tls_verify::clients::Revocable;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;

/// Four TLS records, as much as TLS accepts at once.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// A flush with no new data frees the buffer if its capacity exceeds this.
const MAX_IDLE_CAPACITY: usize = 32 << 10;
/// The most times that one flush yields to other tasks. It yields again only if more data was written meanwhile.
const MAX_YIELDS: u8 = 4;

pub struct CoalescingStream<S> {
    stream: S,
    buffer: Vec<u8>,
    /// Bytes of the buffer already written.
    sent: usize,
    /// Whether data was written since the last yield.
    has_grown: bool,
    /// Yields since the last flush.
    yields: u8,
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    pub fn new(stream: S) -> CoalescingStream<S> {
        CoalescingStream { stream, buffer: Vec::new(), sent: 0, has_grown: false, yields: 0 }
    }

    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Discards unflushed data.
    pub fn into_inner(self) -> S {
        self.stream
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                accepted => self.sent += accepted,
            }
        }
        self.buffer.clear();
        (self.sent, self.yields) = (0, 0);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() == MAX_BUFFER_BYTES || bytes.len() >= MAX_BUFFER_BYTES {
            ready!(self.poll_send(cx))?;
        }
        if bytes.len() >= MAX_BUFFER_BYTES {
            // Buffering a large write would only copy it.
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }
        let accepted = &bytes[..bytes.len().min(MAX_BUFFER_BYTES - self.buffer.len())];
        // Grow in powers of two, so that the maximum is hit exactly.
        let additional = (self.buffer.len() + accepted.len()).next_power_of_two() - self.buffer.len();
        self.buffer.reserve_exact(additional);
        self.buffer.extend_from_slice(accepted);
        self.has_grown = true;
        Poll::Ready(Ok(accepted.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let has_grown = mem::take(&mut self.has_grown);
        if has_grown && self.yields < MAX_YIELDS {
            self.yields += 1;
            // A task that wakes itself is queued behind all runnable ones.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_send(cx))?;
        if !has_grown && self.buffer.capacity() > MAX_IDLE_CAPACITY {
            self.buffer = Vec::new();
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        false
    }
}

type ClientStream = CoalescingStream<Revocable<TlsStream<TcpStream>>>;

/// Returns the stream under an upgraded connection, and the bytes that hyper has already read from it. Disables
/// `TCP_USER_TIMEOUT`, since a client whose user is paging through output may stop reading for a long time.
pub fn tunnel(client: Upgraded) -> Option<(ClientStream, Bytes)> {
    let Parts { io, read_buf, .. } = client.downcast::<TokioIo<ClientStream>>().ok()?;
    let stream = io.into_inner();
    // Keepalives still detect a dead peer.
    let _ = setsockopt(stream.get_ref().get_ref().get_ref().0, sockopt::TcpUserTimeout, &0);
    Some((stream, read_buf))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn data_arrives_complete_and_in_order() {
        let (local, mut remote) = tokio::io::duplex(1000);
        let mut writer = CoalescingStream::new(local);
        let chunks: Vec<Vec<u8>> = [
            9,
            300,
            MAX_BUFFER_BYTES,
            1,
            MAX_BUFFER_BYTES + 7,
            MAX_IDLE_CAPACITY,
            MAX_IDLE_CAPACITY + 5,
            MAX_IDLE_CAPACITY,
        ]
        .iter()
        .map(|&n| vec![n as u8; n])
        .collect();
        let written = async {
            for chunk in &chunks {
                writer.write_all(chunk).await?;
            }
            writer.flush().await
        };
        let mut received = vec![0; chunks.iter().map(Vec::len).sum()];
        tokio::try_join!(written, remote.read_exact(&mut received)).unwrap();
        assert!(received == chunks.concat());
        assert_eq!(writer.buffer.capacity(), 0, "the buffer of a large response is freed");
        assert!(!writer.is_write_vectored());
    }

    #[tokio::test]
    async fn flush_yields_to_runnable_writers() {
        let (local, mut remote) = tokio::io::duplex(64 << 10);
        let writer = std::sync::Arc::new(tokio::sync::Mutex::new(CoalescingStream::new(local)));
        let second = writer.clone();
        writer.lock().await.write_all(b"one ").await.unwrap();
        let flushed = tokio::spawn(async move {
            std::future::poll_fn(|cx| match writer.try_lock() {
                Ok(mut writer) => Pin::new(&mut *writer).poll_flush(cx),
                Err(_) => unreachable!("the lock is never held across a yield"),
            })
            .await
        });
        let written = tokio::spawn(async move { second.lock().await.write_all(b"two").await });
        written.await.unwrap().unwrap();
        flushed.await.unwrap().unwrap();
        let mut received = [0; 7];
        assert_eq!(remote.read(&mut received).await.unwrap(), 7, "both writes are coalesced");
        assert_eq!(&received, b"one two");
    }
}
