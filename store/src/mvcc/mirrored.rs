//! Applies changes that an external etcd has already decided and numbered. Pure.

use std::sync::Arc;

use super::{Change, Position, State, StateImage};
use crate::{Batch, Event, EventKind, KeyValue, Revision, Size, external::keys};

/// An event of etcd. A deletion has only its key and `mod_revision`.
pub struct MirroredEvent {
    pub kind: EventKind,
    pub kv: Arc<KeyValue>,
}

impl State {
    /// Creates the state of the keys and leases that etcd had at `revision`.
    pub fn mirrored(mut image: StateImage, revision: Revision) -> State {
        image.base.revision = revision;
        image.base.position = position_at(revision);
        State::new(image)
    }

    /// Applies all events of one revision. Returns `None` if there are none.
    pub fn apply_mirrored(&mut self, mirrored: &[MirroredEvent], timestamp_ms: u64) -> Option<Arc<Batch>> {
        let revision = mirrored.first()?.kv.mod_revision;
        let (position, mut events) = (position_at(revision), Vec::with_capacity(mirrored.len()));
        (self.revision, self.position) = (revision, position);
        for MirroredEvent { kind, kv } in mirrored {
            if *kind == EventKind::Put {
                events.push(self.insert_mirrored(kv, timestamp_ms));
            } else if let Some(deleted) = self.map.get(&kv.key).cloned() {
                self.delete(&deleted, revision, &mut events);
                if let Some((id, _)) = keys::parse_lease(&deleted) {
                    self.leases.remove(&id);
                }
            }
        }
        let batch = Some(Arc::new(Batch { revision, events }));
        // The base's leases matter only to checkpoints, and a mirror has none.
        self.record(Change { position, revision, timestamp_ms, batch: batch.clone(), lease: None, members: None });
        batch
    }

    fn insert_mirrored(&mut self, kv: &Arc<KeyValue>, timestamp_ms: u64) -> Event {
        if let Some((id, ttl_ms)) = keys::parse_lease(kv) {
            let lease = self.leases.entry(id).or_default();
            (lease.ttl_ms, lease.renewed_at) = (ttl_ms, timestamp_ms);
        } else if kv.key == keys::COMPACTION
            && let Some(revision) = keys::parse_number(kv)
        {
            self.compact(revision);
        }
        let previous = self.map.insert(kv.clone());
        self.size += Size::of(kv);
        self.size -= previous.as_deref().map(Size::of).unwrap_or_default();
        self.detach(previous.as_deref());
        if let Some(lease) = kv.lease.and_then(|id| self.leases.get_mut(&id)) {
            lease.keys.insert(kv.key.clone());
        }
        Event { kind: EventKind::Put, kv: kv.clone(), previous }
    }
}

/// A mirror has no log. This is where the log of an embedded store starts if it is restored from the mirror's snapshot.
fn position_at(revision: Revision) -> Position {
    Position { index: revision, term: 1 }
}
