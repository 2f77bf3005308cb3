//! Which writes may use the log's reserve, its preallocated spare segments, while the disk is full.

/// The priority of a write when the disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Refused while the disk is full.
    Normal,
    /// Updates the status of existing objects. May use the reserve except for its last segment.
    Status,
    /// Deletes, or leads to a deletion. May use all of the reserve except Raft's share.
    Cleanup,
}

/// The fraction (1/n) of a segment that no proposal may use: Raft itself writes at each start and stop, and when leases
/// expire.
const RAFT_SHARE_DIVISOR: u64 = 16;

/// The state of a log whose disk is full.
#[derive(Debug, Clone, Copy)]
pub struct ReserveSpace {
    /// Preallocated bytes that are neither written nor promised to proposals in flight.
    pub remaining: u64,
    pub segment_bytes: u64,
}

/// Whether a proposal of `bytes` is accepted.
pub fn admits(ReserveSpace { remaining, segment_bytes }: ReserveSpace, priority: Priority, bytes: u64) -> bool {
    match priority {
        Priority::Normal => false,
        Priority::Status => remaining >= bytes + segment_bytes,
        Priority::Cleanup => remaining >= bytes + segment_bytes / RAFT_SHARE_DIVISOR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_priorities_leave_space_for_cleanup() {
        // After a write of 10 bytes, `Status` must leave one segment (1600), and `Cleanup` Raft's share (1600 / 16).
        for (remaining, priority, is_admitted) in [
            (4800, Priority::Normal, false),
            (1610, Priority::Status, true),
            (1609, Priority::Status, false),
            (110, Priority::Cleanup, true),
            (109, Priority::Cleanup, false),
        ] {
            assert_eq!(
                admits(ReserveSpace { remaining, segment_bytes: 1600 }, priority, 10),
                is_admitted,
                "{remaining} {priority:?}"
            );
        }
    }
}
