//! Lets another task write directly into a response's HTTP/2 stream, for watch fan-out.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use h2::SendStream;
use parking_lot::Mutex;

use crate::flowcontrol::client_limits::{RequestSlot, SEND_BUFFER_BYTES, SMALL_BODY_BYTES};

/// A handle for writing to a response's stream, carried as a response extension. The HTTP/2 server opens it; on other
/// transports it stays closed.
///
/// Invariant: data is offered only while the body is waiting for its next chunk, so nothing is reordered.
#[derive(Clone, Default)]
pub struct StreamSender(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The connection's ID and the stream, once it is open.
    stream: OnceLock<(u64, Mutex<SendStream<Bytes>>)>,
    backlog: Arc<Backlog>,
}

/// The state shared with queued chunks. It must not include the stream: `h2` drops chunks while holding the lock that
/// dropping a stream also takes, which would deadlock.
#[derive(Default)]
struct Backlog {
    /// Bytes queued, and bytes sent, in total.
    queued_bytes: AtomicUsize,
    sent_bytes: AtomicUsize,
    /// Never read: it keeps the request counted until the last chunk is dropped.
    slot: OnceLock<Arc<RequestSlot>>,
}

impl StreamSender {
    /// Stores the stream, and returns it for the task that sends the response body.
    pub fn open(&self, connection_id: u64, stream: SendStream<Bytes>) -> &Mutex<SendStream<Bytes>> {
        &self.0.stream.get_or_init(|| (connection_id, Mutex::new(stream))).1
    }

    /// Holds the request's slot until the last chunk is sent.
    pub fn hold_slot(&self, slot: Arc<RequestSlot>) {
        self.0.backlog.slot.get_or_init(|| slot);
    }

    /// Returns the number of bytes sent, if more are queued.
    pub fn blocked_at(&self) -> Option<usize> {
        let sent = self.0.backlog.sent_bytes.load(Ordering::Relaxed);
        (sent != self.0.backlog.queued_bytes.load(Ordering::Relaxed)).then_some(sent)
    }

    /// Returns the connection's ID, or `None` while closed.
    pub fn connection(&self) -> Option<u64> {
        self.0.stream.get().map(|(connection, _)| *connection)
    }

    /// Sends the bytes, unless they are too large, the buffer is full or the stream has ended.
    pub fn offer(&self, bytes: &Bytes) -> bool {
        let Shared { stream, backlog } = &*self.0;
        let Some((_, stream)) = stream.get() else { return false };
        let mut stream = stream.lock();
        let waiting =
            backlog.queued_bytes.load(Ordering::Relaxed).wrapping_sub(backlog.sent_bytes.load(Ordering::Relaxed));
        // Use our own byte counts, because asking the stream for its capacity would wake the task that sends the body.
        if bytes.len() > SMALL_BODY_BYTES || waiting + bytes.len() > SEND_BUFFER_BYTES {
            return false;
        }
        backlog.queued_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        stream.send_data(Bytes::from_owner(Chunk { bytes: bytes.clone(), backlog: backlog.clone() }), false).is_ok()
    }
}

/// Bytes queued on the stream. `h2` drops them once they are written, which counts them as sent.
struct Chunk {
    bytes: Bytes,
    backlog: Arc<Backlog>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.backlog.sent_bytes.fetch_add(self.bytes.len(), Ordering::Relaxed);
    }
}
