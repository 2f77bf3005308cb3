//! A cross-thread queue that is drained in batches. It is unbounded; each user documents its own bound.

use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The most capacity that is preallocated for the next batch.
const MAX_PREALLOCATED: usize = 256;

#[derive(Debug)]
pub struct Queue<T> {
    items: Mutex<Items<T>>,
    not_empty: Condvar,
}

#[derive(Debug)]
struct Items<T> {
    queued: Vec<T>,
    /// A consumer is blocked waiting for an item.
    has_waiter: bool,
    /// The consumer must return even if the queue is empty.
    interrupted: bool,
    closed: bool,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue {
            items: Mutex::new(Items { queued: Vec::new(), has_waiter: false, interrupted: false, closed: false }),
            not_empty: Condvar::default(),
        }
    }
}

impl<T> Queue<T> {
    /// Adds an item and wakes the consumer. A closed queue drops the item, including any reply channel in it.
    pub fn push(&self, item: T) {
        if let Some(items) = self.enqueue(item) {
            self.notify(items);
        }
    }

    /// Adds an item without waking the consumer. Call [`Queue::wake`] later.
    pub fn push_without_wake(&self, item: T) {
        drop(self.enqueue(item));
    }

    /// Wakes the consumer if the queue is not empty.
    pub fn wake(&self) {
        let items = self.items.lock();
        if !items.queued.is_empty() {
            self.notify(items);
        }
    }

    /// Makes the current or next wait return, even if the queue is empty.
    pub fn interrupt(&self) {
        let mut items = self.items.lock();
        items.interrupted = true;
        self.notify(items);
    }

    pub fn is_empty(&self) -> bool {
        self.items.lock().queued.is_empty()
    }

    pub fn len(&self) -> usize {
        self.items.lock().queued.len()
    }

    /// Removes and returns the matching items, in order.
    pub fn take_matching(&self, predicate: impl Fn(&T) -> bool) -> Vec<T> {
        self.items.lock().queued.extract_if(.., |item| predicate(item)).collect()
    }

    fn enqueue(&self, item: T) -> Option<MutexGuard<'_, Items<T>>> {
        let mut items = self.items.lock();
        if items.closed {
            // Drop outside the lock, because a destructor may run arbitrary code.
            drop(items);
            drop(item);
            return None;
        }
        items.queued.push(item);
        Some(items)
    }

    /// Notifies only a blocked consumer, and only once: a wakeup costs more than a push.
    fn notify(&self, mut items: MutexGuard<'_, Items<T>>) {
        let has_waiter = std::mem::take(&mut items.has_waiter);
        // Unlock first. On a busy CPU the consumer runs at once and would block on the lock.
        drop(items);
        if has_waiter {
            self.not_empty.notify_one();
        }
    }

    /// Waits up to `timeout` for an item.
    pub fn wait(&self, timeout: Duration) {
        drop(self.wait_locked(timeout));
    }

    /// Waits up to `timeout` for an item, then drains the queue.
    pub fn take(&self, timeout: Duration) -> Vec<T> {
        let mut items = self.wait_locked(timeout);
        // The next batch is probably of similar size.
        let next = Vec::with_capacity(items.queued.len().min(MAX_PREALLOCATED));
        std::mem::replace(&mut items.queued, next)
    }

    fn wait_locked(&self, timeout: Duration) -> MutexGuard<'_, Items<T>> {
        let mut items = self.items.lock();
        if timeout.is_zero() {
            return items;
        }
        let must_wait = |items: &mut Items<T>| {
            // Set `has_waiter` again on every wakeup that finds nothing: `notify` cleared it, and another consumer may
            // have taken the item.
            items.has_waiter = items.queued.is_empty() && !items.interrupted;
            items.has_waiter
        };
        self.not_empty.wait_while_for(&mut items, must_wait, timeout);
        items.has_waiter = false;
        items.interrupted = false;
        items
    }

    /// Closes the queue and returns the remaining items.
    pub fn close(&self) -> Vec<T> {
        let mut items = self.items.lock();
        items.closed = true;
        std::mem::take(&mut items.queued)
    }
}
