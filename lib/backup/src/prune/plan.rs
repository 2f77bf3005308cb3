//! Decides what a prune does with each pack. Pure.
//!
//! Invariant: a pack is deleted only if it is unused, and is either damaged or was marked by an earlier prune.

use jiff::{SignedDuration, Timestamp};

use crate::backup::MAX_CLOCK_SKEW;

/// Scattered changes leave a little unused data in every pack. Removing all of it would upload everything again.
const MAX_UNUSED_PERCENT: u64 = 20;
const MAX_REPACK_PERCENT: u64 = 25;

#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    pub used_bytes: u64,
    pub unused_bytes: u64,
    pub marked_at: Option<Timestamp>,
    /// Whether it exists with the size that the index gives.
    pub is_intact: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Keep,
    Mark,
    /// A backup uses it after all.
    Unmark,
    /// Copies its used blobs to a new pack, and marks it.
    Repack,
    Delete,
}

pub fn plan(packs: &[Usage], grace: SignedDuration, now: Timestamp) -> Vec<Action> {
    let action = |pack: &Usage| match pack.marked_at {
        Some(_) if pack.used_bytes > 0 => Action::Unmark,
        None if pack.used_bytes > 0 => Action::Keep,
        _ if !pack.is_intact => Action::Delete,
        None => Action::Mark,
        // Waiting for a wrong date could fill the storage.
        Some(time) if now.duration_since(time) >= grace || time.duration_since(now) > MAX_CLOCK_SKEW => Action::Delete,
        Some(_) => Action::Keep,
    };
    let mut actions = Vec::from_iter(packs.iter().map(action));
    let mut in_use = Vec::from_iter(packs.iter().enumerate().filter(|(_, pack)| pack.used_bytes > 0));
    let used: u64 = in_use.iter().map(|(_, pack)| pack.used_bytes).sum();
    let mut unused: u64 = in_use.iter().map(|(_, pack)| pack.unused_bytes).sum();
    let max_repacked = (used + unused) / 100 * MAX_REPACK_PERCENT;
    // The emptiest first.
    in_use.sort_by_key(|(_, pack)| pack.used_bytes * 1000 / (pack.used_bytes + pack.unused_bytes));
    let mut repacked = 0;
    for (position, pack) in in_use {
        if unused * 100 <= (used + unused) * MAX_UNUSED_PERCENT || repacked > max_repacked {
            break;
        }
        if pack.unused_bytes > 0 {
            actions[position] = Action::Repack;
            unused -= pack.unused_bytes;
            repacked += pack.used_bytes;
        }
    }
    actions
}

#[cfg(test)]
mod tests {
    use super::{Action::*, *};

    const NOW: Timestamp = Timestamp::constant(1_000_000, 0);
    const GRACE: SignedDuration = SignedDuration::from_hours(12);

    #[test]
    fn pack_is_deleted_only_after_it_was_unused_twice() {
        for (used_bytes, marked_hours_ago, is_intact, expected) in [
            (1, None, true, Keep),
            (1, Some(99), true, Unmark),
            (0, None, true, Mark),
            (0, Some(11), true, Keep),
            (0, Some(12), true, Delete),
            (0, Some(-2), true, Delete),
            (0, None, false, Delete),
        ] {
            let marked_at = marked_hours_ago.map(|hours| NOW - SignedDuration::from_hours(hours));
            let pack = Usage { used_bytes, unused_bytes: 0, marked_at, is_intact };
            assert_eq!(plan(&[pack], GRACE, NOW), [expected], "{pack:?}");
        }
    }

    #[test]
    fn emptiest_packs_are_repacked_within_both_limits() {
        for (used_percents, expected) in [
            ([90, 80, 90, 80], [Keep, Keep, Keep, Keep]),
            ([90, 10, 90, 60], [Keep, Repack, Keep, Keep]),
            ([60, 59, 58, 57], [Keep, Keep, Repack, Repack]),
        ] {
            let pack =
                |used_bytes| Usage { used_bytes, unused_bytes: 100 - used_bytes, marked_at: None, is_intact: true };
            assert_eq!(plan(&used_percents.map(pack), GRACE, NOW), expected, "{used_percents:?}");
        }
    }
}
