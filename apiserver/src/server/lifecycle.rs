//! Whether the server is starting, ready or stopping.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

pub struct Lifecycle {
    /// Turns true when the server stops; watches end then.
    pub stop: watch::Receiver<bool>,
    is_ready: AtomicBool,
}

impl Lifecycle {
    pub fn new(stop: watch::Receiver<bool>) -> Lifecycle {
        Lifecycle { stop, is_ready: AtomicBool::new(false) }
    }

    /// Whether bootstrap has finished.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    pub fn mark_ready(&self) {
        self.is_ready.store(true, Ordering::Release);
    }
}
