//! A watchdog for long-running components. Each reports progress with a heartbeat, which costs one atomic store.
//! [`supervise`] restarts a component that stalls or panics.

use std::{
    future::Future,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use api::metrics::{ComponentHealth, MetricType, MetricsPage};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;
use utils::Backoff;

/// The first delay after a panic. It doubles up to the component's stall timeout.
const INITIAL_RESTART_DELAY: Duration = Duration::from_millis(100);

/// An idle controller sends a heartbeat at least this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);

/// A controller without a heartbeat for this long has missed three, and is stalled.
pub const CONTROLLER_STALL_TIMEOUT: Duration = Duration::from_secs(75);

/// The origin of heartbeat timestamps.
static EPOCH: LazyLock<Instant> = LazyLock::new(now);

/// The heartbeat of one component.
#[derive(Debug)]
pub struct Heartbeat {
    name: String,
    stall_timeout: Duration,
    /// Milliseconds since [`EPOCH`].
    last_beat_millis: AtomicU64,
    /// The value of `last_beat_millis` when a failure was last reported, or `u64::MAX` if none was.
    last_reported: AtomicU64,
    restarts: AtomicU64,
}

impl Heartbeat {
    /// Records progress.
    pub fn beat(&self) {
        self.last_beat_millis.store(millis_since_epoch(), Ordering::Relaxed);
    }

    /// Whether a failure should be logged. True only for the first failure since the last beat.
    pub fn should_report(&self) -> bool {
        let last = self.last_beat_millis.load(Ordering::Relaxed);
        self.last_reported.swap(last, Ordering::Relaxed) != last
    }

    /// Keeps beating while waiting for another component, because waiting is not a stall.
    pub async fn while_waiting<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            if let Ok(output) = tokio::time::timeout(HEARTBEAT_INTERVAL, &mut future).await {
                return output;
            }
            self.beat();
        }
    }

    fn age(&self) -> Duration {
        Duration::from_millis(millis_since_epoch().saturating_sub(self.last_beat_millis.load(Ordering::Relaxed)))
    }

    /// Returns once the stall timeout has passed without a heartbeat, counting from this call at the earliest.
    async fn stalled(&self) {
        let started = now();
        loop {
            match time_until_stall(self.age().min(started.elapsed()), self.stall_timeout) {
                Some(remaining) => tokio::time::sleep(remaining).await,
                None => return,
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the shell is where time comes in")]
fn now() -> Instant {
    Instant::now()
}

fn millis_since_epoch() -> u64 {
    EPOCH.elapsed().as_millis() as u64
}

/// Returns the time until a component counts as stalled, or `None` if it already does.
fn time_until_stall(heartbeat_age: Duration, stall_timeout: Duration) -> Option<Duration> {
    // Timers have millisecond resolution. Add one so that the deadline has passed when the timer fires.
    stall_timeout.checked_sub(heartbeat_age).map(|remaining| remaining + Duration::from_millis(1))
}

/// A gauge on `/metrics`, such as a work queue's depth.
pub type Gauge = Arc<AtomicI64>;

struct GaugeEntry {
    name: &'static str,
    label: (&'static str, String),
    value: Weak<AtomicI64>,
}

/// The registry of a process's heartbeats and gauges. Clones share it.
#[derive(Clone, Default)]
pub struct Watchdog {
    components: Arc<Mutex<Vec<Weak<Heartbeat>>>>,
    gauges: Arc<Mutex<Vec<GaugeEntry>>>,
}

impl Watchdog {
    /// Registers a component until the returned heartbeat is dropped. Registration counts as a beat.
    pub fn register(&self, name: impl Into<String>, stall_timeout: Duration) -> Arc<Heartbeat> {
        let (last, last_reported) = (AtomicU64::new(millis_since_epoch()), AtomicU64::new(u64::MAX));
        let heartbeat = Arc::new(Heartbeat {
            name: name.into(),
            stall_timeout,
            last_beat_millis: last,
            last_reported,
            restarts: AtomicU64::new(0),
        });
        let mut components = self.components.lock();
        components.retain(|component| component.strong_count() > 0);
        components.push(Arc::downgrade(&heartbeat));
        heartbeat
    }

    /// Registers a Prometheus gauge with one label, until it is dropped.
    pub fn gauge(&self, name: &'static str, label: (&'static str, &str)) -> Gauge {
        let value = Gauge::default();
        let mut gauges = self.gauges.lock();
        gauges.retain(|gauge| gauge.value.strong_count() > 0);
        gauges.push(GaugeEntry { name, label: (label.0, label.1.to_owned()), value: Arc::downgrade(&value) });
        value
    }

    /// Returns the state of all components, sorted by name.
    pub fn components(&self) -> Vec<ComponentHealth> {
        let components = self.components.lock();
        let live = components.iter().filter_map(Weak::upgrade);
        let mut health: Vec<ComponentHealth> = live
            .map(|p| ComponentHealth {
                name: p.name.clone(),
                heartbeat_age: p.age(),
                timeout: p.stall_timeout,
                restarts: p.restarts.load(Ordering::Relaxed),
            })
            .collect();
        // Components can share a name. Report the one that has been silent longest.
        health.sort_by(|a, b| (&a.name, b.heartbeat_age).cmp(&(&b.name, a.heartbeat_age)));
        health.dedup_by(|duplicate, first| {
            let is_same = duplicate.name == first.name;
            first.restarts += if is_same { duplicate.restarts } else { 0 };
            is_same
        });
        health
    }

    /// Writes the components' state and the gauges as metrics.
    pub fn write_metrics(&self, page: &mut MetricsPage) {
        page.components(&self.components());
        let name = "minik8s_unreadable_objects_total";
        page.family(name, MetricType::Counter, "Objects that this process could not decode and skipped.");
        page.sample(name, &[], crate::decode_errors::undecodable_count() as f64);
        let gauges = self.gauges.lock();
        let mut live: Vec<(&'static str, &(&'static str, String), i64)> = gauges
            .iter()
            .filter_map(|n| Some((n.name, &n.label, n.value.upgrade()?.load(Ordering::Relaxed))))
            .collect();
        live.sort();
        let mut family = "";
        for (name, (label, label_value), value) in live {
            if name != family {
                page.family(name, MetricType::Gauge, "Current depth of the queue.");
                family = name;
            }
            page.sample(name, &[(label, label_value)], value as f64);
        }
    }
}

/// Runs a component until it returns. If it panics or stalls, drops its future and calls `start` again, so the future
/// must be safe to cancel and restart.
pub async fn supervise<F: Future<Output = ()>>(heartbeat: &Heartbeat, mut start: impl FnMut() -> F) {
    let mut backoff = Backoff::new(INITIAL_RESTART_DELAY, heartbeat.stall_timeout);
    let mut was_stalled = false;
    loop {
        let last_beat = heartbeat.last_beat_millis.load(Ordering::Relaxed);
        let is_stalled = tokio::select! {
            outcome = AssertUnwindSafe(start()).catch_unwind() => match outcome {
                Ok(()) => return,
                Err(_) => false,
            },
            () = heartbeat.stalled() => true,
        };
        heartbeat.restarts.fetch_add(1, Ordering::Relaxed);
        let made_progress = heartbeat.last_beat_millis.load(Ordering::Relaxed) > last_beat;
        let (part, seconds) = (&heartbeat.name, heartbeat.age().as_secs());
        if is_stalled {
            // Log once per stall, not at every restart.
            if made_progress || !was_stalled {
                tracing::warn!(part, seconds, "component stalled; restarting it");
            }
            was_stalled = true;
            continue;
        }
        tracing::error!(part, "component panicked; restarting it");
        if made_progress {
            backoff.reset();
        }
        backoff.sleep().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_time_until_stall() {
        let second = Duration::from_secs;
        assert_eq!(time_until_stall(second(1), second(3)), Some(second(2) + Duration::from_millis(1)));
        assert_eq!(time_until_stall(second(3), second(3)), Some(Duration::from_millis(1)));
        assert_eq!(time_until_stall(second(4), second(3)), None);
    }

    #[test]
    fn failure_is_reported_once_per_heartbeat() {
        let heartbeat = Watchdog::default().register("p", Duration::from_secs(1));
        assert!(heartbeat.should_report() && !heartbeat.should_report());
        heartbeat.last_beat_millis.fetch_add(1, Ordering::Relaxed);
        assert!(heartbeat.should_report() && !heartbeat.should_report());
    }

    #[test]
    fn dropped_heartbeats_are_unregistered() {
        let watchdog = Watchdog::default();
        let b = watchdog.register("b", Duration::from_secs(1));
        let a = watchdog.register("a", Duration::ZERO);
        let depth = watchdog.gauge("workqueue_depth", ("name", "x"));
        depth.store(3, Ordering::Relaxed);
        let (same_name, names) =
            (watchdog.register("b", Duration::from_secs(1)), watchdog.components().into_iter().map(|p| p.name));
        assert_eq!(names.collect::<Vec<_>>(), ["a", "b"], "components of one name are merged");
        let mut page = MetricsPage::default();
        watchdog.write_metrics(&mut page);
        assert!(page.into_text().contains("workqueue_depth{name=\"x\"} 3\n"));
        drop((a, b, same_name));
        assert_eq!(watchdog.components(), []);
    }

    /// A component that makes progress is not restarted, nor is one that returns.
    #[tokio::test]
    async fn restarts_after_stall_or_panic() {
        let watchdog = Watchdog::default();
        // Longer than a scheduling delay on a busy machine.
        let heartbeat = watchdog.register("p", Duration::from_secs(1));
        let starts = AtomicU64::new(0);
        supervise(&heartbeat, || async {
            match starts.fetch_add(1, Ordering::Relaxed) {
                0 => std::future::pending().await,
                1 => panic!("expected panic"),
                _ => {
                    // Runs for longer than the stall timeout, but keeps beating.
                    for _ in 0..11 {
                        heartbeat.beat();
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        })
        .await;
        assert_eq!((starts.load(Ordering::Relaxed), watchdog.components()[0].restarts), (3, 2));
    }
}
