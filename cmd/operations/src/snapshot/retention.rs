//! Decides which automatic snapshots expire. Pure.
//!
//! An extra snapshot follows a change of the cluster's credentials. It lasts until the next snapshot and displaces no
//! regular one, so a burst of changes does not shorten the history.

use store::Revision;

/// Ends the name of an extra snapshot, before the extension.
pub const EXTRA_SUFFIX: &str = "-credentials";

#[derive(Clone, Copy)]
pub struct Entry {
    pub revision: Revision,
    pub is_extra: bool,
}

/// Returns the snapshots to delete so that `keep` regular ones remain. The one just saved is not among `earlier`.
///
/// Revisions give the order, because the clock may be wrong. Those beyond `saved` are of a store that has been replaced
/// since, so they are the oldest.
pub fn expired<T>(earlier: Vec<(Entry, T)>, saved: Entry, keep: usize) -> Vec<T> {
    let (extra, mut regular): (Vec<_>, Vec<_>) = earlier.into_iter().partition(|(entry, _)| entry.is_extra);
    regular.sort_by_key(|(entry, _)| (entry.revision <= saved.revision, entry.revision));
    regular.truncate((regular.len() + usize::from(!saved.is_extra)).saturating_sub(keep));
    regular.into_iter().chain(extra).map(|(_, snapshot)| snapshot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regular(revision: Revision) -> Entry {
        Entry { revision, is_extra: false }
    }

    #[test]
    fn snapshots_of_a_replaced_store_expire_first() {
        for (earlier, saved, expected) in [
            (vec![1, 2], 3, vec![]),
            (vec![4, 3, 2, 1], 5, vec![1, 2]),
            (vec![70, 80, 90], 1, vec![70]),
            (vec![1, 80, 90], 2, vec![80]),
            (vec![1, 2, 90], 2, vec![90]),
        ] {
            let earlier = earlier.into_iter().map(|revision| (regular(revision), revision)).collect();
            assert_eq!(expired(earlier, regular(saved), 3), expected);
        }
    }

    #[test]
    fn extra_snapshot_displaces_only_the_previous_extra_one() {
        let extra = |revision| Entry { revision, is_extra: true };
        let earlier = vec![(regular(1), 1), (regular(2), 2), (extra(3), 3)];
        assert_eq!(expired(earlier.clone(), extra(4), 2), [3]);
        assert_eq!(expired(earlier, regular(4), 2), [1, 3]);
    }
}
