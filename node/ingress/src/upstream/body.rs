//! Streaming request and response bodies, with size limits and timeouts.

mod storage;

use std::{
    fmt,
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::{Arc, Weak, atomic::Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Version;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use ingress_config::Limits;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Sleep, sleep, timeout},
};

pub use self::storage::BodyStorage;
use self::storage::StoredBody;
use crate::{
    access::{rate_limit::RequestSlot, slots::Slot},
    error::ProxyError,
    telemetry::{access_log::RequestRecord, metrics::Counts},
    upstream::pool::{PooledConnection, StreamSlot},
};

/// How long an unwanted HTTP/2 request body is drained. Some clients ignore a response that arrives together with a
/// stream reset.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A request body as the client sends it.
pub struct ClientBody {
    /// `None` if it is empty or stored.
    body: Option<Incoming>,
    stored: Option<Box<StoredBody>>,
    /// Whether to drain the rest on drop.
    needs_drain: bool,
}

/// A request body for a backend.
pub enum RequestBody {
    /// Streamed and counted.
    Upload(Box<Upload>),
    /// Fully buffered.
    Buffered(Full<Bytes>),
}

pub struct Upload {
    source: ClientBody,
    counts: Arc<Counts>,
    /// Bytes remaining under the size limit.
    remaining_bytes: u64,
    /// Dropped once the body is sent, which [`Progress`] observes.
    stage: Option<watch::Sender<Stage>>,
    /// Dropped once the body is sent, which [`UploadWatch`] observes.
    in_progress: Arc<()>,
}

/// Observes an upload that was handed to hyper, which drops it after the last chunk.
pub struct UploadWatch(Weak<()>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for the client's next chunk.
    WaitingForClient,
    /// Waiting for the backend to accept the most recent chunk.
    WaitingForBackend,
    TooLarge,
}

/// Tracks a request against its limits.
pub struct Progress {
    stage: watch::Receiver<Stage>,
    limits: Limits,
}

/// Why a body ended early.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error(transparent)]
    Hyper(hyper::Error),
    #[error("failed to read the buffered request body")]
    Storage(#[source] io::Error),
    #[error("failed to compress the response")]
    Compression(#[source] io::Error),
    #[error("the request is larger than its Ingress allows")]
    TooLarge,
    #[error("the backend exceeded the Ingress's timeout")]
    TimedOut,
}

/// A response body, which holds its backend connection until it ends.
pub struct ResponseBody {
    source: Source,
    /// The endpoint that sent it, if any.
    pub endpoint: Option<SocketAddr>,
    /// The longest allowed gap between reads.
    pub read_timeout: Option<Duration>,
    /// Runs while a read is pending.
    read_timer: Option<Pin<Box<Sleep>>>,
    record: Option<RequestRecord>,
    _slots: HeldSlots,
}

/// What a request counts against until its response ends.
#[derive(Default)]
pub struct HeldSlots {
    pub client: Option<Slot<IpAddr>>,
    pub namespace: Option<Slot<String>>,
    pub rate_limit: Option<RequestSlot>,
}

enum Source {
    Buffered(Full<Bytes>),
    Http1 { body: Incoming, connection: PooledConnection },
    Http2 { body: Incoming, _slot: StreamSlot },
    Boxed(UnsyncBoxBody<Bytes, BodyError>),
}

type FramePoll = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

impl ClientBody {
    pub fn new(body: Incoming, version: Version) -> ClientBody {
        let body = Some(body).filter(|body| !body.is_end_stream());
        ClientBody { body, stored: None, needs_drain: version == Version::HTTP_2 }
    }

    /// Waits for the whole body, so that its length is known. Returns whether it has been read.
    pub async fn store(&mut self, storage: &BodyStorage, namespace: &str, limits: Limits) -> Result<bool, ProxyError> {
        let Some(body) = &mut self.body else { return Ok(false) };
        self.stored = storage.store(body, namespace, limits.body_size).await?.map(Box::new);
        self.body.take_if(|_| self.stored.is_some());
        Ok(self.stored.is_some())
    }

    pub fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(self.stored_bytes()), Incoming::size_hint)
    }

    fn stored_bytes(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.remaining_bytes)
    }

    fn is_finished(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream) && self.stored_bytes() == 0
    }

    fn poll(&mut self, context: &mut Context<'_>) -> FramePoll {
        match (&mut self.stored, &mut self.body) {
            (Some(stored), _) => stored.poll_frame(context).map_err(BodyError::Storage),
            (None, Some(body)) => match ready!(Pin::new(body).poll_frame(context)) {
                // A backend may merge trailers into the headers, from which the proxy has removed forged ones.
                Some(Ok(frame)) if frame.is_trailers() => Poll::Ready(None),
                frame => Poll::Ready(frame).map_err(BodyError::Hyper),
            },
            (None, None) => Poll::Ready(None),
        }
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        if self.needs_drain
            && !self.is_finished()
            && let (Some(mut body), Ok(runtime)) = (self.body.take(), Handle::try_current())
        {
            runtime.spawn(async move {
                timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await
            });
        }
    }
}

impl RequestBody {
    pub fn buffered(bytes: Bytes) -> RequestBody {
        RequestBody::Buffered(Full::new(bytes))
    }

    /// Wraps a client's body. Also returns a tracker if there are limits.
    pub fn limited(source: ClientBody, counts: &Arc<Counts>, limits: Limits) -> (RequestBody, Option<Progress>) {
        let (stage, stage_channel) =
            (limits != Limits::default()).then(|| watch::channel(Stage::WaitingForClient)).unzip();
        let progress = stage_channel.map(|stage| Progress { stage, limits });
        if source.is_finished() {
            return (RequestBody::buffered(Bytes::new()), progress);
        }
        let remaining = limits.body_size.unwrap_or(u64::MAX);
        let upload = Upload {
            source,
            counts: Arc::clone(counts),
            remaining_bytes: remaining,
            stage,
            in_progress: Arc::default(),
        };
        (RequestBody::Upload(Box::new(upload)), progress)
    }

    /// Clones the body if it is fully buffered.
    pub fn try_clone(&self) -> Option<RequestBody> {
        match self {
            RequestBody::Upload(_) => None,
            RequestBody::Buffered(body) => Some(RequestBody::Buffered(body.clone())),
        }
    }

    /// Returns `None` if the body is fully buffered.
    pub fn watch_upload(&self) -> Option<UploadWatch> {
        match self {
            RequestBody::Upload(upload) => Some(UploadWatch(Arc::downgrade(&upload.in_progress))),
            RequestBody::Buffered(_) => None,
        }
    }
}

/// Omits the content, which may be secret.
impl fmt::Debug for RequestBody {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RequestBody").finish_non_exhaustive()
    }
}

impl UploadWatch {
    pub fn is_in_progress(&self) -> bool {
        self.0.strong_count() > 0
    }
}

impl Upload {
    fn poll(&mut self, context: &mut Context<'_>) -> FramePoll {
        let polled = self.source.poll(context);
        let length = frame_length(&polled);
        self.counts.received_bytes.fetch_add(length, Ordering::Relaxed);
        let (stage, polled) = match self.remaining_bytes.checked_sub(length) {
            None => (Stage::TooLarge, Poll::Ready(Some(Err(BodyError::TooLarge)))),
            Some(remaining) => {
                self.remaining_bytes = remaining;
                (if polled.is_pending() { Stage::WaitingForClient } else { Stage::WaitingForBackend }, polled)
            }
        };
        if let Some(stage_channel) = &self.stage {
            stage_channel.send_replace(stage);
        }
        polled
    }
}

impl Progress {
    /// Waits until a limit is exceeded. Time spent waiting for the client does not count.
    pub async fn wait_for_limit_exceeded(&mut self) -> BodyError {
        loop {
            let is_sent = self.stage.has_changed().is_err();
            let limit = match *self.stage.borrow_and_update() {
                Stage::TooLarge => return BodyError::TooLarge,
                _ if is_sent => self.limits.read_timeout,
                Stage::WaitingForBackend => self.limits.send_timeout,
                Stage::WaitingForClient => None,
            };
            let next = async { if is_sent { pending().await } else { self.stage.changed().await } };
            match limit {
                Some(limit) => {
                    if timeout(limit, next).await.is_err() {
                        return BodyError::TimedOut;
                    }
                }
                None => drop(next.await),
            }
        }
    }

    pub fn is_too_large(&self) -> bool {
        *self.stage.borrow() == Stage::TooLarge
    }
}

impl ResponseBody {
    pub fn buffered(bytes: Bytes) -> ResponseBody {
        ResponseBody::of(Source::Buffered(Full::new(bytes)))
    }

    /// Wraps a response on an HTTP/1.1 connection.
    pub fn http1(body: Incoming, connection: PooledConnection) -> ResponseBody {
        ResponseBody::of(Source::Http1 { body, connection })
    }

    /// Wraps a response on an HTTP/2 stream.
    pub fn http2(body: Incoming, slot: StreamSlot) -> ResponseBody {
        ResponseBody::of(Source::Http2 { body, _slot: slot })
    }

    /// Wraps a body that is made from another.
    pub fn boxed(body: UnsyncBoxBody<Bytes, BodyError>) -> ResponseBody {
        ResponseBody::of(Source::Boxed(body))
    }

    /// Keeps the request's slots and record until the body is dropped.
    pub fn hold(&mut self, slots: HeldSlots, record: RequestRecord) {
        self._slots = slots;
        self.record = Some(record);
    }

    fn of(source: Source) -> ResponseBody {
        ResponseBody {
            source,
            endpoint: None,
            read_timeout: None,
            read_timer: None,
            record: None,
            _slots: HeldSlots::default(),
        }
    }
}

fn frame_length(polled: &FramePoll) -> u64 {
    match polled {
        Poll::Ready(Some(Ok(frame))) => frame.data_ref().map_or(0, |data| data.len() as u64),
        _ => 0,
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        match self.get_mut() {
            RequestBody::Upload(upload) => upload.poll(context),
            RequestBody::Buffered(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Upload(upload) => upload.source.is_finished(),
            RequestBody::Buffered(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            RequestBody::Upload(upload) => upload.source.size_hint(),
            RequestBody::Buffered(body) => body.size_hint(),
        }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let polled = match &mut this.source {
            Source::Buffered(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
            Source::Http1 { body, connection } => {
                let polled = Pin::new(&mut *body).poll_frame(context).map_err(BodyError::Hyper);
                // A consumer stops polling after trailers, or after the last byte of a known length.
                let has_ended = match &polled {
                    Poll::Ready(None) => true,
                    Poll::Ready(Some(Ok(frame))) => frame.is_trailers() || body.is_end_stream(),
                    Poll::Ready(Some(Err(_))) | Poll::Pending => false,
                };
                if has_ended {
                    connection.finish_response();
                }
                polled
            }
            Source::Http2 { body, .. } => Pin::new(body).poll_frame(context).map_err(BodyError::Hyper),
            Source::Boxed(body) => Pin::new(body).poll_frame(context),
        };
        if let Some(limit) = this.read_timeout.filter(|_| polled.is_pending()) {
            ready!(this.read_timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(context));
            return Poll::Ready(Some(Err(BodyError::TimedOut)));
        }
        this.read_timer = None;
        if let Some(record) = &mut this.record {
            record.sent_bytes += frame_length(&polled);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Buffered(body) => body.is_end_stream(),
            Source::Http1 { body, .. } | Source::Http2 { body, .. } => body.is_end_stream(),
            Source::Boxed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Buffered(body) => body.size_hint(),
            Source::Http1 { body, .. } | Source::Http2 { body, .. } => body.size_hint(),
            Source::Boxed(body) => body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeouts_count_only_backend_time() {
        let zero_timeout = Some(Duration::ZERO);
        let (send_limit, read_limit) = (
            Limits { send_timeout: zero_timeout, ..Limits::default() },
            Limits { read_timeout: zero_timeout, ..Limits::default() },
        );
        for (stage, is_sent, limits, expected) in [
            (Stage::WaitingForClient, false, send_limit, "None"),
            (Stage::WaitingForBackend, false, send_limit, "Some(TimedOut)"),
            (Stage::WaitingForBackend, false, read_limit, "None"),
            (Stage::WaitingForBackend, true, send_limit, "None"),
            (Stage::WaitingForBackend, true, read_limit, "Some(TimedOut)"),
            (Stage::TooLarge, true, read_limit, "Some(TooLarge)"),
        ] {
            let (sender, stage_channel) = watch::channel(stage);
            let _upload = (!is_sent).then_some(sender);
            let mut progress = Progress { stage: stage_channel, limits };
            let waited = Duration::from_millis(if expected == "None" { 10 } else { 60_000 });
            let error = timeout(waited, progress.wait_for_limit_exceeded()).await.ok();
            assert_eq!(format!("{error:?}"), expected, "{stage:?} {is_sent} {limits:?}");
        }
    }
}
