//! A TCP stream that can replay peeked bytes and coalesces small vectored writes.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// Vectored writes up to this size are copied into one buffer, because `writev` goes through the VFS and costs more
/// than the copy.
const MAX_COALESCED_BYTES: usize = 1024;

pub struct ProxyStream {
    /// Bytes already read, which are replayed first.
    prefix: Bytes,
    stream: TcpStream,
}

impl ProxyStream {
    pub fn new(stream: TcpStream) -> ProxyStream {
        ProxyStream::with_prefix(Vec::new(), stream)
    }

    /// Wraps a stream from which `prefix` was already read.
    pub fn with_prefix(prefix: Vec<u8>, stream: TcpStream) -> ProxyStream {
        ProxyStream { prefix: prefix.into(), stream }
    }
}

impl AsyncRead for ProxyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        read_buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, read_buf);
        }
        let length = self.prefix.len().min(read_buf.remaining());
        // The last split frees the buffer.
        read_buf.put_slice(&self.prefix.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ProxyStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = chunks {
            return self.poll_write(context, only);
        }
        if chunks.iter().map(|chunk| chunk.len()).sum::<usize>() > MAX_COALESCED_BYTES {
            return Pin::new(&mut self.stream).poll_write_vectored(context, chunks);
        }
        let mut buffer = [0; MAX_COALESCED_BYTES];
        let mut coalesced = ReadBuf::new(&mut buffer);
        chunks.iter().for_each(|chunk| coalesced.put_slice(chunk));
        self.poll_write(context, coalesced.filled())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn replays_prefix_and_preserves_write_order() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut writer =
            ProxyStream::new(TcpStream::connect(listener.local_addr().expect("a port")).await.expect("connect"));
        let mut reader = ProxyStream::with_prefix(b"begin".to_vec(), listener.accept().await.expect("accept").0);
        let (long, mut sent) = ([b'x'; MAX_COALESCED_BYTES - 1], b"egin".to_vec());
        let writes: [&[&[u8]]; 4] = [&[b"one"], &[b"a", b"", b"b"], &[&long, b"c"], &[&long, b"de"]];
        for chunks in writes {
            let slices: Vec<IoSlice<'_>> = chunks.iter().map(|chunk| IoSlice::new(chunk)).collect();
            assert_eq!(writer.write_vectored(&slices).await.expect("a write"), chunks.concat().len());
            sent.extend(chunks.concat());
        }
        writer.shutdown().await.expect("shut down");
        let mut rest = Vec::new();
        assert_eq!(reader.read_u8().await.expect("a byte"), b'b');
        reader.read_to_end(&mut rest).await.expect("the rest");
        assert_eq!(rest, sent);
    }
}
