//! A Tokio runtime whose threads run in the network namespace of the clients' host.

use std::{fs::File, future::Future};

use anyhow::{Context, Result};
use harness::host::Host;
use nix::sched::{CloneFlags, setns};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

/// The clients share the machine's two CPUs with the servers.
const THREADS: usize = 2;

pub struct NetnsRuntime(Runtime);

impl NetnsRuntime {
    pub fn new(host: &Host) -> Result<NetnsRuntime> {
        let path = format!("/var/run/netns/{}", host.netns);
        let netns = File::open(&path).with_context(|| format!("open {path}"))?;
        let enter = move || setns(&netns, CloneFlags::CLONE_NEWNET).expect("enter the clients' network namespace");
        let runtime =
            Builder::new_multi_thread().worker_threads(THREADS).on_thread_start(enter).enable_all().build()?;
        Ok(NetnsRuntime(runtime))
    }

    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.0.spawn(work)
    }

    /// Runs a future in the namespace and waits for it. The calling thread stays in its own namespace.
    pub fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Result<T> {
        self.join(self.spawn(work))
    }

    /// Waits for a task. Fails if it panicked.
    pub fn join<T>(&self, task: JoinHandle<T>) -> Result<T> {
        Ok(self.0.block_on(task)?)
    }
}
