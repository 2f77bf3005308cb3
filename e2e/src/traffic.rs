//! Background requests that show whether a fault interrupts a service.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
};

use anyhow::Result;

use crate::host::Host;

/// Sends requests to a Service continuously from a host, and counts the failures.
pub struct Traffic {
    stop: Arc<AtomicBool>,
    failed: Arc<AtomicUsize>,
    thread: thread::JoinHandle<usize>,
}

impl Traffic {
    pub fn start(host: &Host, url: String) -> Traffic {
        let (stop, failed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (host, stopped, failures) = (host.clone(), Arc::clone(&stop), Arc::clone(&failed));
        let thread = thread::spawn(move || {
            let mut sent = 0;
            while !stopped.load(Ordering::Relaxed) {
                sent += 1;
                if let Err(error) = host.curl(&url) {
                    eprintln!("request {sent} failed: {error:#}");
                    failures.fetch_add(1, Ordering::Relaxed);
                }
            }
            sent
        });
        Traffic { stop, failed, thread }
    }

    /// Stops the traffic. Returns how many requests were sent, and how many of them failed.
    pub fn finish(self) -> Result<(usize, usize)> {
        self.stop.store(true, Ordering::Relaxed);
        let sent = self.thread.join().map_err(|_| anyhow::anyhow!("the traffic thread panicked"))?;
        Ok((sent, self.failed.load(Ordering::Relaxed)))
    }
}
