//! A socket wrapper that coalesces writes.
//!
//! It does not support vectored writes. That makes h2 copy messages of up to 1 KiB into one buffer, instead of writing
//! each one of 256 bytes or more separately.
//!
//! It also holds back ping ACKs (pongs) until the next write or [`Stream::release`]. Go clients ping with nearly every
//! call to estimate bandwidth, and a separate ACK costs a write here and a wakeup there, just before the response.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// HTTP/2 framing: the header length, the offsets of type and flags, and their values for a ping ACK.
const FRAME_HEADER_BYTES: usize = 9;
const TYPE_OFFSET: usize = 3;
const FLAGS_OFFSET: usize = 4;
const PING: u8 = 6;
const ACK: u8 = 1;
const MAX_HELD_BYTES: usize = 1 << 10;

/// Clones share the stream.
pub struct Stream<T>(Arc<Mutex<Inner<T>>>);

struct Inner<T> {
    stream: T,
    /// Accepted bytes that are not written yet.
    held: BytesMut,
    /// `held` must be written as soon as possible.
    must_flush: bool,
    /// Holding back is disabled.
    is_passthrough: bool,
}

impl<T> Clone for Stream<T> {
    fn clone(&self) -> Stream<T> {
        Stream(self.0.clone())
    }
}

impl<T> Stream<T> {
    pub fn new(stream: T) -> Stream<T> {
        Stream(Arc::new(Mutex::new(Inner { stream, held: BytesMut::new(), must_flush: false, is_passthrough: false })))
    }

    /// Whether any bytes are held back.
    pub fn has_held_bytes(&self) -> bool {
        !self.inner().held.is_empty()
    }

    /// Stops holding back, because a graceful shutdown itself waits for a ping round trip.
    pub fn stop_holding(&self) {
        let mut inner = self.inner();
        (inner.must_flush, inner.is_passthrough) = (true, true);
    }

    fn inner(&self) -> MutexGuard<'_, Inner<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: AsyncWrite + Unpin> Stream<T> {
    /// Writes the held bytes.
    pub fn release(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        inner.must_flush = true;
        inner.drain(context)
    }
}

impl<T: AsyncWrite + Unpin> Inner<T> {
    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.advance(written);
        }
        self.must_flush = false;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Stream<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner().stream).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Stream<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.inner();
        if inner.must_flush {
            ready!(inner.drain(context))?;
        }
        if !inner.is_passthrough && are_pongs(bytes) && inner.held.len() + bytes.len() <= MAX_HELD_BYTES {
            inner.held.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        if inner.held.is_empty() {
            return Pin::new(&mut inner.stream).poll_write(context, bytes);
        }
        inner.held.extend_from_slice(bytes);
        inner.must_flush = true;
        // The next flush writes the remainder.
        match inner.drain(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(bytes.len())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        if inner.must_flush {
            ready!(inner.drain(context))?;
        }
        Pin::new(&mut inner.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        ready!(inner.drain(context))?;
        Pin::new(&mut inner.stream).poll_shutdown(context)
    }
}

/// Whether the bytes consist only of complete ping ACK frames.
fn are_pongs(mut bytes: &[u8]) -> bool {
    while let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() {
        let length = FRAME_HEADER_BYTES + u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        if header[TYPE_OFFSET] != PING || header[FLAGS_OFFSET] & ACK == 0 || bytes.len() < length {
            return false;
        }
        bytes = &bytes[length..];
    }
    bytes.is_empty()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 0];
        frame.extend_from_slice(payload);
        frame
    }

    #[tokio::test]
    async fn pongs_are_sent_with_next_write_or_on_release() {
        let (local, mut remote) = duplex(64);
        let mut stream = Stream::new(local);
        let (pong, other_pong, headers) =
            (frame(PING, ACK, &[7; 8]), frame(PING, ACK, &[8; 8]), frame(1, 4, &[9; 100]));
        stream.write_all(&pong).await.expect("taken");
        stream.flush().await.expect("flush with only held bytes");
        stream.write_all(&[&other_pong[..], &pong].concat()).await.expect("taken");
        assert!(stream.has_held_bytes());
        let expected = [&pong[..], &other_pong, &pong, &headers].concat();
        // More than the pipe's capacity.
        let sending = async {
            stream.write_all(&headers).await.expect("taken");
            stream.flush().await.expect("sent");
        };
        let mut received = vec![0; expected.len()];
        let ((), read) = tokio::join!(sending, remote.read_exact(&mut received));
        read.expect("read all frames");
        assert_eq!(received, expected);
        assert!(!stream.has_held_bytes());

        stream.write_all(&pong).await.expect("taken");
        std::future::poll_fn(|context| stream.release(context)).await.expect("sent");
        let mut received = vec![0; pong.len()];
        remote.read_exact(&mut received).await.expect("the pong");
        assert_eq!(received, pong);

        stream.write_all(&pong).await.expect("taken");
        stream.stop_holding();
        stream.flush().await.expect("sent");
        stream.write_all(&other_pong).await.expect("sent");
        let mut received = vec![0; pong.len() + other_pong.len()];
        remote.read_exact(&mut received).await.expect("both");
        assert_eq!(received, [&pong[..], &other_pong].concat());
    }

    #[tokio::test]
    async fn shutdown_flushes_held_bytes() {
        let (local, mut remote) = duplex(64);
        let (mut stream, pong) = (Stream::new(local), frame(PING, ACK, &[1; 8]));
        stream.write_all(&pong).await.expect("taken");
        stream.shutdown().await.expect("shut down");
        let mut rest = Vec::new();
        remote.read_to_end(&mut rest).await.expect("the rest");
        assert_eq!(rest, pong);
    }

    #[test]
    fn recognizes_complete_pongs() {
        // The other frame types are DATA (0), SETTINGS (4) and WINDOW_UPDATE (8).
        let pong = frame(PING, ACK, &[0; 8]);
        for (bytes, expected) in [
            (pong.clone(), true),
            (pong.repeat(2), true),
            ([&pong[..], &frame(0, 1, b"data")].concat(), false),
            (frame(PING, 0, &[0; 8]), false),
            (frame(4, ACK, &[]), false),
            (frame(8, 0, &[0; 4]), false),
            (pong[..12].to_vec(), false),
            (pong[..3].to_vec(), false),
        ] {
            assert_eq!(are_pongs(&bytes), expected, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn large_writes_are_not_held() {
        let (local, mut remote) = duplex(1 << 20);
        let mut stream = Stream::new(local);
        // A pong is 17 bytes, so this is about twice the limit.
        let pongs = frame(PING, ACK, &[7; 8]).repeat(2 * MAX_HELD_BYTES / 17);
        stream.write_all(&pongs).await.expect("taken");
        let mut received = vec![0; pongs.len()];
        remote.read_exact(&mut received).await.expect("written without delay");
        assert_eq!(received, pongs);
    }
}
