//! The log writer (group commit): writes all queued Readies as one batch with one sync, and reports back. The driver
//! queues the next batch meanwhile.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use raft::eraftpb::Message;

use crate::{
    Error,
    input::Input,
    log::{Log, LogBatch},
    queue::Queue,
    shared::Shared,
    snapshot::Draft,
};

/// Readies are merged into one batch up to this size. Raft's limit on uncommitted entries bounds the queue.
const MAX_BATCH_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub enum Job {
    Write {
        /// The number of the Raft Ready that this write persists.
        number: u64,
        write: LogBatch,
        /// Raft messages to send once this write is durable.
        messages: Vec<Message>,
        /// A received snapshot, committed before the log is reset to it.
        snapshot: Option<Draft>,
    },
    /// A snapshot with this index and size is durable, so earlier segments can be removed.
    Purge {
        index: u64,
        snapshot_bytes: u64,
    },
    /// Starts a new segment.
    Rotate,
    /// The disk was full: checks whether it has space again.
    RefillReserve,
    Stop,
}

pub struct Writer {
    pub log: Log,
    pub jobs: Arc<Queue<Job>>,
    pub inbox: Arc<Queue<Input>>,
    pub shared: Arc<Shared>,
}

impl Writer {
    /// Runs until stopped or the disk fails. Calls `done` after each batch.
    pub fn run(mut self, done: impl Fn()) {
        const IDLE_WAIT: Duration = Duration::from_secs(3600);
        loop {
            let jobs = self.jobs.take(IDLE_WAIT);
            let flow = self.process(jobs);
            done();
            if flow.is_break() {
                return;
            }
        }
    }

    /// Runs jobs and reports the results to the driver's inbox. A failure stops the store and is never retried, because
    /// the disk's contents are unknown after a failed sync.
    pub fn process(&mut self, jobs: Vec<Job>) -> ControlFlow<()> {
        self.run_jobs(jobs).unwrap_or_else(|error| {
            self.inbox.push_without_wake(Input::Failed(error));
            ControlFlow::Break(())
        })
    }

    fn run_jobs(&mut self, jobs: Vec<Job>) -> Result<ControlFlow<()>, Error> {
        let mut batch = Batch::default();
        for job in jobs {
            match job {
                Job::Write { number, write, messages, snapshot } => {
                    if let Some(snapshot) = snapshot {
                        self.flush(&mut batch)?;
                        snapshot.commit()?;
                    }
                    batch.add(number, write, messages);
                    if batch.bytes >= utils::memory::fit(MAX_BATCH_BYTES) {
                        self.flush(&mut batch)?;
                    }
                }
                Job::Purge { index, snapshot_bytes } => {
                    self.flush(&mut batch)?;
                    self.log.purge(index)?;
                    self.update_gauges();
                    self.inbox.push_without_wake(Input::Purged { index, snapshot_bytes });
                }
                Job::Rotate => {
                    self.flush(&mut batch)?;
                    let last_index = self.log.end_segment()?;
                    self.update_gauges();
                    self.inbox.push_without_wake(Input::Rotated { last_index });
                }
                Job::RefillReserve => {
                    self.log.refill_reserve()?;
                    self.update_gauges();
                }
                Job::Stop => {
                    self.flush(&mut batch)?;
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.flush(&mut batch)?;
        Ok(ControlFlow::Continue(()))
    }

    fn flush(&mut self, batch: &mut Batch) -> Result<(), Error> {
        let Batch { number, write, messages, .. } = std::mem::take(batch);
        let Some(number) = number else { return Ok(()) };
        if write != LogBatch::default() {
            self.log.append(&write)?;
            self.update_gauges();
        }
        self.inbox.push_without_wake(Input::Persisted { number, messages });
        Ok(())
    }

    /// Publishes the log's size, and whether its disk is full.
    pub fn update_gauges(&self) {
        let (gauges, reserve_remaining, dir) =
            (&self.shared.gauges, self.log.reserve_remaining(), self.log.dir().display());
        match (gauges.reserve_remaining(), reserve_remaining) {
            (None, Some(reserve_bytes)) => tracing::error!(
                %dir,
                reserve_bytes,
                "the disk is full: the store is using its reserved space; free space on this disk"
            ),
            (Some(_), None) => tracing::warn!(%dir, "the disk has free space again: the store accepts all writes"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        gauges.set_log_bytes(self.log.bytes());
        gauges.set_reserve_remaining(reserve_remaining);
    }
}

#[derive(Default)]
struct Batch {
    /// The number of the latest Ready in the batch, or `None` if the batch is empty.
    number: Option<u64>,
    write: LogBatch,
    messages: Vec<Message>,
    bytes: usize,
}

impl Batch {
    fn add(&mut self, number: u64, write: LogBatch, messages: Vec<Message>) {
        self.number = Some(number);
        if let Some(reset) = write.reset {
            // A reset discards the earlier entries.
            self.write.entries.clear();
            self.write.reset = Some(reset);
        }
        // 32 bytes approximate an entry's encoding overhead.
        self.bytes += write.entries.iter().map(|entry| entry.data.len() + entry.context.len() + 32).sum::<usize>();
        self.write.entries.extend(write.entries);
        self.write.hard_state = write.hard_state.or(self.write.hard_state.take());
        self.messages.extend(messages);
    }
}
