//! A thread that both receives requests for the store and drives the store to process them.
//!
//! A put or a Raft message costs less than waking another thread, so reading it, processing it and sending the result
//! all happen on one thread. Long requests belong on other threads. Installing a snapshot blocks this one.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};

use crate::Store;

#[derive(Debug, Clone)]
pub struct StoreThread {
    /// Spawns tasks on the thread.
    pub runtime: Handle,
    /// A handle whose requests are processed on the thread. Best used from there.
    pub store: Store,
}

impl StoreThread {
    /// Starts a thread with its own runtime, which runs until `shutdown` resolves. Remaining tasks are then dropped.
    pub fn start(
        store: &Store,
        name: &str,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<StoreThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (store, work) = store.on_this_thread();
        let thread = StoreThread { runtime: runtime.handle().clone(), store };
        // Spawn `work` instead of passing it to `block_on`. As a task it runs after the connections that are already
        // readable, so their writes share a log sync.
        runtime.spawn(work);
        thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(shutdown))?;
        Ok(thread)
    }
}
