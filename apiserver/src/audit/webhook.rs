//! The batching audit webhook backend. It never blocks requests: undeliverable events are dropped and counted in the
//! server log. The log file stays complete.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde::Serialize;
use serde_json::{Map, Value, value::RawValue};
use tokio::{
    sync::{mpsc, oneshot},
    time::{timeout, timeout_at},
};
use utils::Backoff;

use crate::util::{
    clock,
    kubeconfig_client::Endpoint,
    reloadable_file::{ConfigFile, Reloadable},
};

/// Buffer limits; the event count matches kube-apiserver's.
const MAX_BUFFERED_EVENTS: usize = 10_000;
const MAX_BUFFERED_BYTES: usize = 64 << 20;
/// A batch is sent once it reaches either limit.
const BATCH_MAX_EVENTS: usize = 400;
const BATCH_MAX_BYTES: usize = 8 << 20;
/// How long the first event of a batch waits for more.
const BATCH_MAX_WAIT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Retries back off exponentially.
const MAX_ATTEMPTS: u32 = 5;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// The webhook's endpoint, from a kubeconfig.
#[derive(Default)]
pub struct AuditWebhookConfig(Option<Endpoint>);

impl ConfigFile for AuditWebhookConfig {
    const FLAG: &'static str = "audit-webhook-config-file";

    fn read(text: &str) -> Result<Self, String> {
        Ok(AuditWebhookConfig(Some(Endpoint::read(text)?)))
    }

    fn files(&self) -> Vec<PathBuf> {
        self.0.iter().flat_map(|endpoint| endpoint.files.clone()).collect()
    }
}

#[derive(Clone)]
pub struct AuditWebhook {
    messages: mpsc::Sender<Message>,
    stats: Arc<BufferStats>,
}

#[derive(Default)]
struct BufferStats {
    /// The size of the events that are queued or being sent.
    bytes: AtomicUsize,
    /// Events dropped because the buffer was full.
    lost: AtomicUsize,
}

enum Message {
    Line(String),
    /// Ends the current batch. Acknowledged once that batch is sent or dropped.
    Close(oneshot::Sender<()>),
}

impl AuditWebhook {
    pub fn open(config: Arc<Reloadable<AuditWebhookConfig>>) -> AuditWebhook {
        let (messages, receiver) = mpsc::channel(MAX_BUFFERED_EVENTS);
        let hook = AuditWebhook { messages, stats: Arc::default() };
        tokio::spawn(run(config, receiver, hook.stats.clone()));
        hook
    }

    pub fn enqueue(&self, line: &str) {
        let BufferStats { bytes, lost } = &*self.stats;
        let has_capacity = bytes.fetch_add(line.len(), Ordering::Relaxed) + line.len() <= MAX_BUFFERED_BYTES;
        if !has_capacity || self.messages.try_send(Message::Line(line.to_owned())).is_err() {
            bytes.fetch_sub(line.len(), Ordering::Relaxed);
            lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Flushes buffered events, with a short timeout so that shutdown is not delayed.
    pub async fn close(&self) {
        let (ack, done) = oneshot::channel();
        let flush = async {
            if self.messages.send(Message::Close(ack)).await.is_ok() {
                let _ = done.await;
            }
        };
        let _ = timeout(INITIAL_BACKOFF, flush).await;
    }
}

async fn run(
    config: Arc<Reloadable<AuditWebhookConfig>>,
    mut messages: mpsc::Receiver<Message>,
    stats: Arc<BufferStats>,
) {
    while let Some(first) = messages.recv().await {
        let (mut batch, mut bytes, mut closing) = (Vec::new(), 0, None);
        let (deadline, mut next) = (clock::instant() + BATCH_MAX_WAIT, Some(first));
        while let Some(message) = next {
            match message {
                Message::Line(line) => {
                    bytes += line.len();
                    batch.push(line);
                }
                Message::Close(ack) => closing = Some(ack),
            }
            if closing.is_some() || batch.len() >= BATCH_MAX_EVENTS || bytes >= BATCH_MAX_BYTES {
                break;
            }
            next = timeout_at(deadline, messages.recv()).await.ok().flatten();
        }
        if !batch.is_empty() {
            send_batch(&config, &batch).await;
            stats.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        let lost = stats.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            tracing::error!(requests = lost, "audit webhook is too slow; dropped events");
        }
        if let Some(ack) = closing {
            // The receiver may have timed out.
            let _ = ack.send(());
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventList<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: Map<String, Value>,
    items: Vec<&'a RawValue>,
}

async fn send_batch(config: &Reloadable<AuditWebhookConfig>, batch: &[String]) {
    let items = batch.iter().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let events = EventList { kind: "EventList", api_version: "audit.k8s.io/v1", metadata: Map::new(), items };
    // Jitter shortens a delay by up to half.
    let mut backoff = Backoff::new(2 * INITIAL_BACKOFF, Duration::MAX);
    for attempt in 1..=MAX_ATTEMPTS {
        let config = config.current();
        let Some(endpoint) = &config.0 else { return };
        match endpoint.notify(&events, REQUEST_TIMEOUT).await {
            Ok(()) => return,
            Err(error) if attempt == MAX_ATTEMPTS => {
                tracing::error!(error, requests = batch.len(), "failed to send events to the audit webhook");
            }
            Err(_) => backoff.sleep().await,
        }
    }
}
