//! A backup in progress, for asynchronous code. Every use of a writer accesses the repository, even dropping it.

use std::sync::Arc;

use backup::{Backup, Entry, Volumes, Writer};
use parking_lot::Mutex;
use reporting::Result;
use utils::spawn_blocking;

/// Dropping the last clone aborts the backup in the background.
#[derive(Clone)]
pub struct SharedWriter(Arc<Slot>);

/// Empty once the backup is committed or aborted.
struct Slot(Mutex<Option<Writer>>);

impl SharedWriter {
    pub fn new(writer: Writer) -> SharedWriter {
        SharedWriter(Arc::new(Slot(Mutex::new(Some(writer)))))
    }

    /// Blocks.
    pub fn with<T>(&self, work: impl FnOnce(&mut Writer) -> T) -> backup::Result<T> {
        self.0.0.lock().as_mut().map(work).ok_or(backup::Error::Aborted)
    }

    /// Fails if the repository has, now or earlier.
    pub async fn add_file(&self, name: &str, content: Vec<u8>) -> Result<()> {
        let entry = Entry::file(name, content.len() as u64);
        self.run(move |writer| writer.add(&entry, &mut &content[..])).await
    }

    /// Runs `work` on a blocking thread.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Writer) -> backup::Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = self.clone();
        Ok(spawn_blocking(move || this.with(work)).await???)
    }

    pub async fn commit(&self, volumes: Volumes) -> Result<Backup> {
        let this = self.clone();
        Ok(spawn_blocking(move || this.take().ok_or(backup::Error::Aborted)?.commit(&volumes)).await??)
    }

    /// Waits until the space of an uncommitted backup is freed.
    pub async fn close(self) {
        let _ = spawn_blocking(move || drop(self.take())).await;
    }

    fn take(&self) -> Option<Writer> {
        self.0.0.lock().take()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(writer) = self.0.get_mut().take() {
            std::thread::spawn(move || drop(writer));
        }
    }
}
