//! Runs a controller: maps cache changes to keys, queues them, and reconciles each until nothing is left to do.

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
};

use client::{
    AnyChange, Change, CheckedCache, Heartbeat, Informer, Key, NotSynced, Object,
    informer::{ChangeStream, Lagged},
    watchdog::{self, CONTROLLER_STALL_TIMEOUT, Gauge},
};
use futures_util::{FutureExt, future::BoxFuture};
use jiff::{SignedDuration, Timestamp};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, Id, JoinError, JoinSet},
    time::Duration,
};
use tracing::Instrument;

use crate::framework::{
    caches::Written,
    executor::Executor,
    metrics::QueueMetrics,
    plan::Plan,
    workqueue::{Outcome, WorkItem, WorkQueue},
};

/// Capacity of the channel from the triggers to a controller's work queue, which deduplicates keys. A full channel
/// blocks the trigger, and a trigger that falls too far behind requeues all keys.
const CHANNEL_CAPACITY: usize = 1024;

/// Keys drained from the channel before the next dispatch: enough to coalesce a burst into few reconciles.
const RECV_BATCH: usize = 256;

/// Why a controller has no plan for a key.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// Not a failure: the key is planned again as soon as the cache has synced, without backoff.
    #[error(transparent)]
    NotSynced(#[from] NotSynced),
    /// The key is retried with backoff.
    #[error(transparent)]
    Api(#[from] client::Error),
}

/// A controller: lists its keys and plans the reconcile of one. A method that returns [`NotSynced`] is called again
/// once that cache has synced.
pub trait Controller: Send + Sync + 'static {
    /// The name in events, logs and metrics.
    const NAME: &'static str;
    /// Number of concurrent reconciles. Use 1 if keys compete for a resource: a single worker observes its writes for
    /// one key before it reconciles the next.
    const WORKERS: usize;

    /// Returns every key that may need a reconcile, for startup and after missed changes.
    fn keys(&self) -> Result<Vec<Key>, NotSynced>;

    fn plan(&self, item: &WorkItem, now: Timestamp) -> impl Future<Output = Result<Plan, ReconcileError>> + Send;
}

/// A type-erased [`Controller`], so that the run loop is compiled once.
pub trait DynController: Send + Sync {
    fn name(&self) -> &'static str;

    fn workers(&self) -> usize;

    fn all_keys(&self) -> Result<Vec<Key>, NotSynced>;

    fn plan_boxed<'a>(&'a self, item: &'a WorkItem, now: Timestamp) -> BoxFuture<'a, Result<Plan, ReconcileError>>;
}

impl<C: Controller> DynController for C {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn workers(&self) -> usize {
        C::WORKERS
    }

    fn all_keys(&self) -> Result<Vec<Key>, NotSynced> {
        self.keys()
    }

    fn plan_boxed<'a>(&'a self, item: &'a WorkItem, now: Timestamp) -> BoxFuture<'a, Result<Plan, ReconcileError>> {
        Box::pin(self.plan(item, now))
    }
}

/// A request to enqueue keys.
#[derive(Debug)]
pub enum Enqueue {
    /// A key and why it is enqueued, for logs.
    Key(Key, &'static str),
    /// Changes were missed.
    All,
}

/// The sources of a controller's keys.
pub struct Triggers {
    sender: mpsc::Sender<Enqueue>,
    receiver: mpsc::Receiver<Enqueue>,
    tasks: JoinSet<()>,
}

impl Triggers {
    pub fn new() -> Triggers {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        Triggers { sender, receiver, tasks: JoinSet::new() }
    }

    /// Returns a sender for sources other than caches.
    pub fn sender(&self) -> mpsc::Sender<Enqueue> {
        self.sender.clone()
    }

    /// Subscribes to a cache immediately. `keys` maps each change to the keys to reconcile.
    pub fn on<K: Object>(
        self,
        cache: &CheckedCache<K>,
        reason: &'static str,
        keys: impl Fn(&Change<K>) -> Vec<Key> + Send + Sync + 'static,
    ) -> Triggers {
        self.try_on(cache, reason, move |change| Ok(keys(change)))
    }

    /// Like [`Triggers::on`], for a mapper that reads caches. If one has not synced, the trigger waits for it and maps
    /// the same change again.
    pub fn try_on<K: Object>(
        mut self,
        cache: &CheckedCache<K>,
        reason: &'static str,
        keys: impl Fn(&Change<K>) -> Result<Vec<Key>, NotSynced> + Send + Sync + 'static,
    ) -> Triggers {
        let informer = Arc::clone(cache.informer());
        let changes = informer.subscribe();
        let keys = Box::new(move |change: &AnyChange| keys(change.downcast()));
        self.tasks.spawn(Trigger { informer, changes, reason, keys }.run(self.sender.clone()));
        self
    }
}

/// Maps a change to the affected keys.
type KeyMapper = Box<dyn Fn(&AnyChange) -> Result<Vec<Key>, NotSynced> + Send + Sync>;

/// Forwards one cache's changes to a controller.
struct Trigger {
    informer: Arc<Informer>,
    changes: ChangeStream,
    reason: &'static str,
    keys: KeyMapper,
}

impl Trigger {
    async fn run(self, sender: mpsc::Sender<Enqueue>) {
        // Keeps the cache alive while it is watched.
        let Trigger { informer: _informer, mut changes, reason, keys } = self;
        while let Some(next) = changes.next().await {
            let requests = match next {
                // On a panic, requeue all keys. If the trigger ended, its controller would miss all further changes.
                Ok(change) => match AssertUnwindSafe(retry_until_synced(|| keys(&*change))).catch_unwind().await {
                    Ok(keys) => keys.into_iter().map(|key| Enqueue::Key(key, reason)).collect(),
                    Err(_) => {
                        let key = change.key();
                        tracing::error!(%key, reason, "failed to map change to keys; requeueing all keys");
                        vec![Enqueue::All]
                    }
                },
                Err(Lagged) => vec![Enqueue::All],
            };
            for request in requests {
                if sender.send(request).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// A reconcile that runs longer than this is considered stuck and is aborted. Each of its requests has its own timeout,
/// so a healthy one ends sooner.
const RECONCILE_TIMEOUT: SignedDuration = SignedDuration::from_mins(15);

/// Runs one controller until dropped. It waits only for the caches that it reads to sync.
pub async fn run_controller(controller: Arc<dyn DynController>, executor: Executor, triggers: Triggers) {
    // Held here, so that the triggers stop with the controller, as do running reconciles.
    let Triggers { sender: _sender, receiver, tasks: _tasks } = triggers;
    let client_watchdog = executor.client.watchdog().clone();
    let heartbeat = client_watchdog.register(format!("controller/{}", controller.name()), CONTROLLER_STALL_TIMEOUT);
    let depth = client_watchdog.gauge("workqueue_depth", ("name", controller.name()));
    // Never contended: a restarted run begins after the previous one is dropped.
    let receiver = tokio::sync::Mutex::new(receiver);
    let run_queue = || async {
        let mut receiver = receiver.lock().await;
        process_queue(&controller, &executor, &mut receiver, &heartbeat, &depth).await;
    };
    client::supervise(&heartbeat, run_queue).await;
}

/// Enqueues all keys, then processes the work queue.
async fn process_queue(
    controller: &Arc<dyn DynController>,
    executor: &Executor,
    receiver: &mut mpsc::Receiver<Enqueue>,
    heartbeat: &Heartbeat,
    depth: &Gauge,
) {
    let mut queue = WorkQueue::default();
    let mut metrics = QueueMetrics::new(controller.name());
    let mut reconciles = Reconciles { running: JoinSet::new(), keys: HashMap::new(), settling: JoinSet::new() };
    let all_keys = || heartbeat.while_waiting(retry_until_synced(|| controller.all_keys()));
    all_keys().await.into_iter().for_each(|key| queue.enqueue(key, "start"));
    let mut requests = Vec::with_capacity(RECV_BATCH);
    // An interval, because a sleep would restart on every iteration and never fire under load.
    let mut tick = tokio::time::interval(watchdog::HEARTBEAT_INTERVAL);
    loop {
        heartbeat.beat();
        metrics.observe_depth(queue.depth(), now());
        while reconciles.busy_workers(controller.workers()) < controller.workers()
            && let Some(item) = queue.take()
        {
            reconciles.spawn(controller, executor, item);
        }
        metrics.observe_depth(queue.depth(), now());
        depth.store(queue.depth() as i64, Ordering::Relaxed);
        let deadline = queue.next_deadline();
        tokio::select! {
            received = receiver.recv_many(&mut requests, RECV_BATCH) => {
                if received == 0 {
                    return;
                }
                for request in requests.drain(..) {
                    match request {
                        Enqueue::Key(key, reason) => queue.enqueue(key, reason),
                        Enqueue::All => {
                            all_keys().await.into_iter().for_each(|key| queue.enqueue(key, "changes were missed"));
                        }
                    }
                }
            }
            Some(joined) = reconciles.running.join_next_with_id() => {
                let Some((key, Reconciled { outcome, written })) = reconciles.finish(joined) else { continue };
                let caches = executor.caches.clone();
                reconciles.settling.spawn(async move {
                    for write in &written {
                        caches.wait_for_write(write).await;
                    }
                    (key, outcome)
                });
            }
            Some(settled) = reconciles.settling.join_next() => {
                if let Ok((key, outcome)) = settled {
                    queue.done(key, outcome, now());
                }
            }
            () = sleep_until_deadline(deadline), if deadline.is_some() => queue.wake(now()),
            _ = tick.tick() => reconciles.abort_stuck(controller.name(), now()),
        }
    }
}

/// The reconciles in progress.
struct Reconciles {
    running: JoinSet<Reconciled>,
    /// The entries of `running`, by task ID.
    keys: HashMap<Id, InFlight>,
    /// Keys whose writes are not in the caches yet. They are not reconciled meanwhile, and occupy a worker only in a
    /// single-worker controller.
    settling: JoinSet<(Key, Outcome)>,
}

struct Reconciled {
    outcome: Outcome,
    written: Vec<Written>,
}

struct InFlight {
    key: Key,
    started: Timestamp,
    handle: AbortHandle,
}

impl Reconciles {
    fn busy_workers(&self, workers: usize) -> usize {
        self.running.len() + if workers == 1 { self.settling.len() } else { 0 }
    }

    fn spawn(&mut self, controller: &Arc<dyn DynController>, executor: &Executor, item: WorkItem) {
        let (controller, executor, key) = (Arc::clone(controller), executor.clone(), item.key.clone());
        let span =
            tracing::debug_span!("reconcile", controller = controller.name(), key = %item.key, reason = item.reason);
        let task = async move { reconcile(&*controller, &executor, &item).await };
        let handle = self.running.spawn(task.instrument(span));
        self.keys.insert(handle.id(), InFlight { key, started: now(), handle });
    }

    /// Aborts stuck reconciles, so that their keys are retried.
    fn abort_stuck(&self, controller: &'static str, now: Timestamp) {
        for in_flight in
            self.keys.values().filter(|in_flight| now.duration_since(in_flight.started) > RECONCILE_TIMEOUT)
        {
            tracing::warn!(controller, key = %in_flight.key, "reconcile timed out; aborting it");
            in_flight.handle.abort();
        }
    }

    /// Returns the key and result of an ended task. A panic fails one reconcile, not the controller.
    fn finish(&mut self, joined: Result<(Id, Reconciled), JoinError>) -> Option<(Key, Reconciled)> {
        match joined {
            Ok((id, reconciled)) => Some((self.keys.remove(&id)?.key, reconciled)),
            Err(error) => {
                let key = self.keys.remove(&error.id())?.key;
                tracing::error!(%key, %error, "reconcile panicked or was aborted");
                Some((key, Reconciled { outcome: Outcome::Failed(error.to_string()), written: Vec::new() }))
            }
        }
    }
}

async fn reconcile(controller: &dyn DynController, executor: &Executor, item: &WorkItem) -> Reconciled {
    let (outcome, written) = match plan_when_synced(controller, item).await {
        Ok(plan) => {
            if !plan.steps.is_empty() {
                tracing::debug!(?plan, "executing plan");
            }
            executor.execute(controller.name(), plan).await
        }
        Err(error) => (Outcome::Failed(error.to_string()), Vec::new()),
    };
    if let Outcome::Failed(error) = &outcome {
        tracing::info!(controller = controller.name(), key = %item.key, error, "failed to reconcile; retrying");
    }
    Reconciled { outcome, written }
}

/// Plans a key, starting over after each cache that the plan has to wait for.
async fn plan_when_synced(controller: &dyn DynController, item: &WorkItem) -> client::Result<Plan> {
    loop {
        match controller.plan_boxed(item, now()).await {
            Ok(plan) => return Ok(plan),
            Err(ReconcileError::Api(error)) => return Err(error),
            Err(ReconcileError::NotSynced(cache)) => {
                tracing::debug!(reason = %cache, "deferring reconcile");
                cache.wait().await;
            }
        }
    }
}

/// Calls `read` until every cache that it reads has synced.
async fn retry_until_synced<T>(read: impl Fn() -> Result<T, NotSynced>) -> T {
    loop {
        let cache = match read() {
            Ok(output) => return output,
            Err(cache) => cache,
        };
        cache.wait().await;
    }
}

pub fn now() -> Timestamp {
    #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
    let now = Timestamp::now();
    now
}

async fn sleep_until_deadline(deadline: Option<Timestamp>) {
    let delay = deadline.map(|d| d.duration_since(now())).unwrap_or_default();
    // Timers have millisecond resolution. One more ensures that the deadline has passed on wakeup.
    let delay = Duration::try_from(delay).unwrap_or(Duration::ZERO) + Duration::from_millis(1);
    tokio::time::sleep(delay).await;
}

#[cfg(test)]
mod tests;
