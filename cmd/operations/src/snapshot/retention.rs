//! Decides which automatic snapshots expire. Pure.

use store::Revision;

/// Returns the snapshots to delete so that `keep` remain, including the one just saved, which is not among `earlier`.
///
/// Revisions give the order, because the clock may be wrong. Those beyond `saved` are of a store that has been replaced
/// since, so they are the oldest.
pub fn expired<T>(mut earlier: Vec<(Revision, T)>, saved: Revision, keep: usize) -> Vec<T> {
    earlier.sort_by_key(|(revision, _)| (*revision <= saved, *revision));
    earlier.truncate((earlier.len() + 1).saturating_sub(keep));
    earlier.into_iter().map(|(_, snapshot)| snapshot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_of_a_replaced_store_expire_first() {
        for (earlier, saved, expected) in [
            (vec![1, 2], 3, vec![]),
            (vec![4, 3, 2, 1], 5, vec![1, 2]),
            (vec![70, 80, 90], 1, vec![70]),
            (vec![1, 80, 90], 2, vec![80]),
            (vec![1, 2, 90], 2, vec![90]),
        ] {
            let earlier = earlier.into_iter().map(|revision| (revision, revision)).collect();
            assert_eq!(expired(earlier, saved, 3), expected);
        }
    }
}
