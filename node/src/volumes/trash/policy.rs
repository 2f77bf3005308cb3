//! Picks the entry to purge when a disk runs short, or the trash has too many. Pure.
//!
//! The oldest entry goes first, unless a namespace churns: it deletes short-lived volumes and makes new ones. Then the
//! namespace with the most such entries loses the oldest of them.
//!
//! Invariant: while a namespace has an entry of its own churn, a short disk loses no entry that is not one of churn.

use std::{cmp::Reverse, collections::BTreeMap};

use api::cluster_api::trash::DEFAULT_MAX_AGE;

/// Volumes that live longer cannot pile up in the trash.
const SHORT_LIFE_SECONDS: i64 = DEFAULT_MAX_AGE.as_secs().cast_signed();

/// An entry. Times are Unix seconds.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub namespace: &'a str,
    pub created: i64,
    pub deleted: i64,
}

/// When the newest of each namespace's existing volumes was created.
pub type NewestVolumes = BTreeMap<String, i64>;

/// Returns an index into `entries`, which are in the order of their deletion.
pub fn next_victim(entries: &[Candidate<'_>], existing: &NewestVolumes) -> Option<usize> {
    let mut newest_deleted: BTreeMap<&str, i64> = BTreeMap::new();
    for entry in entries {
        let newest = newest_deleted.entry(entry.namespace).or_insert(entry.created);
        *newest = entry.created.max(*newest);
    }
    let mut churn: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, entry) in entries.iter().enumerate() {
        // Volumes that were deleted together, as with their namespace, have not replaced each other.
        let is_successor = |created: &i64| *created >= entry.deleted.max(entry.created + 1);
        let is_replaced =
            existing.get(entry.namespace).is_some_and(is_successor) || is_successor(&newest_deleted[entry.namespace]);
        if is_replaced && entry.deleted - entry.created < SHORT_LIFE_SECONDS {
            churn.entry(entry.namespace).or_default().push(index);
        }
    }
    first_of_busiest(&churn).or((!entries.is_empty()).then_some(0))
}

/// Like [`next_victim`], when there are too many entries: the namespace with the most loses its oldest.
pub fn next_surplus(entries: &[Candidate<'_>]) -> Option<usize> {
    let mut by_namespace: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, entry) in entries.iter().enumerate() {
        by_namespace.entry(entry.namespace).or_default().push(index);
    }
    first_of_busiest(&by_namespace)
}

fn first_of_busiest(by_namespace: &BTreeMap<&str, Vec<usize>>) -> Option<usize> {
    // Among equals, the namespace that has deleted last is the one that goes on.
    let busiest = by_namespace.values().min_by_key(|indexes| Reverse((indexes.len(), indexes.last().copied())));
    busiest.map(|indexes| indexes[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: i64 = -SHORT_LIFE_SECONDS;

    #[test]
    fn oldest_entry_goes_unless_a_namespace_churns() {
        type Case = (&'static [(&'static str, i64, i64)], &'static [(&'static str, i64)], Option<usize>);
        let cases: [Case; 8] = [
            (&[], &[], None),
            (&[("a", 1, 2), ("b", 3, 4)], &[("c", 5)], Some(0)),
            // A namespace with several claims.
            (&[("a", 1, 2), ("b", 3, 9), ("b", 4, 9), ("b", 5, 10)], &[], Some(0)),
            // A database that was deleted and installed again.
            (&[("a", 1, 2), ("b", OLD, 4)], &[("b", 5)], Some(0)),
            // A younger volume that was there before the deletion has replaced nothing.
            (&[("a", 1, 2), ("b", 3, 9)], &[("b", 5)], Some(0)),
            (&[("a", 1, 2), ("b", 3, 4)], &[("b", 5)], Some(1)),
            (&[("a", 1, 2), ("b", 3, 4), ("b", 5, 6)], &[], Some(1)),
            (&[("a", 1, 2), ("b", 3, 4)], &[("a", 3), ("b", 5)], Some(1)),
        ];
        for (entries, existing, expected) in cases {
            let candidate = |&(namespace, created, deleted)| Candidate { namespace, created, deleted };
            let entries: Vec<Candidate<'_>> = entries.iter().map(candidate).collect();
            let existing = existing.iter().map(|(namespace, created)| ((*namespace).to_owned(), *created)).collect();
            assert_eq!(next_victim(&entries, &existing), expected, "{entries:?}");
        }
    }

    #[test]
    fn namespace_with_the_most_entries_loses_the_surplus() {
        let entries = ["a", "b", "b", "c"].map(|namespace| Candidate { namespace, created: 1, deleted: 2 });
        assert_eq!((next_surplus(&entries), next_surplus(&[])), (Some(1), None));
    }

    #[test]
    fn churn_flushes_no_entry_of_another_namespace() {
        for seed in 0..500 {
            assert!(!loses_a_quiet_entry(seed, next_victim), "seed {seed}");
        }
        let oldest_first = |entries: &[Candidate<'_>], _: &NewestVolumes| (!entries.is_empty()).then_some(0);
        assert!((0..500).any(|seed| loses_a_quiet_entry(seed, oldest_first)), "the test finds no fault");
    }

    /// Quiet namespaces delete their volumes once, while others churn. The disk has room for all volumes of the former,
    /// and for one of each of the latter.
    fn loses_a_quiet_entry(seed: u64, victim: fn(&[Candidate<'_>], &NewestVolumes) -> Option<usize>) -> bool {
        const MAX_SIZE: u64 = 100;
        let mut random = fastrand::Rng::with_seed(seed);
        let churners = &["ci", "batch", "test"][..random.usize(1..=3)];
        let mut quiet: Vec<(&str, Vec<(i64, u64)>)> = Vec::new();
        for namespace in ["shop", "wiki", "mail"] {
            let volumes = (0..random.usize(1..6)).map(|_| (random.i64(2 * OLD..0), random.u64(1..10 * MAX_SIZE)));
            quiet.push((namespace, volumes.collect()));
        }
        let capacity = MAX_SIZE * churners.len() as u64 + random.u64(..5 * MAX_SIZE);
        let mut entries: Vec<(Candidate<'_>, u64)> = Vec::new();
        let mut live: BTreeMap<&str, (i64, u64)> = BTreeMap::new();
        for now in 1..200 {
            if random.u8(..20) == 0
                && let Some((namespace, volumes)) = quiet.pop()
            {
                let entry = |(created, size)| (Candidate { namespace, created, deleted: now }, size);
                entries.extend(volumes.into_iter().map(entry));
            }
            let namespace = churners[random.usize(..churners.len())];
            if let Some((created, size)) = live.remove(namespace) {
                entries.push((Candidate { namespace, created, deleted: now }, size));
                continue;
            }
            live.insert(namespace, (now, random.u64(1..=MAX_SIZE)));
            let existing = live.iter().map(|(namespace, (created, _))| ((*namespace).to_owned(), *created)).collect();
            loop {
                let churned = entries.iter().filter(|(entry, _)| churners.contains(&entry.namespace));
                if churned.map(|(_, size)| size).chain(live.values().map(|(_, size)| size)).sum::<u64>() <= capacity {
                    break;
                }
                let candidates: Vec<Candidate<'_>> = entries.iter().map(|(entry, _)| *entry).collect();
                let (purged, _) = entries.remove(victim(&candidates, &existing).expect("an entry"));
                if !churners.contains(&purged.namespace) {
                    return true;
                }
            }
        }
        false
    }
}
