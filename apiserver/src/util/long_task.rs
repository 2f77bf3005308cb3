//! Runs passes over much of the store, which can take seconds, without delaying heartbeats and other requests.

use std::{num::NonZero, sync::LazyLock, thread};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Semaphore, SemaphorePermit},
    task::block_in_place,
};

/// A pass over fewer stored bytes takes a few milliseconds at most, and stays on the runtime's thread.
pub const MIN_BYTES: usize = 2 << 20;

/// A part of the runtime's 512 spare threads. Further work stays on its thread, which slows the requests that cause it.
static THREADS: Semaphore = Semaphore::const_new(128);
/// More passes than cores would finish no sooner, and each holds decrypted objects.
static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(thread::available_parallelism().map_or(1, NonZero::get)));

/// Runs `pass` [in place](in_place), once a core is free. It must not call this function.
pub fn run<T>(pass: impl FnOnce() -> T) -> T {
    let Some(_thread) = spare_thread() else { return pass() };
    block_in_place(|| {
        let _core = Handle::current().block_on(CORES.acquire());
        pass()
    })
}

/// Runs `work` after another thread has taken over this one's other tasks.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let Some(_thread) = spare_thread() else { return work() };
    block_in_place(work)
}

fn spare_thread() -> Option<SemaphorePermit<'static>> {
    let has_workers = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    THREADS.try_acquire().ok().filter(|_| has_workers)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_pass() {
        let pass = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            run(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(pass.await.unwrap(), Ok(()));
    }
}
