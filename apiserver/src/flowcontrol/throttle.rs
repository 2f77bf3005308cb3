//! Shares CPU time between a busy client and occasional ones.
//!
//! APF seats do not help: most requests never block, so they finish before the next one needs a seat. They queue in the
//! runtime, which favors the client with the most connections. So a client's requests start one at a time, and while
//! other clients are active, it pauses for as long as it kept the server busy.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::{task::yield_now, time::sleep};

/// How long one client's requests run back to back; bounds the delay for others.
const TIME_SLICE: Duration = Duration::from_micros(200);
/// Caps the pause, since a slice also includes other work and machine stalls.
const MAX_PAUSE: Duration = Duration::from_millis(5);
/// How long a client counts as active after a request.
const ACTIVE_WINDOW: Duration = Duration::from_millis(20);

/// The last two clients that had a request arrive while none of their own was queued, and when. Such clients are
/// latency-sensitive. Keeping two ensures that a client can always see one other than itself.
#[derive(Default)]
pub struct RecentClients(Mutex<[Option<(ThrottleId, Instant)>; 2]>);

/// Identifies a client by the memory address of its [`ClientThrottle`].
type ThrottleId = usize;

impl RecentClients {
    fn record(&self, client: ThrottleId, now: Instant) {
        let [last, previous] = &mut *self.0.lock();
        *previous = last.replace((client, now)).filter(|(other, _)| *other != client).or(*previous);
    }

    /// Returns the pause due if the time slice is used up. Starts a slice if there is none.
    fn pause(&self, client: ThrottleId, slice_start: &mut Option<Instant>, now: Instant) -> Option<Duration> {
        let busy = now - *slice_start.get_or_insert(now);
        if busy <= TIME_SLICE {
            return None;
        }
        *slice_start = None;
        let is_active =
            |&(other, last_seen): &(ThrottleId, Instant)| other != client && now - last_seen < ACTIVE_WINDOW;
        self.0.lock().iter().flatten().any(is_active).then_some(busy.min(MAX_PAUSE))
    }
}

/// A client's queue of requests waiting to start: they queue on this lock. The value is when the client's current time
/// slice began.
#[derive(Default)]
pub struct ClientThrottle(tokio::sync::Mutex<Option<Instant>>);

#[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
impl ClientThrottle {
    fn id(&self) -> ThrottleId {
        std::ptr::from_ref(self).addr()
    }

    /// Records a request that does not wait, so that other clients still yield to it.
    pub fn pass(&self, recent: &RecentClients) {
        recent.record(self.id(), Instant::now());
    }

    /// Waits until a request may begin.
    pub async fn wait(&self, recent: &RecentClients) {
        let mut slice = match self.0.try_lock() {
            // No other request of this client is queued: count the client as latency-sensitive, and start a new slice.
            Ok(mut slice) => {
                self.pass(recent);
                *slice = None;
                slice
            }
            Err(_) => self.0.lock().await,
        };
        if let Some(pause) = recent.pause(self.id(), &mut slice, Instant::now()) {
            sleep(pause).await;
        }
        slice.get_or_insert_with(Instant::now);
        // Let the runtime poll its sockets, so that this client's other requests queue up.
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::JoinSet;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any time will do")]
    fn pauses_after_time_slice_if_others_are_active() {
        let (started, long) = (Instant::now(), 5 * TIME_SLICE);
        // (recently active clients, time since then and since the slice began, expected pause)
        let rows: [(&[ThrottleId], _, _); 7] = [
            (&[], long, None),
            (&[1], long, None),
            (&[2], TIME_SLICE, None),
            (&[2], long, Some(long)),
            (&[2, 1, 1], long, Some(long)),
            (&[2], 2 * MAX_PAUSE, Some(MAX_PAUSE)),
            (&[2], ACTIVE_WINDOW, None),
        ];
        for (recent_clients, busy, expected) in rows {
            let (recent, mut slice) = (RecentClients::default(), Some(started));
            recent_clients.iter().for_each(|client| recent.record(*client, started));
            assert_eq!(recent.pause(1, &mut slice, started + busy), expected, "{recent_clients:?} {busy:?}");
            assert_eq!(slice.is_some(), busy <= TIME_SLICE, "the slice ends with or without a pause");
        }
    }

    #[tokio::test]
    async fn burst_does_not_starve_other_clients() {
        let shared: Arc<([ClientThrottle; 2], RecentClients, Mutex<Vec<usize>>)> = Arc::default();
        let requests = [0; 20].into_iter().chain([1]).map(|client| {
            let shared = shared.clone();
            async move {
                shared.0[client].wait(&shared.1).await;
                shared.2.lock().push(client);
            }
        });
        requests.collect::<JoinSet<_>>().join_all().await;
        let served = shared.2.lock();
        assert!(served.len() == 21 && served[..2].contains(&1), "{served:?}");
    }
}
