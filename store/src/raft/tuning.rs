//! raft-rs settings and log retention limits. Pure.

use std::time::Duration;

use utils::memory::fit;

use crate::log::SEGMENT_BYTES;

/// The Raft tick. The election timeout is between `ELECTION_TICKS` and twice that.
pub const TICK: Duration = Duration::from_millis(100);
const HEARTBEAT_TICKS: usize = 2;
pub const ELECTION_TICKS: usize = 7;
/// Limits an append message, because larger ones delay heartbeats.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;
/// Limits unacknowledged append messages per follower, which holds them until its disk has written them.
const MAX_INFLIGHT_MESSAGES: usize = 256;
/// Proposals beyond this are rejected until earlier ones commit.
pub const MAX_UNCOMMITTED_BYTES: u64 = 64 << 20;
/// About a second of writes at full speed. A follower that lags further gets a snapshot.
const MAX_TAIL_BYTES: usize = 32 << 20;
/// More than the proposals in flight on a small machine, so that a healthy follower needs no snapshot. The history
/// holds mostly the same values.
const MIN_TAIL_BYTES: usize = 16 << 20;
/// Limits the entries applied at once, which blocks readers.
const MAX_APPLY_BYTES: u64 = 8 << 20;
/// The segments preallocated for when the disk is full: two for the writes then in flight and for status updates, and
/// one for deletions.
const SPARE_SEGMENTS: usize = 3;

/// Log segment and retention sizes.
#[derive(Debug, Clone, Copy)]
pub struct LogSizes {
    pub segment_bytes: u64,
    /// The log is compacted once it has grown by this much, and by a multiple of the snapshot's size.
    pub compact_after_bytes: u64,
    /// Bytes of applied entries kept in memory for followers that are a little behind.
    pub tail_bytes: usize,
    /// Segments that are preallocated for when the disk is full.
    pub spare_segments: usize,
}

impl Default for LogSizes {
    fn default() -> LogSizes {
        LogSizes {
            segment_bytes: SEGMENT_BYTES,
            compact_after_bytes: 32 << 20,
            tail_bytes: fit(MAX_TAIL_BYTES).max(MIN_TAIL_BYTES),
            spare_segments: SPARE_SEGMENTS,
        }
    }
}

/// Returns the raft-rs configuration for a member that has applied entries up to `applied`.
pub fn raft_config(member_id: u64, applied: u64) -> raft::Config {
    raft::Config {
        id: member_id,
        applied,
        heartbeat_tick: HEARTBEAT_TICKS,
        election_tick: ELECTION_TICKS,
        max_size_per_msg: MAX_MESSAGE_BYTES,
        max_inflight_msgs: fit(MAX_INFLIGHT_MESSAGES),
        check_quorum: true,
        pre_vote: true,
        // Batching is broken in raft-rs 0.7: it adds entries to a queued empty append regardless of that append's
        // index, which stops the follower. The driver already proposes each batch as one message.
        batch_append: false,
        max_uncommitted_size: MAX_UNCOMMITTED_BYTES,
        max_committed_size_per_ready: MAX_APPLY_BYTES,
        // The driver broadcasts the commit index itself, with the next entries if they come soon.
        skip_bcast_commit: true,
        ..raft::Config::default()
    }
}
