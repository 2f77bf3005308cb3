//! Removes deleted and overwritten values from this member's disk. See [`crate::Store::scrub`].
//!
//! The log first starts a new segment. Once all entries of the earlier ones are applied, a snapshot of the present
//! state replaces them and the checkpoint. Followers and watches are served from memory, which does not change.

use std::time::Duration;

use super::{Driver, writer};

/// The least time between two scrubs.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// Each scrub writes the whole state, so a large one is scrubbed less often: at this average rate at most.
const MAX_BYTES_PER_SECOND: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Scrub {
    phase: Phase,
    /// Whether another scrub must start.
    pub is_requested: bool,
    not_before: Duration,
    /// The log index of the last scrub's snapshot. A snapshot before it would bring removed values back.
    pub index: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Rotating,
    /// The earlier segments end at this index.
    Applying(u64),
    Writing,
}

impl Scrub {
    pub fn on_rotated(&mut self, last_index: u64) {
        self.phase = Phase::Applying(last_index);
    }

    pub fn on_snapshot_written(&mut self, now: Duration, snapshot_bytes: u64) {
        if self.phase == Phase::Writing {
            self.phase = Phase::Idle;
            self.not_before = now + MIN_INTERVAL.max(Duration::from_secs(snapshot_bytes / MAX_BYTES_PER_SECOND));
        }
    }

    pub fn on_snapshot_postponed(&mut self) {
        if self.phase == Phase::Writing {
            self.phase = Phase::Applying(self.index);
        }
    }
}

impl Driver {
    pub(super) fn advance_scrub(&mut self) {
        match self.scrub.phase {
            Phase::Idle if self.scrub.is_requested && self.may_rotate() => {
                self.scrub.is_requested = false;
                self.scrub.phase = Phase::Rotating;
                self.log.push_without_wake(writer::Job::Rotate);
            }
            // A snapshot from the leader may be about to take the same file name.
            Phase::Applying(index) if self.applied_index >= index && self.may_snapshot() && !self.is_installing() => {
                let image = self.shared.state().image();
                self.scrub.index = image.base.position.index;
                self.scrub.phase = Phase::Writing;
                self.snapshot_in_progress = true;
                self.checkpointer.scrub(image);
            }
            Phase::Idle | Phase::Rotating | Phase::Applying(_) | Phase::Writing => {}
        }
    }

    /// On a full disk, a new segment would come from the reserve, which deletions need.
    fn may_rotate(&self) -> bool {
        self.now() >= self.scrub.not_before && self.shared.gauges.reserve_remaining().is_none()
    }
}
