//! The etcd `Watch` service, which multiplexes watches on one stream.
//!
//! Each watch is a task that owns its watcher. Another task reads the client's requests, and all responses go through
//! one bounded channel. Responses thus stay in order, and a client that does not read pauses its watches, which later
//! catch up from the history.
//!
//! Invariant: all events up to a progress response's revision are queued before that response.

mod events;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::{Interval, MissedTickBehavior, interval},
};
use tonic::Streaming;

use self::events::{Events, Options};
use super::{
    api::Api,
    kv::range_end,
    messages::{
        WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType, watch_request::RequestUnion,
    },
    status::Status,
};
use crate::{Batch, Error, Revision, WatchError, Watcher};

/// Responses queued per stream, across all of its watches.
const RESPONSE_BUFFER: usize = 64;
/// Control requests queued per watch.
const CONTROL_BUFFER: usize = 4;
/// Watches per stream. kube-apiserver uses a few hundred.
const MAX_WATCHES: usize = 100_000;
/// The progress notification interval. etcd defaults to ten minutes, but Kubernetes clusters usually set five seconds,
/// because kube-apiserver's watch cache cannot serve a revision that it has not been notified of.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The watch ID of responses that concern no watch, or all of them.
const NO_WATCH: i64 = -1;

/// Returns the responses to a stream of requests. Dropping them ends the stream's watches.
pub fn watch(
    api: Api,
    requests: Streaming<WatchRequest>,
) -> impl futures_util::Stream<Item = tonic::Result<WatchResponse>> {
    let (sender, mut responses) = mpsc::channel(RESPONSE_BUFFER);
    let stream = Stream {
        api: api.clone(),
        sender: sender.clone(),
        next_id: 0,
        watches: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    tokio::spawn(async move {
        tokio::select! {
            // The client is gone.
            () = sender.closed() => {}
            () = api.stopped() => {}
            result = stream.read(requests) => {
                if let Err(status) = result {
                    tracing::debug!(?status, "watch stream ended");
                }
            }
        }
    });
    // The senders are dropped with the task. Clients retry this error, on another member if there is one.
    let stopped = stream::iter([Err(Status::STOPPED.into())]);
    stream::poll_fn(move |context| responses.poll_recv(context)).map(Ok).chain(stopped)
}

/// The client has disconnected.
struct Disconnected;

struct Stream {
    api: Api,
    sender: mpsc::Sender<WatchResponse>,
    next_id: i64,
    watches: BTreeMap<i64, mpsc::Sender<Control>>,
    /// Aborted when the stream is dropped.
    tasks: JoinSet<Ended>,
}

/// What ended: one watch, or the whole store.
enum Ended {
    Watch(i64),
    Store,
}

enum Control {
    Cancel,
    /// Asks the watch to send its pending events and reply with the revision that it has reached.
    Progress(oneshot::Sender<Revision>),
}

impl Stream {
    async fn read(mut self, mut requests: Streaming<WatchRequest>) -> tonic::Result<()> {
        loop {
            let request = tokio::select! {
                request = requests.message() => request?,
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(Ended::Watch(id)) => {
                        // Remove the entry only if its channel is closed: a new watch may have reused the ID.
                        if self.watches.get(&id).is_some_and(mpsc::Sender::is_closed) {
                            self.watches.remove(&id);
                        }
                        continue;
                    }
                    Ok(Ended::Store) => return Err(Status::STOPPED.into()),
                    Err(error) => return Err(tonic::Status::unknown(error.to_string())),
                },
            };
            let sent = match request.map(|request| request.request_union) {
                Some(Some(RequestUnion::CreateRequest(create))) => self.create(create).await,
                Some(Some(RequestUnion::CancelRequest(cancel))) => self.cancel(cancel.watch_id).await,
                Some(Some(RequestUnion::ProgressRequest(_))) => self.progress().await,
                // etcd also ignores unknown request types.
                Some(None) => Ok(()),
                // The client closed its side but still reads. The channel closes when it disconnects.
                None => std::future::pending().await,
            };
            if sent.is_err() {
                return Ok(());
            }
        }
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Disconnected> {
        let current_revision = self.api.store.revision();
        let created =
            WatchResponse { header: self.api.header(current_revision), created: true, ..WatchResponse::default() };
        let options = match self.options(&request) {
            Ok(options) => options,
            Err(reason) => {
                let rejected =
                    WatchResponse { watch_id: NO_WATCH, canceled: true, cancel_reason: reason.into(), ..created };
                return self.send(rejected).await;
            }
        };
        let id = options.id;
        self.send(WatchResponse { watch_id: id, ..created }).await?;
        let from = match Revision::try_from(request.start_revision) {
            // Start right after the revision in the created response, so that no event is missed.
            Ok(0) | Err(_) => current_revision + 1,
            Ok(revision) => revision,
        };
        let Some(watcher) = self.start_watcher(&options, from).await? else { return Ok(()) };
        let (control, requests) = mpsc::channel(CONTROL_BUFFER);
        self.watches.insert(id, control);
        let watch = Watch { api: self.api.clone(), options, watcher, sender: self.sender.clone(), sent_events: false };
        self.tasks.spawn(watch.run(requests));
        Ok(())
    }

    fn options(&mut self, request: &WatchCreateRequest) -> Result<Options, &'static str> {
        let start = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
        let end = match range_end(&request.range_end) {
            None => [&start[..], b"\0"].concat().into(),
            Some(end) if !end.is_empty() && end <= start => return Err("mvcc: watcher range is empty"),
            Some(end) => end,
        };
        if request.start_revision < 0 {
            return Err(COMPACTED);
        }
        if self.watches.len() >= MAX_WATCHES {
            return Err("too many watches on one stream");
        }
        let id = match request.watch_id {
            0 => {
                while self.watches.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.watches.contains_key(&id) => return Err("mvcc: duplicate watch ID provided on the WatchStream"),
            id => id,
        };
        let filters = |kind| request.filters.contains(&(kind as i32));
        Ok(Options {
            id,
            start,
            end,
            includes_puts: !filters(FilterType::Noput),
            includes_deletes: !filters(FilterType::Nodelete),
            wants_prev_kv: request.prev_kv,
            progress_notify: request.progress_notify,
            fragment: request.fragment,
        })
    }

    /// Starts a watcher. On failure, sends a cancel response and returns `None`.
    async fn start_watcher(&mut self, options: &Options, from: Revision) -> Result<Option<Watcher>, Disconnected> {
        let store = &self.api.store;
        match store.watch(options.start.clone(), options.end.clone(), from) {
            Ok(watcher) => Ok(Some(watcher)),
            Err(error) => {
                let is_compacted = matches!(error, Error::Compacted { .. });
                let compact_revision = if is_compacted { store.oldest_revision() as i64 } else { 0 };
                // etcd leaves the revision unset here.
                let header = self.api.header(0);
                self.send(WatchResponse { header, ..canceled(options.id, compact_revision) }).await?;
                Ok(None)
            }
        }
    }

    async fn cancel(&mut self, id: i64) -> Result<(), Disconnected> {
        // The watch task sends the cancel response after its pending events. If it has ended, it already sent one.
        if let Some(watch) = self.watches.remove(&id) {
            let _ = watch.send(Control::Cancel).await;
        }
        Ok(())
    }

    /// Sends a progress response for all watches, after all events up to its revision.
    async fn progress(&mut self) -> Result<(), Disconnected> {
        let mut progress_revision = self.api.store.revision();
        for watch in self.watches.values() {
            let (reply, replied) = oneshot::channel();
            if watch.send(Control::Progress(reply)).await.is_ok()
                && let Ok(revision) = replied.await
            {
                progress_revision = progress_revision.min(revision);
            }
        }
        let header = self.api.header(progress_revision);
        self.send(WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() }).await
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Disconnected> {
        self.sender.send(response).await.map_err(|_| Disconnected)
    }
}

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

fn canceled(watch_id: i64, compact_revision: i64) -> WatchResponse {
    WatchResponse { watch_id, canceled: true, compact_revision, ..WatchResponse::default() }
}

struct Watch {
    api: Api,
    options: Options,
    watcher: Watcher,
    sender: mpsc::Sender<WatchResponse>,
    /// Whether events were sent since the last progress tick.
    sent_events: bool,
}

/// Why a watch stopped.
enum StopReason {
    Disconnected,
    Ended(WatchError),
}

impl From<Disconnected> for StopReason {
    fn from(Disconnected: Disconnected) -> StopReason {
        StopReason::Disconnected
    }
}

impl From<WatchError> for StopReason {
    fn from(error: WatchError) -> StopReason {
        StopReason::Ended(error)
    }
}

impl Watch {
    async fn run(mut self, mut requests: mpsc::Receiver<Control>) -> Ended {
        let id = self.options.id;
        let last = match self.deliver(&mut requests).await {
            Ok(()) => WatchResponse { header: self.api.current_header(), ..canceled(id, 0) },
            Err(StopReason::Ended(WatchError::Slow { .. } | WatchError::Compacted { .. })) => {
                let oldest = self.api.store.oldest_revision() as i64;
                WatchResponse { header: self.api.header(0), ..canceled(id, oldest) }
            }
            Err(StopReason::Ended(WatchError::Closed)) => return Ended::Store,
            Err(StopReason::Disconnected) => return Ended::Watch(id),
        };
        // The stream may be gone.
        let _ = self.send(last).await;
        Ended::Watch(id)
    }

    /// Sends events until the client cancels the watch.
    async fn deliver(&mut self, requests: &mut mpsc::Receiver<Control>) -> Result<(), StopReason> {
        let mut ticks = self.options.progress_notify.then(|| {
            let mut ticks = interval(PROGRESS_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.reset();
            ticks
        });
        loop {
            tokio::select! {
                batch = self.watcher.next() => self.send_events(batch?).await?,
                request = requests.recv() => match request {
                    Some(Control::Progress(reply)) => {
                        while let Some(batch) = self.watcher.try_next()? {
                            self.send_events(batch).await?;
                        }
                        // The stream may have ended.
                        let _ = reply.send(self.watcher.progress());
                    }
                    Some(Control::Cancel) | None => return Ok(()),
                },
                () = tick(&mut ticks) => {
                    if !std::mem::take(&mut self.sent_events) {
                        let header = self.api.header(self.watcher.progress());
                        let watch_id = self.options.id;
                        self.send(WatchResponse { header, watch_id, ..WatchResponse::default() }).await?;
                    }
                }
            }
        }
    }

    /// Sends a batch together with any others that are ready.
    async fn send_events(&mut self, batch: Arc<Batch>) -> Result<(), StopReason> {
        let mut events = Events::default();
        let mut error = None;
        let mut next = Some(batch);
        while let Some(batch) = next {
            events.add(&batch, &self.options);
            next = if events.is_full() {
                None
            } else {
                // Send the events already taken before reporting an error.
                self.watcher.try_next().unwrap_or_else(|failed| {
                    error = Some(failed);
                    None
                })
            };
        }
        for response in events.responses(&self.api, &self.options) {
            self.sent_events = true;
            self.send(response).await?;
        }
        error.map_or(Ok(()), |error| Err(error.into()))
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Disconnected> {
        self.sender.send(response).await.map_err(|_| Disconnected)
    }
}

async fn tick(ticks: &mut Option<Interval>) {
    match ticks {
        Some(ticks) => drop(ticks.tick().await),
        None => std::future::pending().await,
    }
}
