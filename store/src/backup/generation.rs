//! Starts a new cluster generation, at a revision that no earlier one has used. Pure.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ALARMS, KeyValue, MEMBERS, Revision, Snapshot,
    members::GENERATION,
    mvcc::{Members, StateImage},
};

/// The revision bump where the clock gives no order. Clients that saw lost revisions must not confuse them with new
/// ones. This is more than a cluster uses between two snapshots.
const REVISION_GAP: Revision = 1_000_000_000;
/// More than a cluster writes, and little enough that revisions stay exact as JSON numbers (2^53) for 2,800 years.
const REVISIONS_PER_MILLISECOND: Revision = 100;
/// The key that marks a generation as a copy. Its value is the first generation of that copy, or `true` for this one.
pub const COPY: &[u8] = b"/minik8s/copy";
/// The key with the servers of the generation that this one replaces.
const FORMER_SERVERS: &[u8] = b"/minik8s/former-servers";
/// The key with their [discovery IDs](crate::MemberInfo::discovery_id).
const FORMER_DISCOVERY_IDS: &[u8] = b"/minik8s/former-discovery-ids";

/// What a restored store is to the cluster of its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lineage {
    /// It replaces the cluster, whose other servers rejoin it.
    Successor,
    /// It runs beside the cluster, whose servers never rejoin it.
    Copy,
}

impl Snapshot {
    /// The member IDs, by URL, of the generation that this one replaces. A copy replaces none.
    pub fn former_servers(&self) -> BTreeMap<String, u64> {
        let record = self.get(FORMER_SERVERS).filter(|_| !self.is_copy());
        record.and_then(|kv| serde_json::from_slice(&kv.value).ok()).unwrap_or_default()
    }

    /// The discovery IDs of the [former servers](Snapshot::former_servers).
    pub fn former_discovery_ids(&self) -> Vec<String> {
        let record = self.get(FORMER_DISCOVERY_IDS).filter(|_| !self.is_copy());
        record.and_then(|kv| serde_json::from_slice(&kv.value).ok()).unwrap_or_default()
    }

    /// Whether this generation was restored as a [`Lineage::Copy`].
    pub fn is_copy(&self) -> bool {
        self.get(COPY).is_some()
    }

    /// For a copy, the generation with which it began. Earlier ones are the original's.
    pub fn copy_since(&self) -> Option<u64> {
        Some(String::from_utf8_lossy(&self.get(COPY)?.value).parse().unwrap_or(self.generation()))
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
        // If every restore added the gap, a chain of them would get ahead of the clock, and of a later restore.
        let is_ordered_by_time = generation == unix_millis && by_time > used.revision;
        let revision =
            if is_ordered_by_time && self.generation > 0 { by_time } else { by_time.max(used.revision) + REVISION_GAP };
        Counters { revision, generation }
    }
}

/// Leaves one member, so that earlier members are not mistaken for current ones.
pub fn start(image: &mut StateImage, member_id: u64, counters: Counters, copy_since: Option<u64>) {
    let mut members = super::view(image).members();
    members.retain(|_, member| !member.removed);
    let former = members.iter().filter_map(|(id, member)| Some((member.peer_urls.first()?, *id)));
    let former: BTreeMap<&String, u64> = former.collect();
    let discovery_ids: Vec<&String> = members.values().filter_map(|member| member.discovery_id.as_ref()).collect();
    let is_stale = |key: &[u8]| key.starts_with(MEMBERS) || key.starts_with(ALARMS) || key == COPY;
    let keys: Vec<Bytes> = image.map.values().map(|kv| kv.key.clone()).filter(|key| is_stale(key)).collect();
    for key in &keys {
        image.map.remove(key);
    }
    image.base.revision = counters.revision;
    image.base.members = Members { voters: vec![member_id], ..Members::default() };
    put(image, GENERATION, counters.generation.to_string().into());
    if !former.is_empty() {
        put(image, FORMER_SERVERS, serde_json::to_vec(&former).expect("the keys are strings").into());
    }
    if !discovery_ids.is_empty() {
        put(image, FORMER_DISCOVERY_IDS, serde_json::to_vec(&discovery_ids).expect("they are strings").into());
    }
    if let Some(generation) = copy_since {
        put(image, COPY, generation.to_string().into());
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

    #[test]
    fn chain_of_restores_stays_behind_a_later_restore_of_the_first_snapshot() {
        const NOW: u64 = 1_800_000_000_000;
        let original = Counters { revision: 7, generation: 0 };
        let chained = original.next(Counters::default(), NOW).next(Counters::default(), NOW + 10_000);
        assert!(original.next(Counters::default(), NOW + 20_000).revision > chained.revision + 100_000);
    }
}
