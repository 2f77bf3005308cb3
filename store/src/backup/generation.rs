//! Starts a new cluster generation, at a revision that no earlier one has used. Pure.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ALARMS, KeyValue, MEMBERS, Revision, Snapshot,
    members::GENERATION,
    mvcc::{Members, StateImage},
};

/// The least revision bump of a restore or recovery. Clients that saw lost revisions must not confuse them with new
/// ones. This is more than a cluster uses between two snapshots.
const REVISION_GAP: Revision = 1_000_000_000;
/// More than a cluster writes, and little enough that revisions stay exact as JSON numbers (2^53) for 2,800 years.
const REVISIONS_PER_MILLISECOND: Revision = 100;
/// The key that marks a generation as a copy.
const COPY: &[u8] = b"/minik8s/copy";

/// What a restored store is to the cluster of its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lineage {
    /// It replaces the cluster, whose other servers rejoin it.
    Successor,
    /// It runs beside the cluster, whose servers never rejoin it.
    Copy,
}

impl Snapshot {
    /// Whether this generation was restored as a [`Lineage::Copy`].
    pub fn is_copy(&self) -> bool {
        self.get(COPY).is_some()
    }
}

/// A store's revision and generation (see [`GENERATION`]). A store that replaces it must reuse neither.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Counters {
    pub revision: Revision,
    pub generation: u64,
}

impl Counters {
    pub fn of(image: &StateImage) -> Counters {
        Counters { revision: image.base.revision, generation: super::view(image).generation() }
    }

    pub fn highest(self, other: Counters) -> Counters {
        Counters { revision: self.revision.max(other.revision), generation: self.generation.max(other.generation) }
    }

    /// `used` orders the restores on one machine whatever its clock says. The time orders those on different machines,
    /// which know nothing of each other.
    pub fn next(self, used: Counters, unix_millis: u64) -> Counters {
        let generation = unix_millis.max(self.highest(used).generation + 1);
        let by_time = self.revision + (generation - self.generation) * REVISIONS_PER_MILLISECOND;
        Counters { revision: by_time.max(used.revision) + REVISION_GAP, generation }
    }
}

/// Leaves one member, so that earlier members are not mistaken for current ones.
pub fn start(image: &mut StateImage, member_id: u64, counters: Counters, lineage: Lineage) {
    let is_stale = |key: &[u8]| key.starts_with(MEMBERS) || key.starts_with(ALARMS) || key == COPY;
    let keys: Vec<Bytes> = image.map.values().map(|kv| kv.key.clone()).filter(|key| is_stale(key)).collect();
    for key in &keys {
        image.map.remove(key);
    }
    image.base.revision = counters.revision;
    image.base.members = Members { voters: vec![member_id], ..Members::default() };
    put(image, GENERATION, counters.generation.to_string().into());
    if lineage == Lineage::Copy {
        put(image, COPY, "true".into());
    }
}

fn put(image: &mut StateImage, key: &'static [u8], value: Bytes) {
    let revision = image.base.revision;
    let before = image.map.get(key).cloned();
    image.map.insert(Arc::new(KeyValue {
        key: Bytes::from_static(key),
        value,
        create_revision: before.as_ref().map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: before.map_or(1, |kv| kv.version + 1),
        lease: None,
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_restore_is_ahead_by_the_clock_or_by_the_record() {
        const NOW: u64 = 1_800_000_000_000;
        let original = Counters { revision: 7, generation: 0 };
        for snapshot in [original, original.next(Counters::default(), NOW - 1)] {
            let first = snapshot.next(Counters::default(), NOW);
            let on_a_new_machine = snapshot.next(Counters::default(), NOW + 60_000);
            let without_a_clock = snapshot.next(first, 0);
            for second in [on_a_new_machine, without_a_clock] {
                assert!(second.generation > first.generation, "{second:?}");
                assert!((first.revision + 1_000_000..1 << 53).contains(&second.revision), "{second:?}");
            }
        }
    }
}
