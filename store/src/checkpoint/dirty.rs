//! Tracks the keys that have changed since the last checkpoint in the base, the state just before the history of
//! recent revisions (see `mvcc`).

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{EventKind, KeyValue, mvcc::Change};

/// Limits on the tracked changes, which keep old values in memory. If more than this changes between two log
/// compactions (32 MB of log or more), incremental checkpoints could not keep up anyway.
const MAX_KEYS: usize = 16 << 10;
const MAX_BYTES: usize = 8 << 20;

/// The changed keys, or `None` after an overflow, which requires a full rewrite.
#[derive(Debug)]
pub struct DirtyKeys(Option<Keys>);

#[derive(Debug, Default)]
struct Keys {
    changed: BTreeMap<Bytes, KeyChange>,
    bytes: usize,
}

/// A key's record at the last checkpoint and now, where it exists.
#[derive(Debug)]
pub struct KeyChange {
    pub before: Option<Arc<KeyValue>>,
    pub current: Option<Arc<KeyValue>>,
}

impl Default for DirtyKeys {
    fn default() -> DirtyKeys {
        DirtyKeys(Some(Keys::default()))
    }
}

impl DirtyKeys {
    pub fn record(&mut self, changes: &[Change]) {
        let Some(keys) = &mut self.0 else { return };
        for event in changes.iter().filter_map(|change| change.batch.as_ref()).flat_map(|batch| &batch.events) {
            let current = (event.kind == EventKind::Put).then(|| event.kv.clone());
            keys.bytes += value_len(current.as_ref());
            match keys.changed.get_mut(&event.kv.key) {
                Some(changed) => keys.bytes -= value_len(std::mem::replace(&mut changed.current, current).as_ref()),
                None => {
                    let before = event.previous.clone();
                    keys.bytes += event.kv.key.len() + value_len(before.as_ref());
                    keys.changed.insert(event.kv.key.clone(), KeyChange { before, current });
                }
            }
        }
        if keys.changed.len() >= MAX_KEYS || keys.bytes >= utils::memory::fit(MAX_BYTES) {
            self.0 = None;
        }
    }

    /// Returns the changed keys, or `None` after an overflow.
    pub fn into_keys(self) -> Option<BTreeMap<Bytes, KeyChange>> {
        self.0.map(|keys| keys.changed)
    }
}

fn value_len(kv: Option<&Arc<KeyValue>>) -> usize {
    kv.map_or(0, |kv| kv.value.len())
}
