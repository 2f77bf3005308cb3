//! A thread with its own single-threaded Tokio runtime. Its tasks wake no other thread, which saves a fifth of the time
//! of small requests, and their load cannot occupy the process's other threads.

use std::{io, sync::mpsc, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// A running thread and its runtime. Dropping it cancels its tasks. A socket belongs to the runtime that registered it,
/// so one opened elsewhere must be registered with this runtime before use here.
pub struct RuntimeThread {
    pub handle: Handle,
    /// Never sent on. Dropping it ends the thread.
    _stop: oneshot::Sender<()>,
}

impl RuntimeThread {
    pub fn start(name: &str) -> io::Result<RuntimeThread> {
        let (stop, stopped) = oneshot::channel();
        let (handle_tx, handle_rx) = mpsc::sync_channel(1);
        // Build the runtime on the new thread. If the spawn failed, it would otherwise be dropped inside another
        // runtime, which panics.
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = handle_tx.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => {
                    let _ = handle_tx.send(Err(error));
                }
            }
        })?;
        Ok(RuntimeThread { handle: handle_rx.recv().map_err(io::Error::other)??, _stop: stop })
    }
}
