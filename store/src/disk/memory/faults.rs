//! Fault injection for the in-memory disk.

use std::{path::Path, sync::Arc};

use fastrand::Rng;
use parking_lot::Mutex;

use super::{Contents, Inner, MemoryDisk, write};

/// The unit that a real disk writes atomically.
const SECTOR_BYTES: usize = 512;

impl MemoryDisk {
    /// Lets `operations` more mutations succeed, and fails all later ones.
    pub fn fail_after(&self, operations: u64) {
        self.0.lock().fail_after = Some(operations);
    }

    /// Whether a failure is scheduled or has occurred.
    pub fn is_failing(&self) -> bool {
        self.0.lock().fail_after.is_some()
    }

    /// Makes syncs report success without persisting anything.
    pub fn ignore_syncs(&self) {
        self.0.lock().ignores_syncs = true;
    }

    /// Limits the capacity to the current usage, or removes that limit.
    pub fn set_full(&self, is_full: bool) {
        let mut inner = self.0.lock();
        inner.capacity = is_full.then(|| inner.used());
    }

    /// Returns the number of mutating operations so far.
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Returns a possible state after a power cut. `seed` decides whether each unsynced write is lost, kept or torn.
    pub fn after_power_cut(&self, seed: u64) -> MemoryDisk {
        let inner = self.0.lock();
        let mut rng = Rng::with_seed(seed);
        let names = if rng.bool() { &inner.durable_names } else { &inner.names };
        let contents = inner.contents.iter().map(|(&inode, contents)| (inode, contents.torn(&mut rng))).collect();
        let inner = Inner {
            names: names.clone(),
            durable_names: names.clone(),
            contents,
            next_inode: inner.next_inode,
            fail_after: None,
            ignores_syncs: false,
            capacity: None,
            operations: 0,
        };
        MemoryDisk(Arc::new(Mutex::new(inner)))
    }

    /// Corrupts a file's contents.
    pub fn damage(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut inner = self.0.lock();
        if let Some(contents) = inner.names.get(path).copied().and_then(|inode| inner.contents.get_mut(&inode)) {
            change(&mut contents.current);
            contents.durable = contents.current.clone();
        }
    }
}

impl Contents {
    fn torn(&self, rng: &mut Rng) -> Contents {
        let mut surviving = self.durable.clone();
        for (offset, bytes) in &self.unsynced {
            match rng.u64(..3) {
                0 => {}
                1 => write(&mut surviving, *offset, bytes),
                _ => {
                    // Each sector is written or lost independently.
                    let mut start = 0;
                    while start < bytes.len() {
                        let end =
                            bytes.len().min((offset + start) / SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES - offset);
                        if rng.bool() {
                            write(&mut surviving, offset + start, &bytes[start..end]);
                        }
                        start = end;
                    }
                }
            }
        }
        Contents { current: surviving.clone(), durable: surviving, unsynced: Vec::new() }
    }
}
