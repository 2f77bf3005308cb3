//! Worker threads for client connections, one per CPU. A connection stays on its thread and uses that thread's backend
//! connections.

use std::{num::NonZero, ptr, thread::available_parallelism};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use utils::RuntimeThread;

/// Identifies a live thread. Unlike `ThreadId`, it is ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerId(usize);

impl WorkerId {
    pub fn current() -> WorkerId {
        // The address of a thread-local is unique among live threads.
        thread_local!(static MARKER: u8 = const { 0 });
        MARKER.with(|marker| WorkerId(ptr::from_ref(marker).addr()))
    }
}

/// Threads start on demand and stop when this is dropped.
pub struct WorkerPool {
    max_threads: usize,
    /// The running threads and the number of connections so far.
    state: Mutex<(Vec<RuntimeThread>, usize)>,
}

impl WorkerPool {
    pub fn new() -> WorkerPool {
        WorkerPool { max_threads: available_parallelism().map_or(1, NonZero::get), state: Mutex::default() }
    }

    /// Returns the runtime for the next connection, round-robin. Falls back to the caller's if no thread can be
    /// started.
    pub fn next(&self) -> Handle {
        let (workers, count) = &mut *self.state.lock();
        if workers.len() < self.max_threads {
            workers.extend(
                RuntimeThread::start("ingress")
                    .inspect_err(|error| tracing::debug!(%error, "failed to start a worker thread")),
            );
        }
        *count += 1;
        (*count - 1).checked_rem(workers.len()).map_or_else(Handle::current, |index| workers[index].handle.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn workers_rotate_and_stop_on_drop() {
        let workers = WorkerPool { max_threads: 2, ..WorkerPool::new() };
        let mut threads = Vec::new();
        for _ in 0..4 {
            threads.push(workers.next().spawn(async { WorkerId::current() }).await.expect("no panic"));
        }
        assert!(threads[0] != threads[1] && threads[..2] == threads[2..] && !threads.contains(&WorkerId::current()));
        let endless = workers.next().spawn(std::future::pending::<()>());
        drop(workers);
        assert!(endless.await.is_err_and(|error| error.is_cancelled()));
    }
}
