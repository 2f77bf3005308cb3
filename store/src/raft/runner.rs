//! Runs the driver with the real clock, writes the log of a single member, and handles shutdown.
//!
//! The runner's own thread handles timers. A caller with an input drives the step inline on its thread, because two
//! thread wakeups take longer than most steps.

use std::{
    fmt, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    driver::{Driver, Now, StepOutcome},
    thread::{self, Thread},
    writer::{self, Writer},
};
use crate::{Error, clock::unix_millis, input::Input, queue::Queue};

/// If the last log write took longer than this, callers stop driving inline, so that only the runner's thread waits for
/// the disk.
const MAX_INLINE_WRITE: Duration = Duration::from_millis(5);
/// A batch of this many proposals indicates concurrent writers, for which group commit pays off.
const GROUP_COMMIT_THRESHOLD: usize = 4;
/// Under load, the runner lets the next batch grow: it sleeps for `GATHER_STEP` at a time until no new input arrives,
/// at most `GATHER_STEPS` times.
const GATHER_STEP: Duration = Duration::from_micros(500);
const GATHER_STEPS: usize = 8;
/// How long each other thread may take to flush at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Runner {
    inbox: Arc<Queue<Input>>,
    log: Arc<Queue<writer::Job>>,
    /// Locked by the thread that runs the driver. `None` after shutdown. A step that panics sets `stop_reason` before
    /// the lock is released, so no thread runs the driver after it.
    state: Mutex<Option<RunnerState>>,
}

pub struct RunnerState {
    pub driver: Driver,
    pub inbox: Arc<Queue<Input>>,
    /// The runner that owns this.
    pub runner: Weak<Runner>,
    /// Present while this is the only member. No peer then waits for heartbeats during a write, so the log is written
    /// inline without a thread handoff.
    pub writer: Option<Writer>,
    /// The writer and checkpointer threads, which stop after the driver.
    pub threads: Vec<Thread>,
    /// The lock file that keeps other processes out of the directory.
    pub lock: Option<fs::File>,
    pub started: Instant,
    /// How long the last batch took to reach the disk.
    pub last_write_duration: Duration,
    /// When the runner's thread next wakes.
    pub wakes_at: Duration,
    /// Why the driver stopped.
    pub stop_reason: Option<Error>,
}

/// The result of driving inline.
#[derive(Default)]
struct InlineOutcome {
    /// Set if the next step is due before the runner's thread would wake.
    call_again_in: Option<Duration>,
    /// Whether this member is the leader, so that others wait for its messages.
    is_leader: bool,
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").finish_non_exhaustive()
    }
}

impl Runner {
    pub fn new(state: RunnerState, log: Arc<Queue<writer::Job>>) -> Runner {
        Runner { inbox: state.inbox.clone(), log, state: Mutex::new(Some(state)) }
    }

    /// Runs until shutdown or a fatal error, then fails all waiting requests.
    pub fn run(&self) {
        // `next` is the delay until the next round, or `None` once the driver has stopped. `is_busy` means that the log
        // is written inline and the last round had enough proposals for group commit.
        let mut next = Some(Duration::ZERO);
        let mut is_busy = false;
        while let Some(wait) = next {
            self.inbox.wait(wait);
            if is_busy {
                gather(|| self.inbox.len(), || std::thread::sleep(GATHER_STEP));
            }
            next = self.state.lock().as_mut().filter(|state| state.stop_reason.is_none()).and_then(|state| {
                let inputs = self.inbox.take(Duration::ZERO);
                let proposals = inputs.iter().filter(|input| matches!(input, Input::Propose(_))).count();
                is_busy = state.writer.is_some() && proposals >= GROUP_COMMIT_THRESHOLD;
                let mut wait = state.round(inputs)?;
                if is_busy {
                    // Reply to this batch now. Proposals that arrived during the write start the next one.
                    wait = state.round(self.inbox.take_matching(|input| matches!(input, Input::Persisted { .. })))?;
                }
                state.wakes_at = state.started.elapsed() + wait;
                Some(wait)
            });
            self.log.wake();
        }
        let state = self.state.lock().take();
        if let Some(state) = state {
            state.finish();
        }
    }

    /// Processes the inbox on the caller's thread, unless another thread is doing so or the disk is slow. Returns when
    /// to call again, if that is sooner than the runner's thread would wake.
    pub async fn drive_inline(&self) -> Option<Duration> {
        let InlineOutcome { call_again_in, is_leader } = self.try_drive();
        if is_leader && !self.log.is_empty() {
            // Let this thread's other tasks send to the peers first, because replication takes longer than the local
            // write. If this future is cancelled here, the runner's thread wakes the writer soon.
            tokio::task::yield_now().await;
        }
        self.log.wake();
        call_again_in
    }

    fn try_drive(&self) -> InlineOutcome {
        // If another thread holds the lock, leave the inputs to it: it checks the inbox again before it sleeps.
        let Some(mut state) = self.state.try_lock() else { return InlineOutcome::default() };
        let call_again_in = state.as_mut().filter(|state| state.may_run_inline()).and_then(RunnerState::inline_rounds);
        let is_leader = state.as_ref().is_some_and(|state| state.driver.is_leader());
        drop(state);
        self.inbox.wake();
        InlineOutcome { call_again_in, is_leader }
    }

    /// Drives inline from the log writer's thread, which cannot set a timer. If a step is due before the runner's
    /// thread would wake, interrupts that thread's wait instead.
    fn drive_inline_once(&self) {
        if self.try_drive().call_again_in.is_some() {
            self.inbox.interrupt();
        }
    }
}

impl RunnerState {
    fn may_run_inline(&self) -> bool {
        self.stop_reason.is_none() && (self.writer.is_none() || self.last_write_duration < MAX_INLINE_WRITE)
    }

    fn inline_rounds(&mut self) -> Option<Duration> {
        let mut wait = self.round(self.inbox.take(Duration::ZERO))?;
        if wait.is_zero() || !self.inbox.is_empty() {
            // Usually this handles the completion of the first round's write.
            wait = self.round(self.inbox.take(Duration::ZERO))?;
        }
        (self.started.elapsed() + wait < self.wakes_at).then_some(wait)
    }

    /// Runs one step. Returns the delay until the next, or `None` once the driver has stopped.
    fn round(&mut self, inputs: Vec<Input>) -> Option<Duration> {
        debug_assert!(self.stop_reason.is_none(), "inputs after shutdown stay in the inbox and are rejected there");
        self.stop_reason = match catch_unwind(AssertUnwindSafe(|| self.step(inputs))) {
            Ok(Ok(wait)) => return Some(wait),
            Ok(Err(error @ (Error::Closed | Error::Fatal { .. }))) => Some(error),
            Ok(Err(error)) => Some(Error::Fatal { reason: error.to_string() }),
            Err(panic) => Some(Error::Fatal { reason: format!("internal error: {}", panic_message(&*panic)) }),
        };
        // Wake the runner's thread, in case this is another one.
        self.inbox.push(Input::Stop(None));
        None
    }

    fn step(&mut self, inputs: Vec<Input>) -> Result<Duration, Error> {
        let now = Now { since_start: self.started.elapsed(), unix_ms: unix_millis() };
        let wait = match self.driver.step(now, inputs)? {
            StepOutcome::Wait(max_wait) => max_wait,
            StepOutcome::Stopped => return Err(Error::Closed),
        };
        if self.driver.is_single() {
            self.write();
        } else if let Some(writer) = self.writer.take() {
            let runner = self.runner.clone();
            let done = move || runner.upgrade().iter().for_each(|runner| runner.drive_inline_once());
            self.threads.push(thread::spawn("store-log", &self.inbox, move || writer.run(done))?);
        }
        Ok(wait)
    }

    /// Writes the queued log batches, if the writer runs inline. The result is an input of the next step.
    fn write(&mut self) {
        let Some(writer) = &mut self.writer else { return };
        let jobs = writer.jobs.take(Duration::ZERO);
        if jobs.is_empty() {
            return;
        }
        let write_start = self.started.elapsed();
        let gauge = &self.driver.shared.gauges.inline_write_start;
        *gauge.write() = Some(self.started + write_start);
        let flow = writer.process(jobs);
        *gauge.write() = None;
        self.last_write_duration = self.started.elapsed() - write_start;
        if flow.is_break() {
            self.writer = None;
        }
    }

    fn finish(mut self) {
        let error = self.stop_reason.take().unwrap_or(Error::Closed);
        if let Error::Fatal { reason } = &error {
            tracing::error!(%reason, "the store stopped after a fatal error");
        }
        self.driver.shut_down(&error);
        self.write();
        // Wait for the other threads only after a clean shutdown. After a failure they may hang, and their work is no
        // longer needed.
        let mut stopped = Ok(());
        if matches!(error, Error::Closed) {
            // Wait for the log writer first, which was started last. Its data matters more than the checkpoint.
            let timed_out = self.threads.drain(..).rev().filter(|thread| !thread.join_timeout(FLUSH_TIMEOUT)).count();
            if timed_out > 0 {
                let reason = "timed out flushing to disk; all acknowledged writes are durable".to_owned();
                tracing::warn!("failed to stop the store cleanly: {reason}");
                stopped = Err(Error::Fatal { reason });
                // A write may still be in flight, so hold the lock until the process exits.
                std::mem::forget(self.lock.take());
            }
        }
        drop(self.lock.take());
        // Reject the inputs that arrived during shutdown.
        self.inbox.close().into_iter().for_each(|input| input.reject(&error));
        if let Some(done) = self.driver.take_stop_reply() {
            let _ = done.send(stopped);
        }
    }
}

/// Calls `step` for as long as `waiting` keeps growing, up to `GATHER_STEPS` times.
fn gather(waiting: impl Fn() -> usize, step: impl Fn()) {
    let mut before = 0;
    for _ in 0..GATHER_STEPS {
        let current = waiting();
        if current <= before {
            return;
        }
        before = current;
        step();
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "unknown".to_owned())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn gathers_while_batch_grows() {
        let endless: Vec<usize> = (1..100).collect();
        for (waiting, expected) in
            [(&[0][..], 0), (&[1, 1], 1), (&[1, 3, 4, 4], 3), (&[5, 0], 1), (&endless, GATHER_STEPS)]
        {
            let steps = Cell::new(0);
            gather(|| waiting[steps.get()], || steps.set(steps.get() + 1));
            assert_eq!(steps.get(), expected, "{waiting:?}");
        }
    }
}
