//! Deletes expired backups, and the data that no backup uses.

use jiff::Span;
use rustic_core::{LimitOption, PruneOptions};

use crate::{
    Backup, Repository, Result,
    lock::{Lock, Mode},
};

/// How long an unused pack stays. Readers take no lock, and may still have an index that refers to it.
const GRACE_HOURS: i64 = 12;
/// Scattered changes leave a little unused data in every pack. Removing all of it would upload everything again.
const MAX_UNUSED_PERCENT: u64 = 20;
const MAX_REPACK_PERCENT: u64 = 25;

impl Repository {
    /// Deletes the scheduled backups of `latest`'s cluster that have expired, and prunes the repository.
    pub fn retain(&self, latest: &Backup, keep: usize) -> Result<()> {
        for backup in self.list()?.expired(latest, keep) {
            self.storage.delete(&format!("snapshots/{}", backup.id))?;
        }
        if !self.prune(Span::new().hours(GRACE_HOURS))? {
            tracing::info!("the repository {} is in use; pruning it after the next backup", self.storage);
        }
        Ok(())
    }

    /// Marks unused packs, and deletes those that were marked at least `grace` ago. Returns false, and does nothing,
    /// while a backup is being written: that may rely on data that no finished backup uses.
    pub(crate) fn prune(&self, grace: Span) -> Result<bool> {
        let Some(lock) = Lock::try_acquire(&self.storage, Mode::Exclusive)? else { return Ok(false) };
        // No damaged file is hidden here: the packs of an unread index file would look unused.
        let (session, library) = self.session(Some(&lock), Vec::new())?;
        let options = PruneOptions::default()
            .keep_delete(grace)
            .max_unused(LimitOption::Percentage(MAX_UNUSED_PERCENT))
            .max_repack(LimitOption::Percentage(MAX_REPACK_PERCENT));
        let pruned = library.prune_plan(&options).and_then(|plan| library.prune(&options, plan));
        pruned.map_err(|error| session.explain(&error, "the data of a backup"))?;
        Ok(true)
    }
}
