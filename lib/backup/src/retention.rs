//! Deletes expired backups, and the data that no backup uses.

use jiff::{SignedDuration, Timestamp};

use crate::{Backup, Error, Repository, Result, Retention, lock::Mode, prune::Prune, session::CONFIG};

/// How long an unused pack stays. Readers take no lock, and may still have an index that refers to it.
const GRACE: SignedDuration = SignedDuration::from_hours(12);

impl Repository {
    /// Deletes the scheduled backups of `latest`'s cluster that have expired, and prunes the repository.
    #[allow(clippy::disallowed_methods, reason = "other processes date packs by the real clock")]
    pub fn retain(&self, latest: &Backup, keep: Retention) -> Result<()> {
        for backup in self.list()?.expired(latest, keep) {
            self.delete(&backup.id)?;
        }
        if !self.prune(GRACE, Timestamp::now())? {
            tracing::info!("the repository {} is in use; pruning it after the next backup", self.storage);
        }
        Ok(())
    }

    /// Deletes a backup by its full ID. Its data stays until a prune.
    pub fn delete(&self, id: &str) -> Result<()> {
        self.storage.delete(&format!("snapshots/{id}"))
    }

    /// Frees unused space without delay, so a restore that is running may have to be repeated. Returns false if another
    /// process holds a lock.
    #[allow(clippy::disallowed_methods, reason = "other processes date packs by the real clock")]
    pub fn prune_now(&self) -> Result<bool> {
        // The first marks the packs, and the second deletes them.
        Ok(self.prune(SignedDuration::ZERO, Timestamp::now())? && self.prune(SignedDuration::ZERO, Timestamp::now())?)
    }

    /// Marks unused packs, and deletes those that an earlier prune marked at least `grace` ago. Returns false, and does
    /// nothing, while a backup is being written: that may rely on data that no finished backup uses.
    pub(crate) fn prune(&self, grace: SignedDuration, now: Timestamp) -> Result<bool> {
        let Some(lock) = self.try_lock(Mode::Exclusive)? else { return Ok(false) };
        let (session, config) = self.session(Some(&lock))?;
        let compression = config.zstd().map_err(|_| Error::invalid(CONFIG))?;
        Prune { session: &session, master_key: &self.master_key, compression, grace, now }.run()?;
        Ok(true)
    }
}
