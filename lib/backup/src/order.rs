//! The order of backups, which does not depend on their times. Pure.

use std::collections::HashMap;

use serde_json::Value;

use crate::{Backup, NewBackup};

/// A backup's place in its repository. Backups of earlier releases have none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// Higher than that of every backup that existed when this one began.
    pub sequence: u64,
    pub generation: u64,
    pub is_copy: bool,
    /// Orders backups that ran at the same time.
    pub revision: u64,
    /// The short IDs of the backups without a position that existed when this one began. An earlier release may add
    /// more of them, during an upgrade or after a downgrade.
    pub follows: Vec<String>,
}

impl Position {
    pub fn after(existing: &[Backup], new: &NewBackup) -> Position {
        let last = existing.iter().filter_map(|backup| Some(backup.position.as_ref()?.sequence)).max();
        let unnumbered = existing.iter().filter(|backup| backup.position.is_none());
        Position {
            sequence: last.unwrap_or(0).saturating_add(1),
            generation: new.generation,
            is_copy: new.is_copy,
            revision: new.revision,
            follows: unnumbered.map(|backup| backup.short_id().to_owned()).collect(),
        }
    }

    pub fn add_to_description(&self, description: &mut Value) {
        description["sequence"] = self.sequence.into();
        description["generation"] = self.generation.into();
        description["copy"] = self.is_copy.into();
        description["revision"] = self.revision.into();
        description["follows"] = self.follows.clone().into();
    }

    pub fn from_description(description: &Value) -> Option<Position> {
        Some(Position {
            sequence: description["sequence"].as_u64()?,
            generation: description["generation"].as_u64()?,
            is_copy: description["copy"] == true,
            revision: description["revision"].as_u64()?,
            follows: serde_json::from_value(description["follows"].clone()).ok()?,
        })
    }
}

/// Puts the oldest first. A backup without a position comes just before the first one that follows it, or else last.
pub(crate) fn sort(backups: &mut [Backup]) {
    let mut first_follower = HashMap::<String, u64>::new();
    for position in backups.iter().filter_map(|backup| backup.position.as_ref()) {
        for id in &position.follows {
            let sequence = first_follower.entry(id.clone()).or_insert(u64::MAX);
            *sequence = position.sequence.min(*sequence);
        }
    }
    backups.sort_by_key(|backup| match &backup.position {
        Some(position) => (position.sequence, Some(position.revision), backup.time),
        None => (first_follower.get(backup.short_id()).copied().unwrap_or(u64::MAX), None, backup.time),
    });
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
            let position = id.starts_with("new").then(|| Position::after(&written, &NewBackup::default()));
            written.push(Backup { id: id.into(), time: Timestamp::constant(time, 0), position, ..Backup::default() });
        }
        while !written.is_empty() {
            let mut sorted = Vec::from_iter(written.iter().rev().cloned());
            sort(&mut sorted);
            assert_eq!(sorted, written);
            written.remove(0);
        }
    }
}
