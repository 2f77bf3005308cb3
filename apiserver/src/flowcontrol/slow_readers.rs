//! Accounts for responses in flight, and disconnects clients that stop reading.
//!
//! A connection polls a body only when it has buffer space, so a stalled body never wakes.
//! [`SlowReaders::run`] therefore closes such connections periodically, which frees their buffers. A
//! client that was only slow reconnects.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::{Buf, Bytes};
use http::Response;
use http_body::{Body as _, Frame, SizeHint};
use kinds::status::Status;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{
    flowcontrol::{
        client_limits::{Access, RequestSlot, RequestUsage, SMALL_BODY_BYTES, TINY_BODY_BYTES},
        connection_limits::ConnectionSlot,
    },
    response::stream_sender::StreamSender,
    util::clock,
};

/// As long as kube-apiserver's request timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Tracks the responses being sent.
#[derive(Default)]
pub struct SlowReaders(Mutex<Vec<Weak<Reader>>>);

impl SlowReaders {
    /// Holds a request's resources until its response is sent. A read is rejected if its response exceeds the limits
    /// on buffered bytes; a write never is, since a retry would repeat it. Small responses are not tracked.
    pub fn track(
        &self,
        response: Response<Body>,
        mut request: RequestUsage,
        access: Access,
        connection: Option<&Arc<ConnectionSlot>>,
    ) -> Result<Response<Body>, Status> {
        let size = response.body().size_hint().exact().map(|size| usize::try_from(size).unwrap_or(usize::MAX));
        match (size, access) {
            (Some(size), Access::Read) if size > TINY_BODY_BYTES && size <= SMALL_BODY_BYTES => {
                return request.slot().charge_response(size).map(|()| response);
            }
            (Some(size), _) if size <= SMALL_BODY_BYTES => return Ok(response),
            (Some(size), Access::Read) => request.hold(size)?,
            (Some(size), Access::Write) => request.add(size),
            (None, _) => {}
        }
        let sender = response.extensions().get::<StreamSender>().cloned();
        let reader = Arc::new(Reader {
            connection: connection.cloned(),
            unread_since: Mutex::new(None),
            sender,
            blocked: Mutex::new(None),
        });
        self.readers().push(Arc::downgrade(&reader));
        Ok(response.map(|body| Body::new(TrackedBody { body, rest: Bytes::new(), reader, _request: request })))
    }

    pub async fn run(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let count = self.disconnect_stalled(clock::instant());
            if count > 0 {
                tracing::debug!(count, "disconnected clients that stopped reading");
            }
        }
    }

    /// Closes the connections of stalled responses and returns their number.
    pub fn disconnect_stalled(&self, now: Instant) -> usize {
        let mut readers = self.readers();
        readers.retain(|reader| reader.strong_count() > 0);
        let stalled = readers.iter().filter_map(Weak::upgrade).filter(|reader| reader.is_stalled(now));
        stalled.filter_map(|reader| reader.connection.as_ref().map(|connection| connection.disconnect())).count()
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Weak<Reader>>> {
        self.0.lock()
    }
}

/// The read progress of one response.
struct Reader {
    /// `None` for in-process clients.
    connection: Option<Arc<ConnectionSlot>>,
    /// When the connection took its last chunk, if it has not polled since.
    unread_since: Mutex<Option<Instant>>,
    /// The handle through which watch fan-out writes to a watch's stream; `None` for other responses.
    sender: Option<StreamSender>,
    /// The number of bytes that the stream sender had sent when it was first seen blocked, and when that was.
    blocked: Mutex<Option<(usize, Instant)>>,
}

impl Reader {
    fn unread_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unread_since.lock()
    }

    fn is_stalled(&self, now: Instant) -> bool {
        let mut blocked = self.blocked.lock();
        let blocked_at = self.sender.as_ref().and_then(StreamSender::blocked_at);
        *blocked =
            blocked_at.map(|position| blocked.filter(|(previous, _)| *previous == position).unwrap_or((position, now)));
        [*self.unread_since(), blocked.map(|(_, since)| since)]
            .into_iter()
            .flatten()
            .any(|since| since + READ_TIMEOUT <= now)
    }
}

struct TrackedBody {
    body: Body,
    /// Data from the body that the connection has not taken yet.
    rest: Bytes,
    reader: Arc<Reader>,
    /// Keeps the request charged to its client until the body is dropped.
    _request: RequestUsage,
}

impl TrackedBody {
    /// Returns the next frame. A body of known size is split into small chunks. Otherwise the connection would buffer
    /// it all at once and drop this body, releasing the charge before the client has read anything.
    fn next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let is_whole = self.body.size_hint().exact().is_some();
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) if is_whole => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                next => return Poll::Ready(next),
            }
        }
        // Copy, since a slice would keep the whole buffer alive.
        let chunk = Bytes::copy_from_slice(&self.rest[..self.rest.len().min(SMALL_BODY_BYTES)]);
        self.rest.advance(chunk.len());
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let next = self.next(cx);
        *self.reader.unread_since() = matches!(next, Poll::Ready(Some(Ok(_)))).then(clock::instant);
        next
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.body.size_hint().exact() {
            Some(size) => SizeHint::with_exact(size + self.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}

/// A response body that holds its request's slot until its last chunk is sent.
pub struct SlotBody {
    pub body: Body,
    pub slot: Arc<RequestSlot>,
    /// False for the routes that must work while the buffers are full, such as snapshots.
    pub is_charged: bool,
    /// Keeps the connection counted as busy; `None` for in-process clients.
    pub _connection: Option<Arc<ConnectionSlot>>,
}

impl http_body::Body for SlotBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // A complete body was already charged if it is large.
        let is_whole = self.body.size_hint().exact().is_some();
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            end => return Poll::Ready(end),
        };
        Poll::Ready(Some(match frame.into_data() {
            Ok(chunk) if is_whole || !self.is_charged => Ok(Frame::data(self.slot.wrap_chunk(chunk))),
            Ok(chunk) => {
                self.slot.charge_chunk(chunk).map(Frame::data).map_err(|status| axum::Error::new(status.message))
            }
            Err(trailers) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::FutureExt;
    use http_body_util::BodyExt;

    use super::*;
    use crate::flowcontrol::{
        client_limits::{ClientClass, ClientLimiter, ClientLimits, DEFAULT_LIMITS},
        connection_limits::{self, ConnectionLimiter},
    };

    #[tokio::test]
    async fn disconnects_clients_that_stop_reading() {
        let (readers, limiter, connections) = (
            SlowReaders::default(),
            ClientLimiter::new(DEFAULT_LIMITS),
            ConnectionLimiter::new(connection_limits::DEFAULT_LIMITS),
        );
        let connection = || {
            let connection = connections.admit([10, 0, 0, 1].into()).unwrap();
            connection.mark_authenticated();
            connection
        };
        let streaming = |chunks: &'static [&'static [u8]], connection: &Arc<ConnectionSlot>| {
            let mut request = limiter.enter("a", ClientClass::Tenant).unwrap();
            request.mark_long_running().unwrap();
            let chunks = chunks.iter().map(|chunk| Ok::<_, Infallible>(Bytes::from_static(chunk)));
            let stream = futures_util::stream::iter(chunks);
            let response = Response::new(Body::from_stream(stream));
            readers.track(response, request, Access::Read, Some(connection)).unwrap()
        };
        let (first, second) = (connection(), connection());
        let read = streaming(&[b"a", b"b"], &first);
        assert_eq!(limiter.long_running("a"), 1);
        assert_eq!(read.into_body().collect().await.unwrap().to_bytes(), "ab");
        assert_eq!(limiter.long_running("a"), 0);

        let (mut stalled, mut fresh) = (streaming(&[b"a", b"b"], &first), streaming(&[b"a"], &second));
        assert_eq!(readers.disconnect_stalled(clock::instant() + READ_TIMEOUT), 0, "no chunk has been sent yet");
        stalled.frame().await.unwrap().unwrap();
        assert_eq!(readers.disconnect_stalled(clock::instant()), 0);
        let later = clock::instant() + READ_TIMEOUT;
        fresh.frame().await.unwrap().unwrap();
        assert_eq!(readers.disconnect_stalled(later), 1);
        assert!(first.disconnected().now_or_never().is_some());
        assert!(second.disconnected().now_or_never().is_none());
        assert!(fresh.frame().await.is_none(), "the other response completes");
    }

    #[tokio::test]
    async fn uncharged_stream_is_sent_while_the_buffers_are_full() {
        let limiter = ClientLimiter::new(DEFAULT_LIMITS);
        let mut flood = limiter.enter("flood", ClientClass::System).unwrap();
        flood.hold(2 * DEFAULT_LIMITS.bytes.1).unwrap();
        for is_charged in [true, false] {
            let chunk = Ok::<_, Infallible>(vec![b'x'; 2 * SMALL_BODY_BYTES]);
            let body = Body::from_stream(futures_util::stream::iter([chunk]));
            let slot = limiter.enter("admin", ClientClass::System).unwrap().slot();
            let sent = SlotBody { body, slot, is_charged, _connection: None }.collect().await;
            assert_eq!(sent.is_err(), is_charged);
        }
    }

    #[test]
    fn small_responses_are_charged_until_they_are_sent() {
        let limits = ClientLimits { bytes: (2 * SMALL_BODY_BYTES, usize::MAX), ..DEFAULT_LIMITS };
        let (readers, limiter) = (SlowReaders::default(), ClientLimiter::new(limits));
        let respond = |size: usize| {
            let request = limiter.enter("a", ClientClass::Tenant).unwrap();
            let slot = request.slot();
            readers.track(Response::new(Body::from(vec![b'x'; size])), request, Access::Read, None).map(|_| slot)
        };
        let unread = [respond(SMALL_BODY_BYTES), respond(SMALL_BODY_BYTES)];
        assert!(unread.iter().all(Result::is_ok));
        assert!(respond(SMALL_BODY_BYTES).is_err() && respond(TINY_BODY_BYTES).is_ok());
        drop(unread);
        assert!(respond(SMALL_BODY_BYTES).is_ok());
    }

    #[tokio::test]
    async fn large_responses_are_charged_and_writes_never_rejected() {
        let (readers, limiter) = (SlowReaders::default(), ClientLimiter::new(DEFAULT_LIMITS));
        let respond = |size: usize, access| {
            let request = limiter.enter("a", ClientClass::Tenant).unwrap();
            readers.track(Response::new(Body::from(vec![b'x'; size])), request, access, None)
        };
        let _small = respond(10, Access::Read).unwrap();
        assert_eq!(limiter.requests("a"), 0);
        let mut large = respond(DEFAULT_LIMITS.bytes.0, Access::Read).unwrap().into_body();
        assert_eq!(large.size_hint().exact(), Some(DEFAULT_LIMITS.bytes.0 as u64));
        let chunk = large.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(chunk.len(), SMALL_BODY_BYTES, "the connection buffers one small chunk");
        assert!(!large.is_end_stream(), "the body must stay open to keep the rest charged");
        assert_eq!(respond(100 << 10, Access::Read).unwrap_err().code, 429);
        let written = respond(100 << 10, Access::Write).unwrap();
        assert_eq!(written.into_body().collect().await.unwrap().to_bytes(), vec![b'x'; 100 << 10]);
        assert_eq!(large.collect().await.unwrap().to_bytes().len(), DEFAULT_LIMITS.bytes.0 - SMALL_BODY_BYTES);
        assert!(respond(100 << 10, Access::Read).is_ok());
    }
}
