//! Records Kubernetes Events (client-go's `EventRecorder` and `EventCorrelator`).
//!
//! Recording never blocks, because an Event matters less than the work it describes. Events that overflow the queue are
//! counted and dropped, each object is rate-limited, and a repeated Event increments the count of the first.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use serde_json::json;
use tokio::sync::mpsc;
use utils::token_bucket::{Rate, TokenBucket};

use crate::{Client, Patch, Result, object};

/// A burst of 100 pods with ten events each fits.
const QUEUE_CAPACITY: usize = 1024;
/// Attempts to write an Event before it is dropped.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The limit on Events per object, as in client-go.
const RATE_PER_OBJECT: Rate = Rate { tokens: 1.0, period: Duration::from_secs(300), burst: 25.0 };

/// Limits the objects and Events that the correlator tracks. At the limit it forgets all of them, which costs at most
/// one duplicate of each Event.
const MAX_TRACKED: usize = 4096;

/// The type, reason and message of an Event.
#[derive(Clone, Debug, PartialEq)]
pub struct EventNote {
    pub kind: EventNoteKind,
    pub reason: &'static str,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventNoteKind {
    Normal,
    Warning,
}

impl EventNote {
    pub fn normal(reason: &'static str, message: impl Into<String>) -> EventNote {
        EventNote { kind: EventNoteKind::Normal, reason, message: message.into() }
    }

    pub fn warning(reason: &'static str, message: impl Into<String>) -> EventNote {
        EventNote { kind: EventNoteKind::Warning, reason, message: message.into() }
    }
}

#[derive(Clone, Debug, PartialEq)]
struct QueuedEvent {
    component: &'static str,
    involved: ObjectReference,
    note: EventNote,
}

/// Queues Events for writing. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    queue: mpsc::Sender<QueuedEvent>,
    dropped: Arc<AtomicU64>,
}

impl Recorder {
    /// Returns a recorder and the future that writes its Events, which must run while the recorder is in use. `host` is
    /// the reporting node, if any.
    pub fn new(client: Client, host: Option<String>) -> (Recorder, impl Future<Output = ()> + Send) {
        let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let dropped = Arc::new(AtomicU64::new(0));
        let write = write_all(client, host, receiver, Arc::clone(&dropped));
        (Recorder { queue, dropped }, write)
    }

    pub fn record(&self, component: &'static str, involved: ObjectReference, note: EventNote) {
        tracing::debug!(component, about = involved.name, reason = note.reason, "{}", note.message);
        if self.queue.try_send(QueuedEvent { component, involved, note }).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Like `record`, but waits for space in the queue. For callers that bound their own backlog.
    pub async fn record_or_wait(&self, component: &'static str, involved: ObjectReference, note: EventNote) {
        // The writer stops only at shutdown.
        let _ = self.queue.send(QueuedEvent { component, involved, note }).await;
    }
}

async fn write_all(
    client: Client,
    host: Option<String>,
    mut queue: mpsc::Receiver<QueuedEvent>,
    dropped: Arc<AtomicU64>,
) {
    let mut correlator = Correlator::default();
    while let Some(queued) = queue.recv().await {
        let lost = dropped.swap(0, Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!(lost, "dropped events because the API server is too slow");
        }
        #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
        let now = Timestamp::now();
        let Some(entry) = correlator.correlate(&queued, now) else { continue };
        let event = event(&queued, host.as_deref(), &entry, now);
        for attempt in 1..=MAX_ATTEMPTS {
            match write(&client, &event, entry.count).await {
                Ok(()) => break,
                Err(error) if error.is_transient() && attempt < MAX_ATTEMPTS => {
                    tokio::time::sleep(RETRY_DELAY * attempt).await
                }
                Err(error) => {
                    tracing::debug!(%error, reason = queued.note.reason, "failed to write event");
                    break;
                }
            }
        }
    }
}

async fn write(client: &Client, event: &Event, count: i32) -> Result<()> {
    if count > 1 {
        let patch = Patch::Merge(json!({ "count": count, "lastTimestamp": event.last_timestamp }));
        match client.patch::<Event>(object::namespace(event), object::name(event), &patch).await {
            // The Event has expired, so create it again below.
            Err(error) if error.is_not_found() => {}
            result => return result.map(drop),
        }
    }
    match client.create(event).await {
        // An earlier attempt succeeded, but its response was lost.
        Err(error) if error.is_already_exists() => Ok(()),
        result => result.map(drop),
    }
}

fn event(queued: &QueuedEvent, host: Option<&str>, entry: &Entry, now: Timestamp) -> Event {
    let QueuedEvent { component, involved, note } = queued;
    let namespace = involved.namespace.clone().unwrap_or_else(|| "default".to_owned());
    let name = format!("{}.{:x}", involved.name.as_deref().unwrap_or_default(), entry.suffix);
    Event {
        metadata: ObjectMeta { name: Some(name), namespace: Some(namespace), ..ObjectMeta::default() },
        involved_object: involved.clone(),
        reason: Some(note.reason.to_owned()),
        message: Some(note.message.clone()),
        type_: Some(if note.kind == EventNoteKind::Normal { "Normal" } else { "Warning" }.to_owned()),
        source: Some(EventSource { component: Some((*component).to_owned()), host: host.map(str::to_owned) }),
        reporting_component: Some((*component).to_owned()),
        reporting_instance: Some(host.unwrap_or_default().to_owned()),
        first_timestamp: Some(Time(entry.first_seen)),
        last_timestamp: Some(Time(now)),
        count: Some(entry.count),
        ..Event::default()
    }
}

/// The object's UID, the field path, the reason and the message. Events with the same key are duplicates.
type EventKey = (String, Option<String>, &'static str, String);

/// Deduplicates and rate-limits Events.
#[derive(Default)]
struct Correlator {
    entries: HashMap<EventKey, Entry>,
    /// By the object's UID, or its name if it has none.
    buckets: HashMap<String, TokenBucket>,
    last_suffix: i128,
}

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    /// The unique suffix of the Event's name: strictly increasing nanoseconds.
    suffix: i128,
    first_seen: Timestamp,
    count: i32,
}

impl Correlator {
    /// Returns the name suffix, first timestamp and count to write, or `None` if the object is over its rate limit.
    fn correlate(&mut self, queued: &QueuedEvent, now: Timestamp) -> Option<Entry> {
        if self.entries.len() >= MAX_TRACKED || self.buckets.len() >= MAX_TRACKED {
            self.entries.clear();
            self.buckets.clear();
        }
        let involved = &queued.involved;
        let uid = involved.uid.clone().or_else(|| involved.name.clone()).unwrap_or_default();
        let since_epoch = now.as_duration().unsigned_abs();
        let bucket = self.buckets.entry(uid.clone()).or_insert(TokenBucket::full(RATE_PER_OBJECT, since_epoch));
        if !bucket.take(RATE_PER_OBJECT, since_epoch) {
            return None;
        }
        self.last_suffix = now.as_nanosecond().max(self.last_suffix + 1);
        let new_entry = Entry { suffix: self.last_suffix, first_seen: now, count: 0 };
        let event_key = (uid, involved.field_path.clone(), queued.note.reason, queued.note.message.clone());
        let entry = self.entries.entry(event_key).or_insert(new_entry);
        entry.count = entry.count.saturating_add(1);
        Some(entry.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + seconds).expect("a time")
    }

    fn queued(name: &str, message: &str) -> QueuedEvent {
        QueuedEvent {
            component: "replicaset-controller",
            involved: ObjectReference { name: Some(name.into()), uid: Some(name.into()), ..ObjectReference::default() },
            note: EventNote::normal("SuccessfulCreate", message),
        }
    }

    #[test]
    fn counts_duplicates_and_rate_limits() {
        let mut correlator = Correlator::default();
        let counts: Vec<i32> =
            (0..3).filter_map(|_| correlator.correlate(&queued("a", "same"), at(0))).map(|e| e.count).collect();
        assert_eq!(counts, [1, 2, 3]);
        let written = (0..100).filter(|i| correlator.correlate(&queued("a", &i.to_string()), at(0)).is_some()).count();
        // The burst of 25, less the three events above.
        assert_eq!(written, 22);
        assert!(correlator.correlate(&queued("b", "another object"), at(0)).is_some());
        assert!(correlator.correlate(&queued("a", "later"), at(299)).is_none());
        assert!(correlator.correlate(&queued("a", "later"), at(301)).is_some());
    }

    #[test]
    fn event_names_are_unique() {
        let mut correlator = Correlator::default();
        let a = correlator.correlate(&queued("a", "1"), at(0)).expect("an entry");
        let b = correlator.correlate(&queued("a", "2"), at(0)).expect("an entry");
        assert_ne!(a.suffix, b.suffix);
        let event = event(&queued("a", "1"), Some("n1"), &a, at(5));
        assert_eq!(event.metadata.namespace.as_deref(), Some("default"));
        assert_eq!((event.count, event.reporting_instance.as_deref()), (Some(1), Some("n1")));
    }

    #[test]
    fn full_queue_drops_and_counts() {
        let (queue, _receiver) = mpsc::channel(1);
        let recorder = Recorder { queue, dropped: Arc::default() };
        for _ in 0..3 {
            recorder.record("kubelet", ObjectReference::default(), EventNote::warning("X", "m"));
        }
        assert_eq!(recorder.dropped.load(Ordering::Relaxed), 2);
    }
}
