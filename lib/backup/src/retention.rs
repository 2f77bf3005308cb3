//! Deletes expired backups, and the data that no backup uses.

use jiff::{Span, Timestamp};
use rustic_core::{
    LimitOption, PruneOptions, RusticResult,
    repofile::{BlobType, IndexFile},
};

use crate::{
    Backup, Repository, Result, Retention,
    backup::MAX_CLOCK_SKEW,
    collision::{EMPTY_TREE, store_empty_tree_as_both_types},
    lock::Mode,
    repository::Library,
    session::hash,
};

/// How long an unused pack stays. Readers take no lock, and may still have an index that refers to it.
const GRACE_HOURS: i64 = 12;
/// Scattered changes leave a little unused data in every pack. Removing all of it would upload everything again.
const MAX_UNUSED_PERCENT: u64 = 20;
const MAX_REPACK_PERCENT: u64 = 25;
/// A minimum age that every pack has, even one that is dated in the future.
const ANY_AGE_YEARS: i64 = -1000;

impl Repository {
    /// Deletes the scheduled backups of `latest`'s cluster that have expired, and prunes the repository.
    #[allow(clippy::disallowed_methods, reason = "the library dates packs by the same clock")]
    pub fn retain(&self, latest: &Backup, keep: Retention) -> Result<()> {
        for backup in self.list()?.expired(latest, keep) {
            self.delete(&backup.id)?;
        }
        if !self.prune(Span::new().hours(GRACE_HOURS), Timestamp::now())? {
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
    #[allow(clippy::disallowed_methods, reason = "the library dates packs by the same clock")]
    pub fn prune_now(&self) -> Result<bool> {
        // The first marks the packs, and the second deletes them.
        Ok(self.prune(Span::new(), Timestamp::now())? && self.prune(Span::new(), Timestamp::now())?)
    }

    /// Marks unused packs, and deletes those that an earlier prune marked at least `grace` ago. Returns false, and does
    /// nothing, while a backup is being written: that may rely on data that no finished backup uses.
    pub(crate) fn prune(&self, grace: Span, now: Timestamp) -> Result<bool> {
        let Some(lock) = self.try_lock(Mode::Exclusive)? else { return Ok(false) };
        // No damaged file is hidden here: the packs of an unread index file would look unused.
        let (session, library) = self.session(Some(&lock), Vec::new())?;
        let pruned = prune_locked(library, grace, now);
        pruned.map_err(|error| session.explain(&error, "the data of a backup"))?;
        Ok(true)
    }
}

fn prune_locked(mut library: Library, grace: Span, now: Timestamp) -> RusticResult<()> {
    let survey = Survey::of(&library)?;
    let any_age = Span::new().years(ANY_AGE_YEARS);
    // The library cannot give a mark a new date, and waiting for a wrong date could fill the storage.
    let has_future_mark = survey.last_mark.is_some_and(|time| time.duration_since(now) > MAX_CLOCK_SKEW);
    let options = PruneOptions::default()
        .keep_pack(any_age)
        .keep_delete(if has_future_mark { any_age } else { grace })
        .max_unused(LimitOption::Percentage(MAX_UNUSED_PERCENT))
        .max_repack(LimitOption::Percentage(MAX_REPACK_PERCENT));
    // The plan needs the tree, which an earlier release or an interrupted prune may have left out.
    if survey.has_empty_tree_as_chunk {
        let indexed = library.to_indexed_ids()?;
        store_empty_tree_as_both_types(&indexed)?;
        library = indexed.drop_index();
    }
    library.prune(&options, library.prune_plan(&options)?)?;
    if survey.has_empty_tree_as_chunk {
        store_empty_tree_as_both_types(&library.to_indexed_ids()?)?;
    }
    Ok(())
}

/// What a prune must know about the index beforehand.
#[derive(Default)]
struct Survey {
    last_mark: Option<Timestamp>,
    has_empty_tree_as_chunk: bool,
}

impl Survey {
    fn of(library: &Library) -> RusticResult<Survey> {
        let empty_tree = hash(EMPTY_TREE);
        let mut survey = Survey::default();
        for file in library.stream_files::<IndexFile>()? {
            let (_, index) = file?;
            survey.last_mark = index.packs_to_delete.iter().filter_map(|pack| pack.time).max().max(survey.last_mark);
            let mut blobs = index.packs.iter().chain(&index.packs_to_delete).flat_map(|pack| &pack.blobs);
            survey.has_empty_tree_as_chunk |= blobs.any(|blob| blob.tpe == BlobType::Data && *blob.id == empty_tree);
        }
        Ok(survey)
    }
}
