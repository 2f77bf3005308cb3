//! A keyed async mutex, and semaphore permits with a time limit.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedMutexGuard, Semaphore},
    time::timeout,
};

/// One lock per key; different keys do not block each other.
#[derive(Default)]
pub struct KeyedMutex(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl KeyedMutex {
    pub async fn acquire(&self, name: &str) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut locks = self.0.lock();
            locks.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(name.to_owned(), Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }
}

/// Runs `work` under a permit. After `max_hold` the permit is released and `work` goes on without it, so that stuck
/// work does not block others.
pub async fn with_permit<T>(permits: &Semaphore, max_hold: Duration, mut work: impl Future<Output = T> + Unpin) -> T {
    let permit = permits.acquire().await;
    if let Ok(done) = timeout(max_hold, &mut work).await {
        return done;
    }
    drop(permit);
    work.await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    /// Longer than anything here takes on a busy machine.
    const DEADLINE: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn permit_is_released_on_completion_or_timeout() {
        let permits = Semaphore::new(1);
        let (finish, work) = oneshot::channel();
        let mut first = Box::pin(with_permit(&permits, DEADLINE, work));
        assert!((&mut first).now_or_never().is_none() && permits.available_permits() == 0);
        finish.send(()).expect("receiver is alive");
        assert_eq!((first.await, permits.available_permits()), (Ok(()), 1));

        // The first finishes only after the second, which needs the permit.
        let (finish, work) = oneshot::channel();
        let first = with_permit(&permits, Duration::from_millis(1), work);
        let second = async { finish.send(with_permit(&permits, DEADLINE, std::future::ready(7)).await) };
        let results = timeout(DEADLINE, async { tokio::join!(first, second) }).await;
        assert_eq!(results, Ok((Ok(7), Ok(()))));
    }
}
