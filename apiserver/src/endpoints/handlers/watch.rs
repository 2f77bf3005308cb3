//! The watch handler: optional initial events, then every change.

use std::{convert::Infallible, pin::Pin, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use codec::protobuf;
use http::{Response, StatusCode};
use kinds::{catalog::Catalog, kind::Kind, status::Status, table::Header};
use serde_json::{Value, json};
use store::{Batch, Event, EventKind, KeyValue, WatchError, Watcher};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::{
    app::App,
    authz::node::key_filter::KeyFilter,
    cluster::members::no_leader,
    egress::conversion_webhook,
    error::store_failure,
    request::{
        negotiation::{Format, Shape},
        options::{self, Bookmarks, InitialEventsEnd, ReadConsistency, WatchStart},
    },
    request_context::RequestContext,
    response::{
        self, View,
        item_reader::{ItemReader, Selection},
        render::Renderer,
        stream_sender::StreamSender,
    },
    storage::{self, predicate::Filter},
    trust::key_revocation::KeyRevocation,
    util::{self, clock},
    watch_fanout::{CHUNK_BYTES, MAX_BATCHES, WatchSubscriber},
};

const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Without `timeoutSeconds`, a watch lasts one to two times this, so that clients do not reconnect in step.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MAX_TIMEOUT_SECONDS: u64 = 24 * 3600;
/// Marks the bookmark that ends the initial events.
const INITIAL_EVENTS_END_ANNOTATION: &str = "k8s.io/initial-events-end";

pub async fn watch(context: RequestContext) -> Result<Response<Body>, Status> {
    let view = context.view()?;
    let filter = Arc::new(Filter::parse(&context.target, &context.query)?);
    let options = options::watch(&context.query)?;
    let app = &context.app;
    if *app.cluster.partitioned.borrow() {
        return Err(no_leader());
    }
    let key_filter = KeyFilter::for_request(&app.authz, &context.identity, &context.target, &context.query).await?;
    let (initial, start_revision) = match options.start {
        WatchStart::InitialEvents { consistency, end } => {
            let snapshot = app.storage.snapshot(consistency).await?;
            let stored_filter =
                if conversion_webhook::is_needed(&view) { &filter.without_selectors() } else { &*filter };
            let entries = app.storage.select(&snapshot, stored_filter, filter.range.start.to_vec(), usize::MAX)?;
            let revision = snapshot.revision();
            (Some((Selection { entries, revision, filter: filter.clone() }, end)), revision)
        }
        WatchStart::After(revision) => {
            app.storage.snapshot(ReadConsistency::NotOlderThan(revision)).await?;
            (None, revision)
        }
        WatchStart::Now => (None, app.storage.snapshot(ReadConsistency::Latest).await?.revision()),
    };
    let initial_events = match initial {
        Some((selection, end)) => {
            let reader = ItemReader::open(app, &view, selection).await?;
            Some(Box::new(InitialEvents { reader, end, revision: start_revision }))
        }
        None => None,
    };
    let range = &filter.range;
    let watcher = match app.storage.store.watch(range.start.clone(), range.end.clone(), start_revision + 1) {
        Ok(watcher) => watcher,
        // Clients expect this error inside the stream.
        Err(error @ store::Error::Compacted { .. }) => {
            let line = error_line(&view, &store_failure(error));
            return Ok(response::bytes(StatusCode::OK, content_type(&view), line));
        }
        Err(error) => return Err(store_failure(error)),
    };
    let duration = match options.timeout_seconds {
        Some(seconds) if seconds > 0 => Duration::from_secs(seconds.min(MAX_TIMEOUT_SECONDS)),
        _ => DEFAULT_TIMEOUT + Duration::from_secs(util::random::number() % DEFAULT_TIMEOUT.as_secs()),
    };
    let (now, content_type, kind) = (clock::instant(), content_type(&view), view.kind.clone());
    let encoder = Encoder {
        app: app.clone(),
        group_key: group_key(&view, &filter),
        view,
        filter,
        key_filter,
        renderer: None,
        header: Header::Show,
    };
    let sender = StreamSender::default();
    let is_shareable = encoder.is_shared() && !conversion_webhook::is_needed(&encoder.view);
    let stream = Stream {
        subscriber: is_shareable
            .then(|| app.caches.watch_groups.subscribe(&encoder.filter.range, &encoder.group_key, sender.clone())),
        encoder,
        watcher,
        pending_frame: None,
        initial_events,
        bookmarks: options.bookmarks,
        deadline: now + duration,
        timer: Box::pin(sleep_until((now + BOOKMARK_INTERVAL).min(now + duration))),
        stop: Some(Box::pin(stopping(app.clone(), kind))),
        ended: false,
    };
    let frames = futures_util::stream::unfold(stream, |mut stream| async move {
        let frame = stream.next().await?;
        Some((Ok::<_, Infallible>(frame), stream))
    });
    let mut response = response::bytes(StatusCode::OK, content_type, Body::from_stream(frames));
    response.extensions_mut().insert(sender);
    Ok(response)
}

/// The initial events that remain to be sent.
struct InitialEvents {
    reader: ItemReader,
    end: InitialEventsEnd,
    revision: u64,
}

struct Stream {
    encoder: Encoder,
    watcher: Watcher,
    /// This watch's membership in a group of identical watches, to which one task fans events out. `None` if its frames
    /// cannot be shared.
    subscriber: Option<WatchSubscriber>,
    /// A frame (the encoded events of one store batch) that did not fit into the previous chunk of the response.
    pending_frame: Option<Bytes>,
    initial_events: Option<Box<InitialEvents>>,
    bookmarks: Bookmarks,
    deadline: Instant,
    /// For the next bookmark or the deadline, whichever comes first.
    timer: Pin<Box<Sleep>>,
    /// Resolves when the watch must end: see [`stopping`]. Created once per watch, because creating it for each event
    /// would take a lock shared by all watches. Set to `None` once it has resolved; the watch then sends the events
    /// that are already committed (such as a deleted CRD's last objects) and ends.
    stop: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    ended: bool,
}

/// Resolves when the server stops, is partitioned, a signing key is revoked, or the kind's CRD changes, so that the
/// client reconnects.
async fn stopping(app: Arc<App>, kind: Arc<Kind>) {
    let (mut stop, mut partitioned, mut catalog) =
        (app.lifecycle.stop.clone(), app.cluster.partitioned.subscribe(), app.kinds.catalog.subscribe());
    let revocation = KeyRevocation::new(&app.trust);
    let is_unchanged = |current: &Arc<Catalog>| {
        let served = current.by_plural(&kind.group, &kind.version, &kind.plural);
        served.is_some_and(|served| Arc::ptr_eq(served, &kind))
    };
    // A dropped sender also means shutdown. Only custom resources have `stored_as`; built-in kinds never change.
    tokio::select! {
        _ = stop.wait_for(|stopping| *stopping) => {}
        _ = partitioned.wait_for(|partitioned| *partitioned) => {}
        // The watch may have been opened with a token of that key.
        () = KeyRevocation::wait(Some(revocation)) => {}
        _ = catalog.wait_for(|current| !is_unchanged(current)), if kind.stored_as.is_some() => {}
    }
}

enum Wake {
    Batch(Result<Arc<Batch>, WatchError>),
    Timer,
    Stop,
}

impl Stream {
    /// Returns the next chunk, or `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(frame) = self.pending_frame.take() {
            return Some(frame);
        }
        if self.ended {
            return None;
        }
        if let Some(frame) = self.initial_frame().await {
            return Some(frame);
        }
        loop {
            match self.wake().await? {
                Wake::Batch(Ok(batch)) => {
                    let frame = match conversion_webhook::is_needed(&self.encoder.view) {
                        true => self.converted(&batch).await,
                        false => self.coalesce(&batch),
                    };
                    if !frame.is_empty() {
                        return Some(frame);
                    }
                }
                Wake::Batch(Err(error)) => return self.watch_error(&error),
                Wake::Timer => {
                    let now = clock::instant();
                    self.ended = now >= self.deadline;
                    self.timer.as_mut().reset((now + BOOKMARK_INTERVAL).min(self.deadline));
                    if self.bookmarks == Bookmarks::Send {
                        return Some(self.encoder.bookmark(self.watcher.progress(), InitialEventsEnd::Unmarked));
                    }
                    if self.ended {
                        return None;
                    }
                }
                Wake::Stop => self.stop = None,
            }
        }
    }

    /// Returns `None` once stopped and drained.
    async fn wake(&mut self) -> Option<Wake> {
        let Some(stop) = &mut self.stop else { return self.watcher.try_next().transpose().map(Wake::Batch) };
        let batch = async {
            match &self.subscriber {
                Some(subscriber) => subscriber.next(&mut self.watcher, |batch| self.encoder.frame(batch).ok()).await,
                None => self.watcher.next().await,
            }
        };
        Some(tokio::select! {
            biased;
            batch = batch => Wake::Batch(batch),
            () = &mut self.timer => Wake::Timer,
            () = stop => Wake::Stop,
        })
    }

    /// A failure ends the watch before the bookmark that marks the initial events as complete.
    async fn initial_frame(&mut self) -> Option<Bytes> {
        let initial_events = self.initial_events.as_mut()?;
        let mut out = Vec::new();
        loop {
            match initial_events.reader.next(CHUNK_BYTES - out.len()).await {
                Ok(Some(batch)) => {
                    batch.iter().for_each(|kv| self.encoder.event(&mut out, "ADDED", &kv.value, kv.mod_revision));
                }
                Ok(None) => break,
                Err(status) => {
                    self.initial_events = None;
                    out.extend_from_slice(&self.fail(&status));
                    return Some(out.into());
                }
            }
            if out.len() >= CHUNK_BYTES {
                return Some(out.into());
            }
        }
        if initial_events.end == InitialEventsEnd::Marked {
            out.extend_from_slice(&self.encoder.bookmark(initial_events.revision, InitialEventsEnd::Marked));
        }
        self.initial_events = None;
        (!out.is_empty()).then(|| out.into())
    }

    /// Coalesces a batch with those already queued into one write. Large frames are sent as they are, since identical
    /// watches share them.
    fn coalesce(&mut self, batch: &Arc<Batch>) -> Bytes {
        let mut first = self.frame(batch);
        let mut merged: Vec<u8> = Vec::new();
        for _ in 0..MAX_BATCHES {
            if self.ended || first.len().max(merged.len()) >= CHUNK_BYTES {
                break;
            }
            // An error recurs on the next call, after the earlier events are sent.
            let Ok(Some(batch)) = self.watcher.try_next() else { break };
            let frame = self.frame(&batch);
            if first.is_empty() {
                first = frame;
            } else if frame.len() >= CHUNK_BYTES {
                self.pending_frame = Some(frame);
                break;
            } else {
                if merged.is_empty() {
                    merged.extend_from_slice(&first);
                }
                merged.extend_from_slice(&frame);
            }
        }
        if merged.is_empty() { first } else { merged.into() }
    }

    /// Encodes a batch after webhook conversion.
    async fn converted(&mut self, batch: &Batch) -> Bytes {
        match conversion_webhook::convert_batch(&self.encoder.app.egress, &self.encoder.view, batch).await {
            Ok(batch) => self.frame(&Arc::new(batch)),
            Err(status) => self.fail(&status),
        }
    }

    /// Encodes a batch. A failure ends the watch with 410, the only code that makes clients relist; the list then
    /// reports any lasting error.
    fn frame(&mut self, batch: &Arc<Batch>) -> Bytes {
        self.encoder.frame(batch).unwrap_or_else(|status| self.fail(&status))
    }

    fn fail(&mut self, status: &Status) -> Bytes {
        self.ended = true;
        error_line(&self.encoder.view, &Status::expired(format!("the watch must be restarted: {}", status.message)))
    }

    fn watch_error(&mut self, error: &WatchError) -> Option<Bytes> {
        self.ended = true;
        match error {
            WatchError::Slow { .. } | WatchError::Compacted { .. } => {
                let status = Status::expired(format!("the watch must be restarted: {error}"));
                Some(error_line(&self.encoder.view, &status))
            }
            WatchError::Closed => None,
        }
    }
}

/// An event's type and object.
type VisibleEvent<'a> = (&'static str, &'a Arc<KeyValue>);

/// Encodes store changes as watch events.
struct Encoder {
    app: Arc<App>,
    view: View,
    filter: Arc<Filter>,
    key_filter: Option<KeyFilter>,
    /// Equal for watches that get identical bytes.
    group_key: Arc<str>,
    /// Created by the first event that cannot be sent as stored.
    renderer: Option<Box<Renderer>>,
    /// A table names its columns in the first event only.
    header: Header,
}

impl Encoder {
    /// Whether identical watches share encoded frames: only JSON that is sent as stored, and protobuf. Tables could
    /// not, since their first event differs. A key filter depends on the client.
    fn is_shared(&self) -> bool {
        self.key_filter.is_none() && (self.view.is_plain() || self.view.is_protobuf())
    }

    /// Encodes a batch, through the shared cache if possible.
    fn frame(&mut self, batch: &Arc<Batch>) -> Result<Bytes, Status> {
        if !self.is_shared() {
            return self.lines(batch);
        }
        let app = self.app.clone();
        app.caches.watch_frames.get(batch, &self.group_key.clone(), || self.lines(batch))
    }

    fn lines(&mut self, batch: &Batch) -> Result<Bytes, Status> {
        let app = self.app.clone();
        let mut out = Vec::new();
        for event in &batch.events {
            if let Some((event_type, kv)) = self.visible_event(event)? {
                self.event(&mut out, event_type, &app.storage.store.decrypt_cached(kv)?.value, event.kv.mod_revision);
            }
        }
        Ok(out.into())
    }

    /// Maps a change through the selector: objects are added and deleted as they start and stop matching.
    fn visible_event<'a>(&self, event: &'a Event) -> Result<Option<VisibleEvent<'a>>, Status> {
        let matching = |kv: &'a Arc<KeyValue>| {
            if self.filter.is_everything() {
                return Ok(Some(kv));
            }
            let decrypted = self.app.storage.store.decrypt_cached(kv)?;
            Ok::<_, Status>(
                self.filter
                    .matches_cached(&self.app.storage.parse_cache, &decrypted.value, kv.mod_revision)
                    .then_some(kv),
            )
        };
        let before = event.previous.as_ref().map(matching).transpose()?.flatten();
        let put = (event.kind == EventKind::Put).then_some(&event.kv);
        let after = put.map(matching).transpose()?.flatten();
        Ok(match (before, after) {
            (None, Some(after)) => Some(("ADDED", after)),
            (Some(_), Some(after)) => Some(("MODIFIED", after)),
            (Some(before), None) => Some(("DELETED", before)),
            (None, None) => None,
        })
    }

    fn event(&mut self, out: &mut Vec<u8>, event_type: &str, value: &Bytes, revision: u64) {
        let filtered = self.key_filter.as_ref().map(|key_filter| key_filter.value(value));
        let value = filtered.as_ref().unwrap_or(value);
        if self.view.is_protobuf()
            && let Ok(object) = response::protobuf::object(&self.view.kind, value, revision)
        {
            return response::protobuf::event(out, event_type, &object);
        }
        if self.view.form.format == Format::Protobuf {
            let mut json = Vec::new();
            self.render(&mut json, value, revision);
            return response::protobuf::event(out, event_type, &protobuf::transcode(&json).unwrap_or_default());
        }
        out.reserve(value.len() + storage::codec::MAX_SPLICE_BYTES + 64);
        out.extend_from_slice(b"{\"type\":\"");
        out.extend_from_slice(event_type.as_bytes());
        out.extend_from_slice(b"\",\"object\":");
        self.render(out, value, revision);
        out.extend_from_slice(b"}\n");
    }

    fn render(&mut self, out: &mut Vec<u8>, value: &[u8], revision: u64) {
        if self.view.is_plain() {
            return storage::codec::splice(out, value, revision);
        }
        let now = clock::seconds();
        let renderer = self.renderer.get_or_insert_with(|| Box::new(Renderer::new(&self.view, now)));
        renderer.now = now;
        renderer.object(out, value, revision, self.header);
        self.header = Header::Omit;
    }

    fn bookmark(&self, revision: u64, end: InitialEventsEnd) -> Bytes {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if end == InitialEventsEnd::Marked {
            metadata["annotations"] = json!({INITIAL_EVENTS_END_ANNOTATION: "true"});
        }
        let object = match self.view.form.shape {
            Shape::Object => {
                json!({"kind": self.view.kind.kind, "apiVersion": self.view.kind.api_version(), "metadata": metadata})
            }
            Shape::Partial(version) | Shape::PartialList(version) => {
                json!({"kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": metadata})
            }
            Shape::Table(version) => json!({
                "kind": "Table", "apiVersion": version.api_version(), "metadata": {"resourceVersion": revision.to_string()},
                "columnDefinitions": [],
                "rows": [{"cells": [], "object": {"kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": metadata}}],
            }),
        };
        let mut out = Vec::new();
        line(&mut out, &self.view, "BOOKMARK", &object);
        out.into()
    }
}

fn group_key(view: &View, filter: &Filter) -> Arc<str> {
    if view.is_protobuf() { format!("{} protobuf", filter.text).into() } else { filter.text.clone() }
}

/// Protobuf events are length-prefixed; JSON events end with a newline.
fn content_type(view: &View) -> &'static str {
    match view.form.format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        Format::Json | Format::Yaml => "application/json",
    }
}

/// Appends one event in the view's format: a JSON line or a protobuf frame.
fn line(out: &mut Vec<u8>, view: &View, event_type: &str, object: &Value) {
    match view.form.format {
        Format::Protobuf => response::protobuf::event(out, event_type, &protobuf::encode(object).unwrap_or_default()),
        Format::Json | Format::Yaml => {
            out.extend_from_slice(json!({"type": event_type, "object": object}).to_string().as_bytes());
            out.push(b'\n');
        }
    }
}

fn error_line(view: &View, status: &Status) -> Bytes {
    let mut out = Vec::new();
    line(&mut out, view, "ERROR", &status.to_json());
    out.into()
}
