//! Deduplicates concurrent pulls of the same image.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;

use super::{Image, ImageError, PullSecret};

/// Pull progress in compressed bytes. The total is zero until the manifest is fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

#[derive(Default)]
pub(super) struct ProgressCounter {
    pub done: AtomicU64,
    pub total: AtomicU64,
}

type Pull = BoxFuture<'static, Result<Image, ImageError>>;

/// Image and credentials. Pulls with different credentials are not shared, so no pod benefits from another's secret.
pub(super) type Key = (String, Option<PullSecret>);

/// An in-flight pull and its progress.
type InflightPull = (WeakShared<Pull>, Arc<ProgressCounter>);

/// In-flight pulls. Their waiters own them: a pull without waiters is cancelled.
#[derive(Default)]
pub(super) struct Pulls {
    running: Mutex<HashMap<Key, InflightPull>>,
}

impl Pulls {
    /// Joins the matching in-flight pull, or starts one with `begin`.
    pub fn join(&self, key: Key, begin: impl FnOnce(Arc<ProgressCounter>) -> Pull) -> Shared<Pull> {
        let mut running = self.running.lock();
        running.retain(|_, (pull, _)| pull.upgrade().is_some());
        if let Some(shared) = running.get(&key).and_then(|(pull, _)| pull.upgrade()) {
            return shared;
        }
        let counter = Arc::<ProgressCounter>::default();
        let shared = begin(Arc::clone(&counter)).shared();
        if let Some(weak) = shared.downgrade() {
            running.insert(key, (weak, counter));
        }
        shared
    }

    /// Returns the progress of the furthest pull of an image.
    pub fn progress(&self, image: &str) -> Option<Progress> {
        let running = self.running.lock();
        let matching = running.iter().filter(|((name, _), (pull, _))| name == image && pull.upgrade().is_some());
        let read = |counter: &ProgressCounter| Progress {
            done: counter.done.load(Ordering::Relaxed),
            total: counter.total.load(Ordering::Relaxed),
        };
        matching.map(|(_, (_, counter))| read(counter)).max_by_key(|progress| progress.done)
    }
}
