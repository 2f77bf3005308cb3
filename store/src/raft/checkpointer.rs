//! The checkpointer thread: updates the checkpoint, writes snapshots and triggers log compaction, all off the commit
//! path.

use std::{ops::ControlFlow, path::PathBuf, sync::Arc, time::Duration};

use super::writer;
use crate::{
    Error,
    checkpoint::{self, Checkpoint, DirtyKeys},
    disk::Disk,
    input::Input,
    mvcc::{Base, Change, DeferredImage, StateImage},
    queue::Queue,
    snapshot,
};

pub enum Job {
    /// Rewrite the checkpoint, because startup loaded the state from a snapshot instead.
    Replace(StateImage),
    /// Write the base (the state just before the history; see `mvcc`) as a snapshot, then compact the log.
    Snapshot {
        base: DeferredImage,
        /// The keys changed since the last job.
        dirty: DirtyKeys,
        /// When the newest applied entry was proposed, in Unix milliseconds.
        log_time: u64,
    },
    /// Write the present state as a snapshot, remove the checkpoint, then compact the log.
    Scrub(StateImage),
    /// Remove the checkpoint, because startup loaded a state that is too large for one.
    Remove,
    /// Invalidate the checkpoint, because a snapshot has replaced the state.
    Invalidate,
    /// Stop. After a clean shutdown, carries the final update for the checkpoint.
    Stop(Option<(Base, DirtyKeys)>),
}

/// The driver's handle to the checkpointer.
pub struct Handle {
    jobs: Arc<Queue<Job>>,
    dirty: DirtyKeys,
}

impl Handle {
    /// Records changes that were trimmed from the history.
    pub fn record_trimmed(&mut self, trimmed: &[Change]) {
        self.dirty.record(trimmed);
    }

    pub fn replace(&self, image: StateImage) {
        self.jobs.push(if checkpoint::fits(&image) { Job::Replace(image) } else { Job::Remove });
    }

    pub fn scrub(&self, image: StateImage) {
        self.jobs.push(Job::Scrub(image));
    }

    pub fn invalidate(&self) {
        self.jobs.push(Job::Invalidate);
    }

    pub fn snapshot(&mut self, base: DeferredImage, log_time: u64) {
        let dirty = std::mem::take(&mut self.dirty);
        self.jobs.push(Job::Snapshot { base, dirty, log_time });
    }

    pub fn stop(&mut self, base: Base) {
        let dirty = std::mem::take(&mut self.dirty);
        self.jobs.push(Job::Stop(Some((base, dirty))));
    }

    /// Stops without a final update, because the dirty keys may be incomplete.
    pub fn abandon(&self) {
        self.jobs.push(Job::Stop(None));
    }
}

pub struct Checkpointer {
    /// `None` if checkpoints are disabled.
    path: Option<PathBuf>,
    /// `None` until there is an image that fits into it.
    checkpoint: Option<Checkpoint>,
    disk: Arc<dyn Disk>,
    snapshot_dir: PathBuf,
    pub jobs: Arc<Queue<Job>>,
    log: Arc<Queue<writer::Job>>,
    inbox: Arc<Queue<Input>>,
}

impl Checkpointer {
    pub fn new(
        path: Option<PathBuf>,
        checkpoint: Option<Checkpoint>,
        disk: Arc<dyn Disk>,
        snapshot_dir: PathBuf,
        log: Arc<Queue<writer::Job>>,
        inbox: Arc<Queue<Input>>,
    ) -> (Checkpointer, Handle) {
        let jobs: Arc<Queue<Job>> = Arc::default();
        let handle = Handle { jobs: jobs.clone(), dirty: DirtyKeys::default() };
        (Checkpointer { path, checkpoint, disk, snapshot_dir, jobs, log, inbox }, handle)
    }

    pub fn run(mut self) {
        const IDLE_WAIT: Duration = Duration::from_secs(3600);
        loop {
            let jobs = self.jobs.take(IDLE_WAIT);
            if self.process(jobs).is_break() {
                return;
            }
        }
    }

    pub fn process(&mut self, jobs: Vec<Job>) -> ControlFlow<()> {
        for job in jobs {
            let stop = matches!(job, Job::Stop(_));
            if let Err(error) = self.run_job(job) {
                self.disable();
                self.inbox.push(Input::Failed(error));
                return ControlFlow::Break(());
            }
            if stop {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn run_job(&mut self, job: Job) -> Result<(), Error> {
        match job {
            Job::Replace(image) => self.replace(&image),
            Job::Snapshot { base, dirty, log_time } => {
                let image = base.build();
                let fits = checkpoint::fits(&image) && self.path.as_deref().is_none_or(checkpoint::files_fit);
                if fits {
                    self.update(&image, dirty, log_time);
                } else if let Some(checkpoint) = &mut self.checkpoint {
                    checkpoint.mark_stale();
                }
                self.save_snapshot(image, |this| {
                    if !fits {
                        this.remove();
                    }
                })?;
            }
            Job::Scrub(image) => self.save_snapshot(image, Checkpointer::remove)?,
            Job::Remove => self.remove(),
            Job::Invalidate => {
                self.with_checkpoint(|checkpoint| checkpoint.invalidate().map_err(|error| error.to_string()))
            }
            Job::Stop(Some(_)) if !self.has_space() => self.disable(),
            Job::Stop(Some((base, dirty))) => self.with_checkpoint(|checkpoint| checkpoint.finish(&base, dirty)),
            // The store may have failed because of the disk, so sled must not touch it again.
            Job::Stop(None) => self.disable(),
        }
        Ok(())
    }

    /// Writes a snapshot and has the log compacted. `on_saved` may remove the checkpoint, which stands in for a damaged
    /// snapshot until then.
    fn save_snapshot(&mut self, image: StateImage, on_saved: impl FnOnce(&mut Checkpointer)) -> Result<(), Error> {
        let index = image.base.position.index;
        match snapshot::save(&*self.disk, &self.snapshot_dir, image) {
            Ok(snapshot_bytes) => {
                on_saved(self);
                self.log.push(writer::Job::Purge { index, snapshot_bytes });
            }
            Err(error) if error.is_out_of_space() => {
                tracing::warn!(%error, "cannot compact the store's log; retrying later");
                self.inbox.push(Input::SnapshotPostponed);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn update(&mut self, image: &StateImage, dirty: DirtyKeys, log_time: u64) {
        if self.checkpoint.is_none() {
            self.replace(image);
        } else {
            self.with_checkpoint(|checkpoint| {
                checkpoint.update(image, dirty, log_time).map_err(|error| error.to_string())
            });
        }
        // Flush before compacting, so that the checkpoint is not left behind the start of the log.
        self.with_checkpoint(|checkpoint| checkpoint.flush());
    }

    /// Closes the checkpoint, and removes its files and those of a damaged one.
    fn remove(&mut self) {
        if self.has_space() {
            self.checkpoint = None;
        } else {
            self.disable();
        }
        for path in self.path.iter().flat_map(|path| [path.clone(), checkpoint::damaged_path(path)]) {
            if let Err(error) = checkpoint::remove(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to remove the checkpoint");
            }
        }
    }

    fn replace(&mut self, image: &StateImage) {
        let Some(path) = &self.path else { return };
        if self.checkpoint.is_none() && self.has_space() {
            // Start afresh, because what is there may be too large to open.
            let removed = checkpoint::remove(path).map_err(|error| error.to_string());
            match removed.and_then(|()| Checkpoint::open(path, u64::MAX)) {
                Ok((checkpoint, _)) => self.checkpoint = Some(checkpoint),
                Err(reason) => {
                    tracing::warn!(path = %path.display(), %reason, "failed to open the checkpoint; continuing without it")
                }
            }
        }
        self.with_checkpoint(|checkpoint| checkpoint.replace(image).map_err(|error| error.to_string()));
    }

    /// Runs an operation on the checkpoint. On failure, disables the checkpoint until the next snapshot; nothing
    /// depends on it. If disk space is short, skips the operation and marks the checkpoint stale.
    fn with_checkpoint(&mut self, operation: impl FnOnce(&mut Checkpoint) -> Result<(), String>) {
        let has_space = self.has_space();
        let Some(checkpoint) = &mut self.checkpoint else { return };
        if !has_space {
            checkpoint.mark_stale();
        } else if let Err(reason) = operation(checkpoint) {
            tracing::warn!(%reason, "failed to write the checkpoint; continuing without it");
            self.disable();
        }
    }

    fn has_space(&self) -> bool {
        self.path.as_deref().is_none_or(checkpoint::has_space)
    }

    /// Stops using the checkpoint, and leaks it on purpose. Dropping it would make sled flush and sync; after a failed
    /// write the flush hangs, and a failed sync panics.
    fn disable(&mut self) {
        std::mem::forget(self.checkpoint.take());
    }
}
