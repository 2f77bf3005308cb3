//! How the caller stops an operation.

use machine::signals::shutdown_requested;
use reporting::{Cause, Error};
use tokio::sync::watch;

/// What stops a move or a drain.
pub enum Interrupt {
    /// The first Ctrl-C. A second one ends the process.
    Signal,
    /// The value becomes true, or its sender is dropped.
    Request(watch::Receiver<bool>),
}

impl Interrupt {
    pub async fn wait(&self) -> Error {
        match self {
            Interrupt::Signal => shutdown_requested().await.err().unwrap_or_else(|| Error::from(Cause::Interrupted)),
            Interrupt::Request(requested) => {
                let _ = requested.clone().wait_for(|is_requested| *is_requested).await;
                Error::from(Cause::Interrupted)
            }
        }
    }

    /// Always false for a signal, which ends the process while nothing waits for it.
    pub fn is_requested(&self) -> bool {
        matches!(self, Interrupt::Request(requested) if *requested.borrow())
    }
}
