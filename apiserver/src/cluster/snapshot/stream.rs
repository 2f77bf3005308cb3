//! Sends a snapshot to a consumer that may be slow: a client, or an upload to S3.
//!
//! A thread encodes the snapshot. A task relays its chunks, and ends the stream if the consumer stalls, or if the
//! snapshot keeps too much data in memory that the store has since replaced. A stream that ends early yields an error.

use std::{
    io::{self, BufWriter, ErrorKind, Write},
    pin::Pin,
    task::{Context, Poll, ready},
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::Stream;
use kinds::status::Status;
use store::{SnapshotSummary, Store};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use utils::{memory, spawn_blocking, text::size};

use super::{Snapshot, Snapshots};
use crate::trust::credentials::refusals::refuse;

/// Each holds about four chunks.
pub const MAX_STREAMS: usize = 4;
/// Outlasts the retries of a consumer's request to S3.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a request waits for one of the streams to end.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const CHUNK_BYTES: usize = 128 << 10;
/// A stream may keep this fraction of the memory in replaced values.
const REPLACED_MEMORY_DIVISOR: u64 = 16;
/// A check visits every key.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes of an archive.
pub struct SnapshotStream {
    pub summary: SnapshotSummary,
    pub len: u64,
    remaining: u64,
    chunks: mpsc::Receiver<Bytes>,
}

impl Snapshots {
    /// Fails during a rotation of all credentials: the holder of the old keys can derive the token of that time.
    pub async fn stream(&self) -> Result<SnapshotStream, Status> {
        self.stream_within(memory::total_bytes() / REPLACED_MEMORY_DIVISOR).await
    }

    pub(super) async fn stream_within(&self, max_replaced_bytes: u64) -> Result<SnapshotStream, Status> {
        let Ok(Ok(slot)) = timeout(QUEUE_TIMEOUT, self.stream_slots.clone().acquire_owned()).await else {
            let message = format!("this server is already sending {MAX_STREAMS} snapshots: try again when one is done");
            return Err(Status::too_many_requests(message, 1));
        };
        let failed = |error: String| Status::internal(format!("failed to take a snapshot: {error}"));
        let snapshot = self.take().await.map_err(failed)?;
        if let Some(trust) = &self.trust {
            refuse(&trust.pki().state, "hand out a snapshot")?;
        }
        let summary = snapshot.summary();
        let len = snapshot.encoded_len();
        let limit = limit_replaced(snapshot.store.state(), self.store.clone(), max_replaced_bytes);
        let encoded = spawn_encoder(snapshot).map_err(|error| failed(error.to_string()))?;
        let (sender, chunks) = mpsc::channel(1);
        tokio::spawn(async move {
            let _slot = slot;
            let result = tokio::select! {
                result = relay(encoded, sender) => result,
                reason = limit, if len > max_replaced_bytes => Err(reason),
            };
            if let Err(reason) = result {
                tracing::warn!("stopped sending a snapshot: {reason}");
            }
        });
        Ok(SnapshotStream { summary, len, remaining: len, chunks })
    }
}

impl SnapshotStream {
    /// Blocks, so it must not run on one of the runtime's worker threads.
    pub fn write_to(mut self, mut out: impl Write) -> io::Result<()> {
        while self.remaining > 0 {
            let chunk = self.chunks.blocking_recv();
            out.write_all(&self.accept(chunk)?)?;
        }
        Ok(())
    }

    fn accept(&mut self, chunk: Option<Bytes>) -> io::Result<Bytes> {
        let Some(chunk) = chunk else {
            self.remaining = 0;
            let message = "the snapshot was read too slowly, so the server has ended it: see the server's log";
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        };
        self.remaining -= chunk.len() as u64;
        Ok(chunk)
    }
}

impl Stream for SnapshotStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let chunk = ready!(self.chunks.poll_recv(cx));
        Poll::Ready(Some(self.accept(chunk)))
    }
}

/// The thread ends, and frees the snapshot, when the receiver is dropped.
fn spawn_encoder(snapshot: Snapshot) -> io::Result<mpsc::Receiver<Bytes>> {
    let (sender, receiver) = mpsc::channel(1);
    thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(sender));
        // It fails only if the receiver is gone.
        let _ = snapshot.write_to(&mut out).and_then(|()| out.flush());
    })?;
    Ok(receiver)
}

/// Blocks until the receiver has room.
pub struct ChunkSender(pub mpsc::Sender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let chunk = &data[..data.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Also succeeds if the consumer has left.
pub async fn relay(mut encoded: mpsc::Receiver<Bytes>, consumer: mpsc::Sender<Bytes>) -> Result<(), String> {
    while let Some(chunk) = encoded.recv().await {
        match timeout(STALL_TIMEOUT, consumer.send(chunk)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => return Err(format!("nothing was read for {} s", STALL_TIMEOUT.as_secs())),
        }
    }
    Ok(())
}

/// Returns, with the reason, once the store has replaced or deleted more than `max_bytes` of `pinned`.
async fn limit_replaced(pinned: store::Snapshot, store: Store, max_bytes: u64) -> String {
    let mut checked_revision = pinned.revision();
    loop {
        sleep(CHECK_INTERVAL).await;
        let current = store.snapshot();
        if current.revision() == checked_revision {
            continue;
        }
        checked_revision = current.revision();
        let pinned = pinned.clone();
        let replaced = spawn_blocking(move || replaced_bytes(&pinned, &current)).await.unwrap_or(0);
        if replaced > max_bytes {
            return format!(
                "it was read so slowly that it kept {} of replaced objects in memory: save it to a local file",
                size(replaced)
            );
        }
    }
}

fn replaced_bytes(pinned: &store::Snapshot, current: &store::Snapshot) -> u64 {
    let all = &[][..]..&[][..];
    let mut newer = current.range(all.clone()).peekable();
    let mut bytes = 0;
    for old in pinned.range(all) {
        while newer.next_if(|new| new.key < old.key).is_some() {}
        if newer.peek().is_none_or(|new| new.key != old.key || new.mod_revision != old.mod_revision) {
            bytes += (old.key.len() + old.value.len()) as u64;
        }
    }
    bytes
}
