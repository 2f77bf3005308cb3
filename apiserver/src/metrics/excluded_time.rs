//! The part of a request's latency that the SLI leaves out, because the server's speed does not decide it: waiting for
//! the request body, for a seat and for admission webhooks.

use std::{cell::Cell, time::Duration};

use tokio::time::Instant;

tokio::task_local! {
    static EXCLUDED: Cell<Excluded>;
}

#[derive(Clone, Copy, Default)]
struct Excluded {
    total: Duration,
    /// When the last wait ended.
    until: Option<Instant>,
}

/// Runs a request, and returns its result with the time that [`add`] has excluded.
pub async fn measure<T>(request: impl Future<Output = T>) -> (T, Duration) {
    EXCLUDED.scope(Cell::default(), async { (request.await, EXCLUDED.with(Cell::get).total) }).await
}

/// Excludes a wait that has just ended. Concurrent waits, as for validating webhooks, count once.
pub fn add(start: Instant, end: Instant) {
    // The server's own writes are not requests.
    let _ = EXCLUDED.try_with(|excluded| {
        let Excluded { total, until } = excluded.get();
        let start = until.map_or(start, |until| until.max(start));
        excluded.set(Excluded { total: total + (end - start), until: Some(end) });
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::clock;

    #[tokio::test]
    async fn concurrent_waits_count_once() {
        let origin = clock::instant();
        let request = async {
            for (start, end) in [(0, 1), (3, 5), (3, 7)] {
                add(origin + Duration::from_secs(start), origin + Duration::from_secs(end));
            }
        };
        assert_eq!(measure(request).await, ((), Duration::from_secs(5)));
    }
}
