//! The order of backups, which does not depend on their times. Pure.

use std::{cmp::Ordering, collections::HashMap};

use serde_json::Value;

use crate::{Backup, StoreVersion, backup::shorten};

/// A backup's place in its repository. A stored backup may have none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// Higher than that of every backup that existed when this one began. `None` if restic has dropped it.
    pub sequence: Option<u64>,
    pub store: StoreVersion,
    /// The short IDs of the backups without a position that existed when this one began. More of them may follow
    /// it in a stored repository.
    pub follows: Vec<String>,
}

impl Position {
    pub fn after(existing: &[Backup]) -> Position {
        let last = existing.iter().filter_map(Backup::sequence).max();
        let unnumbered = existing.iter().filter(|backup| backup.sequence().is_none());
        Position {
            sequence: Some(last.unwrap_or(0).saturating_add(1)),
            store: StoreVersion::default(),
            follows: unnumbered.map(|backup| backup.short_id().to_owned()).collect(),
        }
    }

    pub fn add_to_description(&self, description: &mut Value) {
        description["sequence"] = self.sequence.into();
        description["generation"] = self.store.generation.into();
        description["copy"] = self.store.is_copy.into();
        description["revision"] = self.store.revision.into();
        description["follows"] = self.follows.clone().into();
    }

    pub fn from_description(description: &Value) -> Option<Position> {
        Some(Position {
            sequence: Some(description["sequence"].as_u64()?),
            store: StoreVersion {
                generation: description["generation"].as_u64()?,
                is_copy: description["copy"] == true,
                revision: description["revision"].as_u64()?,
            },
            follows: serde_json::from_value(description["follows"].clone()).ok()?,
        })
    }
}

/// Puts the oldest first. A backup without a position comes just before the first one that follows it, or else last.
pub(crate) fn sort(backups: &mut Vec<Backup>) {
    let mut first_followers = HashMap::<String, u64>::new();
    for position in backups.iter().filter_map(|backup| backup.position.as_ref()) {
        for id in &position.follows {
            let sequence = first_followers.entry(id.clone()).or_insert(u64::MAX);
            *sequence = position.sequence.unwrap_or(u64::MAX).min(*sequence);
        }
    }
    let first_follower = |backup: &Backup| first_followers.get(shorten(backup.first_id())).copied();
    let mut displaced =
        Vec::from_iter(backups.extract_if(.., |it| it.has_lost_description() && first_follower(it).is_none()));
    // A rewritten backup precedes its original, which a restore then prefers.
    backups.sort_by_key(|backup| {
        let revision = backup.position.as_ref().map(|it| it.store.revision);
        match backup.sequence() {
            Some(sequence) => (sequence, revision, backup.time, !backup.may_be_rewritten),
            None => (first_follower(backup).unwrap_or(u64::MAX), None, backup.time, !backup.may_be_rewritten),
        }
    });
    displaced.sort_by_key(|backup| backup.time);
    for backup in displaced {
        insert(backups, backup);
    }
}

/// Places a backup that has lost its sequence number after all of its cluster that are older by their time or by their
/// revision. A wrong clock falsifies the one, and a reverted disk the other.
fn insert(sorted: &mut Vec<Backup>, mut backup: Backup) {
    let is = |other: &Backup, ordering: Ordering| {
        let positions = other.position.as_ref().zip(backup.position.as_ref()).map(|(a, b)| (a.store, b.store));
        let by_revision =
            positions.filter(|(a, b)| a.generation == b.generation).map(|(a, b)| a.revision.cmp(&b.revision));
        other.cluster == backup.cluster && (other.time.cmp(&backup.time) == ordering || by_revision == Some(ordering))
    };
    let start = sorted.iter().rposition(|other| is(other, Ordering::Less)).map_or(0, |index| index + 1);
    let is_order_unclear = sorted[..start].iter().any(|other| is(other, Ordering::Greater));
    let unrelated = sorted[start..].iter().take_while(|it| it.cluster != backup.cluster && it.time < backup.time);
    let index = start + unrelated.count();
    backup.is_order_unclear = is_order_unclear;
    sorted.insert(index, backup);
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn order_is_that_of_writing_also_among_backups_of_earlier_releases() {
        let mut written = Vec::new();
        for (id, time) in
            [("old1", 5), ("old2", 900), ("new1", 7), ("new2", 800), ("old3", 2), ("new3", 0), ("old4", 1)]
        {
            let position = id.starts_with("new").then(|| Position::after(&written));
            written.push(Backup { id: id.into(), time: Timestamp::constant(time, 0), position, ..Backup::default() });
        }
        while !written.is_empty() {
            let mut sorted = Vec::from_iter(written.iter().rev().cloned());
            sort(&mut sorted);
            assert_eq!(sorted, written);
            written.remove(0);
        }
    }

    #[test]
    fn backup_that_has_lost_its_sequence_number_keeps_its_place_or_is_unclear() {
        // The time and the revision of each backup, as they were written. `?` marks an unclear one.
        for (written, lost, expected) in [
            ([(1, 1), (2, 2), (3, 3)], "0", "0 1 2"),
            ([(1, 1), (2, 2), (3, 3)], "1", "0 1 2"),
            ([(1, 1), (2, 2), (3, 3)], "012", "0 1 2"),
            // A slow clock, a fast one, and a reverted disk.
            ([(5, 1), (6, 2), (1, 3)], "2", "0 1 2?"),
            ([(9, 1), (2, 2), (3, 3)], "0", "1 2 0?"),
            ([(1, 9), (2, 2), (3, 3)], "0", "1 2 0?"),
        ] {
            let mut backups = Vec::new();
            for (index, (time, revision)) in written.into_iter().enumerate() {
                let id = index.to_string();
                let original = lost.contains(&id).then(|| format!("first{id}"));
                let sequence = original.is_none().then_some(index as u64);
                let position = Some(Position {
                    sequence,
                    store: StoreVersion { revision, ..StoreVersion::default() },
                    ..Position::default()
                });
                backups.insert(
                    0,
                    Backup { id, original, position, time: Timestamp::constant(time, 0), ..Backup::default() },
                );
            }
            sort(&mut backups);
            let names = backups.iter().map(|it| format!("{}{}", it.id, if it.is_order_unclear { "?" } else { "" }));
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{written:?} {lost}");
        }
    }
}
