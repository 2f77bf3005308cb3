//! The channel from an operation to whatever shows its progress.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use crate::{Event, Result, VolumeStep};

/// Shows an operation's progress. It cannot fail, so that a lost terminal stops no change halfway.
pub trait Presenter: Send + Sync {
    fn event(&self, event: &Event);

    /// Shows a long step until the result is dropped.
    fn progress(&self, _step: &str, _progress: &Progress) -> Option<Box<dyn Send + Sync>> {
        None
    }
}

#[derive(Clone)]
pub struct Reporter {
    presenter: Arc<dyn Presenter>,
    has_changes: Arc<AtomicBool>,
}

/// A long step, which ends when this is dropped.
#[derive(Default)]
pub struct Progress {
    /// Bytes processed.
    pub done: Arc<AtomicU64>,
    /// Bytes expected; zero if unknown.
    pub total: Arc<AtomicU64>,
    _display: Option<Box<dyn Send + Sync>>,
}

impl Reporter {
    pub fn new(presenter: impl Presenter + 'static) -> Reporter {
        Reporter { presenter: Arc::new(presenter), has_changes: Arc::default() }
    }

    /// For work that no user watches, such as a scheduled backup.
    pub fn to_log() -> Reporter {
        Reporter::new(Log)
    }

    pub fn report(&self, event: Event) {
        self.presenter.event(&event);
    }

    /// For an operation that may find all done already: it has changed something, or would have without its dry run.
    pub fn record_change(&self) {
        self.has_changes.store(true, Ordering::Relaxed);
    }

    pub fn has_changes(&self) -> bool {
        self.has_changes.load(Ordering::Relaxed)
    }

    pub fn volume(&self, volume: &impl Display, step: VolumeStep) {
        self.report(Event::Volume { volume: volume.to_string(), step });
    }

    pub fn info(&self, text: impl Into<String>) {
        self.report(Event::Info(text.into()));
    }

    pub fn warning(&self, text: impl Into<String>) {
        self.report(Event::Warning(text.into()));
    }

    pub fn failure(&self, text: impl Into<String>) {
        self.report(Event::Failure(text.into()));
    }

    pub fn progress(&self, step: &str, total: u64) -> Progress {
        let progress = Progress { total: Arc::new(total.into()), ..Progress::default() };
        Progress { _display: self.presenter.progress(step, &progress), ..progress }
    }

    /// Runs `work` on one of the runtime's blocking threads.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Reporter) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let reporter = self.clone();
        utils::spawn_blocking(move || work(&reporter)).await?
    }

    /// Reports a step that has no byte count while `work` runs.
    pub fn during<T>(&self, step: &str, work: impl FnOnce() -> T) -> T {
        let _progress = self.progress(step, 0);
        work()
    }
}

impl Progress {
    pub fn add(&self, bytes: usize) {
        self.done.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

struct Log;

impl Presenter for Log {
    fn event(&self, event: &Event) {
        match event {
            Event::Warning(text) | Event::Failure(text) => tracing::warn!("{text}"),
            event => tracing::debug!("{event}"),
        }
    }
}
