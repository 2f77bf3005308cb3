//! File system calls in the middle of a task.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::block_in_place,
};

/// Runs `work` after another thread has taken over this one's other tasks, so that a disk that hangs blocks only the
/// calling task. A runtime with a single thread cannot do that.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let has_workers = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers { block_in_place(work) } else { work() }
}

/// [`in_place`] for a client's request. Clients give up and retry, so requests could otherwise take all threads.
pub async fn for_request<T>(work: impl FnOnce() -> T) -> T {
    static THREADS: Semaphore = Semaphore::const_new(16);
    let _permit = THREADS.acquire().await;
    in_place(work)
}
