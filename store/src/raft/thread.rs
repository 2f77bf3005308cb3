//! Store threads that report panics and can be joined with a timeout.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use crate::{Error, input::Input, queue::Queue};

/// A thread that can be joined with a timeout. The channel disconnects when the thread ends.
pub struct Thread(mpsc::Receiver<()>);

impl Thread {
    /// Waits up to `timeout` for the thread to end. Returns whether it did.
    pub fn join_timeout(&self, timeout: Duration) -> bool {
        self.0.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Disconnected)
    }
}

/// Spawns a thread whose panic stops the store, so that the other threads do not wait for it forever.
pub fn spawn(
    name: &'static str,
    inbox: &Arc<Queue<Input>>,
    work: impl FnOnce() + Send + 'static,
) -> Result<Thread, Error> {
    let inbox = inbox.clone();
    let (alive, ended) = mpsc::channel();
    let watched = move || {
        // Never used to send. It is dropped when the thread ends.
        let _alive: mpsc::Sender<()> = alive;
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            inbox.push(Input::Failed(Error::Fatal { reason: format!("thread {name} panicked") }));
        }
    };
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(watched);
    let failed = |error| Error::Fatal { reason: format!("cannot start thread {name}: {error}") };
    spawned.map(|_| Thread(ended)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_times_out_while_thread_runs() {
        let (release, released) = mpsc::channel::<()>();
        let thread = spawn("test", &Arc::default(), move || assert!(released.recv().is_err())).expect("spawn");
        assert!(!thread.join_timeout(Duration::ZERO));
        drop(release);
        assert!(thread.join_timeout(Duration::from_secs(60)));
    }
}
