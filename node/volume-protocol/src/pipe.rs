//! Connects blocking readers and writers to HTTP bodies. Dropping the asynchronous end makes the blocking one fail.

use std::{
    io::{self, BufWriter, Read, Write},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::{sync::mpsc, time::timeout};

const CHUNK_BYTES: usize = 256 << 10;
/// Enough to keep both ends busy.
const MAX_QUEUED_CHUNKS: usize = 8;

pub type Chunks = stream::BoxStream<'static, io::Result<Bytes>>;
pub type Sender = mpsc::Sender<Bytes>;

/// Returns an outgoing body, and its sender.
pub fn outgoing() -> (Sender, Chunks) {
    let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).boxed())
}

/// Like [`outgoing`], but the sender is closed once the peer has accepted nothing for `idle_timeout`.
pub fn outgoing_with_timeout(idle_timeout: Duration) -> (Sender, Chunks) {
    let (sender, mut receiver) = mpsc::channel::<Bytes>(1);
    let (body, chunks) = outgoing();
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                next = receiver.recv() => next,
                () = body.closed() => return,
            };
            let Some(chunk) = next else { return };
            if body.send_timeout(chunk, idle_timeout).await.is_err() {
                return;
            }
        }
    });
    (sender, chunks)
}

pub fn writer(sender: Sender) -> impl Write {
    BufWriter::with_capacity(CHUNK_BYTES, Writer(sender))
}

/// Returns a reader of an incoming body, and the future that feeds it. The future ends when the reader is dropped or
/// the body has ended. The protocol marks its own end, so reading past the body's is an error.
pub fn incoming(chunks: &mut Chunks, idle_timeout: Duration) -> (Reader, impl Future<Output = ()> + Send + '_) {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let feed = async move {
        loop {
            let next = tokio::select! {
                next = timeout(idle_timeout, chunks.next()) => next,
                () = sender.closed() => return,
            };
            let chunk = match next {
                Ok(Some(Ok(chunk))) => Ok(chunk),
                Ok(Some(Err(_)) | None) => return,
                Err(_) => Err(io::Error::other(format!("nothing was received for {} s", idle_timeout.as_secs()))),
            };
            if sender.send(chunk).await.is_err() {
                return;
            }
        }
    };
    (Reader { receiver, rest: Bytes::new() }, feed)
}

pub struct Reader {
    receiver: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            self.rest = self.receiver.blocking_recv().ok_or_else(connection_lost)??;
        }
        let count = buffer.len().min(self.rest.len());
        buffer[..count].copy_from_slice(&self.rest.split_to(count));
        Ok(count)
    }
}

struct Writer(Sender);

impl Write for Writer {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Bytes::copy_from_slice(buffer)).map_err(|_| connection_lost())?;
        Ok(buffer.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn connection_lost() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the connection was lost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sending_fails_when_the_peer_stops_reading() {
        let (sender, chunks) = outgoing_with_timeout(Duration::from_millis(10));
        let send = async { while sender.send(Bytes::from_static(b"x")).await.is_ok() {} };
        timeout(Duration::from_secs(60), send).await.expect("the sender is closed");
        assert_eq!(chunks.count().await, MAX_QUEUED_CHUNKS);
    }
}
