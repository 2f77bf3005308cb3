//! Whether the server is starting, ready or stopping.

use tokio::sync::{SetOnce, watch};

pub struct Lifecycle {
    /// Turns true when the server stops; watches end then.
    pub stop: watch::Receiver<bool>,
    ready: SetOnce<()>,
}

impl Lifecycle {
    pub fn new(stop: watch::Receiver<bool>) -> Lifecycle {
        Lifecycle { stop, ready: SetOnce::new() }
    }

    /// Whether bootstrap has finished.
    pub fn is_ready(&self) -> bool {
        self.ready.initialized()
    }

    pub fn mark_ready(&self) {
        let _ = self.ready.set(());
    }

    pub async fn wait_until_ready(&self) {
        self.ready.wait().await;
    }
}
