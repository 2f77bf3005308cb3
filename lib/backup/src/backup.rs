//! Describes backups, and selects among them. Pure.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use rustic_core::TreeId;

use crate::{Error, MissingVolume, Result, Volumes, order::Position};

/// As restic prints IDs.
const SHORT_ID_LENGTH: usize = 8;
/// Clocks that differ by less are not considered wrong.
pub(crate) const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

#[derive(Debug, Clone, Default)]
pub struct NewBackup {
    pub cluster: String,
    pub time: Timestamp,
    /// Only scheduled backups expire.
    pub scheduled: bool,
    /// Takes no file from an earlier backup.
    pub reads_all: bool,
}

/// The state of the store that a backup has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreVersion {
    /// A restore increases it, so it tells a copy of a cluster from the original.
    pub generation: u64,
    /// Whether the cluster was restored beside its running original.
    pub is_copy: bool,
    /// Orders backups that ran at the same time.
    pub revision: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backup {
    pub id: String,
    /// The ID that it had before restic wrote it again, as `restic tag` and `restic copy` do.
    pub(crate) original: Option<String>,
    pub cluster: String,
    pub time: Timestamp,
    pub scheduled: bool,
    pub files: u64,
    pub bytes: u64,
    /// The compressed size of the data that no earlier backup had.
    pub added_bytes: u64,
    pub incomplete: bool,
    /// `None` for a backup whose description does not list them.
    pub(crate) volumes: Option<Volumes>,
    pub(crate) position: Option<Position>,
    /// It has lost its sequence number, and its time and its revision put it in different places.
    pub(crate) is_order_unclear: bool,
    /// restic has written it again, and its description does not show that its files are still the same.
    pub may_be_rewritten: bool,
    pub(crate) tree: TreeId,
}

impl Backup {
    pub fn short_id(&self) -> &str {
        shorten(&self.id)
    }

    /// Equal for all snapshot files of one backup.
    pub(crate) fn first_id(&self) -> &str {
        self.original.as_deref().unwrap_or(&self.id)
    }

    pub(crate) fn sequence(&self) -> Option<u64> {
        self.position.as_ref()?.sequence
    }

    /// See [`StoreVersion::generation`]. `None` for a backup without a position.
    pub fn generation(&self) -> Option<u64> {
        self.position.as_ref().map(|position| position.store.generation)
    }

    pub fn missing_volumes(&self) -> &[MissingVolume] {
        self.volumes.as_ref().map_or(&[], |volumes| &volumes.missing)
    }

    /// Whether the backup says that it has the data of a PersistentVolume.
    pub fn is_known_to_have(&self, volume: &str) -> bool {
        self.volumes.is_some() && self.may_have(volume)
    }

    /// Whether the backup has the data of a PersistentVolume, or does not say.
    pub fn may_have(&self, volume: &str) -> bool {
        self.volumes.as_ref().is_none_or(|volumes| volumes.saved.iter().any(|saved| saved == volume))
    }

    /// See [`StoreVersion::is_copy`].
    pub fn is_of_copy(&self) -> bool {
        self.position.as_ref().is_some_and(|position| position.store.is_copy)
    }

    /// Returns the names of the volumes whose data a restore takes from earlier backups.
    fn unsaved_names(&self) -> impl Iterator<Item = &str> {
        let deleted = self.volumes.iter().flat_map(|volumes| &volumes.deleted).map(String::as_str);
        self.missing_volumes().iter().flat_map(MissingVolume::names).chain(deleted)
    }
}

/// How many scheduled backups stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    pub last: usize,
    /// The number of earlier weeks whose last backup stays.
    pub weekly: usize,
    /// The number of earlier months whose last backup stays.
    pub monthly: usize,
}

impl Retention {
    pub fn last(count: usize) -> Retention {
        Retention { last: count, weekly: 0, monthly: 0 }
    }
}

#[derive(Debug, Default)]
pub struct Listing {
    /// In the order in which they were made, whatever their times.
    pub backups: Vec<Backup>,
    /// The IDs of the backups whose description cannot be read.
    pub damaged: Vec<String>,
}

impl Listing {
    /// Finds a backup by the start of its ID, or else the latest one of `cluster`, or of the only cluster.
    pub fn find(&self, id: Option<&str>, cluster: Option<&str>) -> Result<&Backup> {
        id.map_or_else(|| self.latest(cluster), |id| self.by_id(id))
    }

    /// Whether the ID of any backup, also of a damaged one, starts like this.
    pub fn has_prefix(&self, prefix: &str) -> bool {
        let ids = self.backups.iter().flat_map(|backup| [backup.id.as_str(), backup.first_id()]);
        ids.chain(self.damaged.iter().map(String::as_str)).any(|id| id.starts_with(prefix))
    }

    pub(crate) fn by_id(&self, prefix: &str) -> Result<&Backup> {
        let matches = |id: &str| !prefix.is_empty() && id.starts_with(prefix);
        if let Some(id) = self.damaged.iter().find(|id| matches(id)) {
            return Err(Error::corrupt(format!("snapshots/{id}")));
        }
        let mut found = Vec::from_iter(self.backups.iter().filter(|backup| matches(&backup.id)));
        if found.is_empty() {
            found.extend(self.backups.iter().filter(|backup| matches(backup.first_id())));
        }
        match found[..] {
            [backup] => Ok(backup),
            [] => Err(needs_id(&format!("there is no backup {prefix:?}"))),
            _ => Err(needs_id(&format!("several backups start with {prefix:?}"))),
        }
    }

    pub(crate) fn latest(&self, cluster: Option<&str>) -> Result<&Backup> {
        if let Some(id) = self.damaged.first() {
            return Err(needs_id(&format!("backup {id} is damaged, and may be the latest")));
        }
        if self.backups.is_empty() {
            return Err(Error::Invalid("the repository has no backups".to_owned()));
        }
        if cluster.is_none() && BTreeSet::from_iter(self.backups.iter().map(|backup| &backup.cluster)).len() > 1 {
            return Err(needs_id("the repository has backups of several clusters"));
        }
        let latest = self.backups.iter().rfind(|backup| cluster.is_none_or(|cluster| backup.cluster == cluster));
        let latest = latest.ok_or_else(|| needs_id("the repository has only backups of other clusters"))?;
        if latest.is_order_unclear {
            let id = latest.short_id();
            return Err(needs_id(&format!("restic has written backup {id} again, and it may not be the latest")));
        }
        let of_cluster = self.backups.iter().rev().filter(|backup| backup.cluster == latest.cluster);
        if latest.is_of_copy()
            && let Some(original) = of_cluster.clone().find(|backup| !backup.is_of_copy())
        {
            let id = original.short_id();
            return Err(needs_id(&format!(
                "a restored copy made the latest backup, and the original's latest is {id}"
            )));
        }
        let mut generations = of_cluster.filter_map(Backup::generation).skip(1);
        if generations.next() != latest.generation() && generations.any(|it| Some(it) == latest.generation()) {
            return Err(needs_id("both the cluster and a restored copy of it have made backups lately"));
        }
        Ok(latest)
    }

    /// Fails if `latest` may be the last only because it has no position, and was made under a fast clock.
    pub fn check_date(&self, latest: &Backup, now: Timestamp) -> Result<()> {
        let is_future = |backup: &Backup| backup.time.duration_since(now) > MAX_CLOCK_SKEW;
        let mut ordered_by_time = self.before(latest).take_while(|backup| backup.position.is_none());
        if latest.position.is_none() && is_future(latest) && ordered_by_time.any(|backup| !is_future(backup)) {
            let id = latest.short_id();
            return Err(needs_id(&format!("backup {id} is dated in the future, and may not be the latest")));
        }
        Ok(())
    }

    /// Returns the backups of a backup's cluster that precede it, the newest first. Those of its copies are left out.
    pub fn before<'a>(&'a self, backup: &'a Backup) -> impl Iterator<Item = &'a Backup> {
        let from_backup = self.backups.iter().rev().skip_while(move |it| it.id != backup.id);
        let max_generation = Some(backup.generation().unwrap_or(u64::MAX));
        from_backup
            .skip(1)
            .filter(move |it| it.cluster == backup.cluster && it.generation() <= max_generation)
            .filter(move |it| !it.is_of_copy() || it.generation() == backup.generation())
    }

    /// Returns the scheduled backups of `latest`'s cluster and generation that precede it, except for these:
    ///
    /// - the newest `keep.last`, and for each volume that one of them lacks, the newest earlier backup that has it
    /// - the newest `keep.last` complete ones
    /// - the last one, and the last complete one, of each of the earlier weeks and months that `keep` asks for
    /// - those whose place in the order is unclear
    ///
    /// A restored volume keeps a backup for each of its names: the former one may still belong to another claim.
    ///
    /// A restored cluster cannot know whether its original still runs. So backups that name no generation expire only
    /// in a cluster that was never restored.
    pub(crate) fn expired<'a>(&'a self, latest: &'a Backup, keep: Retention) -> Vec<&'a Backup> {
        let generation = |backup: &Backup| backup.generation().unwrap_or(0);
        let may_expire = |it: &&Backup| it.scheduled && !it.is_order_unclear && generation(it) == generation(latest);
        let others = Vec::from_iter(self.before(latest).filter(may_expire));
        let mut newest_first = Vec::from_iter([latest].into_iter().chain(others.iter().copied()));
        newest_first.dedup_by(|a, b| a.first_id() == b.first_id());
        let complete = Vec::from_iter(newest_first.iter().copied().filter(|backup| !backup.incomplete));
        let mut kept = Vec::new();
        for backups in [&newest_first, &complete] {
            kept.extend(backups.iter().copied().take(keep.last));
            kept.extend(last_of_each(week, backups, latest).take(keep.weekly));
            kept.extend(last_of_each(month, backups, latest).take(keep.monthly));
        }
        for (position, backup) in newest_first.iter().enumerate().take(keep.last) {
            for name in backup.unsaved_names() {
                kept.extend(newest_first[position + 1..].iter().copied().find(|earlier| earlier.may_have(name)));
            }
        }
        let kept = BTreeSet::from_iter(kept.into_iter().map(Backup::first_id));
        others.into_iter().filter(|backup| !kept.contains(backup.first_id())).collect()
    }
}

/// A year, and a week or a month of it.
type Period = (i16, i8);

/// Returns the last backup of each period but that of `latest`. Periods are counted in the order of the backups, and
/// only if they have one. So a jump of the clock adds one period, however far it goes.
fn last_of_each<'a>(
    period: fn(&Backup) -> Period,
    newest_first: &[&'a Backup],
    latest: &Backup,
) -> impl Iterator<Item = &'a Backup> {
    let mut seen = BTreeSet::from([period(latest)]);
    newest_first.iter().copied().filter(move |backup| seen.insert(period(backup)))
}

fn week(backup: &Backup) -> Period {
    let date = TimeZone::UTC.to_datetime(backup.time).iso_week_date();
    (date.year(), date.week())
}

fn month(backup: &Backup) -> Period {
    let date = TimeZone::UTC.to_datetime(backup.time);
    (date.year(), date.month())
}

pub(crate) fn shorten(id: &str) -> &str {
    id.get(..SHORT_ID_LENGTH).unwrap_or(id)
}

fn needs_id(problem: &str) -> Error {
    Error::Invalid(format!("{problem}: choose an ID from `minik8s backup ls`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of an ID is its cluster. `a0` is a manual backup.
    fn listing() -> Listing {
        let backup = |id: &str| Backup {
            id: id.to_owned(),
            cluster: id[..1].to_owned(),
            scheduled: id != "a0",
            ..Backup::default()
        };
        Listing { backups: ["a0", "b1", "a1", "a2", "a3", "b2"].map(backup).into(), damaged: Vec::new() }
    }

    #[test]
    fn ambiguous_selection_is_refused() {
        let mut listing = listing();
        assert_eq!(listing.latest(Some("a")).unwrap().id, "a3");
        assert!(listing.latest(None).is_err() && listing.latest(Some("c")).is_err());
        assert!(["", "a", "c"].iter().all(|id| listing.by_id(id).is_err()));
        listing.damaged.push("a4".to_owned());
        assert!(listing.latest(Some("a")).is_err() && listing.by_id("a3").is_ok());
    }

    /// Each digit is the generation of a scheduled backup, and `-` is one without a position. They are a day apart.
    fn history(generations: &str) -> Listing {
        let backups = generations.chars().zip(0..).map(|(generation, day): (char, i64)| Backup {
            id: day.to_string(),
            time: Timestamp::constant(day * 86_400, 0),
            scheduled: true,
            position: generation.to_digit(10).map(|it| Position {
                store: StoreVersion { generation: it.into(), ..StoreVersion::default() },
                ..Position::default()
            }),
            ..Backup::default()
        });
        Listing { backups: backups.collect(), damaged: Vec::new() }
    }

    #[test]
    fn copy_and_original_expire_only_their_own_backups() {
        for (generations, expected) in [("-0011", "3"), ("-0110", "1 0"), ("--1", ""), ("112", "")] {
            let listing = history(generations);
            let expired = listing.expired(listing.backups.last().unwrap(), Retention::last(1));
            assert_eq!(Vec::from_iter(expired.into_iter().map(Backup::short_id)).join(" "), expected, "{generations}");
        }
    }

    #[test]
    fn latest_is_ambiguous_while_a_copy_and_its_original_alternate() {
        for (generations, is_clear) in [("001", true), ("010", false), ("0101", false), ("0100", true), ("1-1", true)] {
            assert_eq!(history(generations).latest(None).is_ok(), is_clear, "{generations}");
        }
    }

    #[test]
    fn future_date_matters_only_where_it_decides_the_order() {
        for (generations, today, is_clear) in [("--", 0, false), ("--", 1, true), ("--", -9, true), ("-0", 0, true)] {
            let listing = history(generations);
            let checked = listing.check_date(&listing.backups[1], Timestamp::constant(today * 86_400, 0));
            assert_eq!(checked.is_ok(), is_clear, "{generations} {today}");
        }
    }

    /// Each letter of a run is a volume: in lower case if it was saved, and in upper case if it is missing. The
    /// volume `r` was restored from `o`, and `-` means that `d` was deleted during the run.
    fn retained_after(runs: &str, keep: usize) -> String {
        let mut listing = Listing::default();
        for (index, run) in runs.split(' ').enumerate() {
            let saved = run.matches(char::is_lowercase).map(str::to_owned).collect();
            let missing = |name: &str| MissingVolume {
                volume: name.to_lowercase(),
                restored_from: (name == "R").then(|| "o".to_owned()),
                ..MissingVolume::default()
            };
            let missing = Vec::from_iter(run.matches(char::is_uppercase).map(missing));
            let latest = Backup {
                id: index.to_string(),
                scheduled: true,
                incomplete: !missing.is_empty(),
                volumes: Some(Volumes { saved, missing, deleted: run.matches('-').map(|_| "d".to_owned()).collect() }),
                ..Backup::default()
            };
            listing.backups.push(latest.clone());
            let expired = Vec::from_iter(listing.expired(&latest, Retention::last(keep)).into_iter().cloned());
            listing.backups.retain(|backup| !expired.contains(backup));
        }
        Vec::from_iter(listing.backups.iter().map(Backup::short_id)).join(" ")
    }

    #[test]
    fn incomplete_backups_expire_but_displace_no_complete_one_and_no_last_copy() {
        for (runs, expected) in [
            ("ab ab aB aB aB aB aB", "0 1 5 6"),
            ("aB aB aB aB aB", "3 4"),
            ("ab aB aB ab ab", "3 4"),
            // The last copy of `c` is in an incomplete backup, which stays until `c` is saved again or deleted.
            ("ab aBc aBc aBC aBC aBC aBC", "0 2 5 6"),
            ("ab aBc aBC aBC aBC aBc", "0 1 4 5"),
            ("ab aBc aBC aBC aBC aB aB", "0 5 6"),
        ] {
            assert_eq!(retained_after(runs, 2), expected, "{runs}");
        }
    }

    #[test]
    fn restored_volume_keeps_the_last_copy_under_its_former_name() {
        for (runs, expected) in [
            ("oB oB RB RB RB RB", "1 4 5"),
            ("oB RB RB rB rB", "3 4"),
            // `o` still exists, and its backups do not replace the last copy of `r`.
            ("orB oRB oRB oRB oRB oRB", "0 3 4 5"),
        ] {
            assert_eq!(retained_after(runs, 2), expected, "{runs}");
        }
    }

    #[test]
    fn only_scheduled_backups_of_the_cluster_expire() {
        let listing = listing();
        for (latest, keep, expected) in [("a3", 3, ""), ("a3", 2, "a1"), ("a3", 1, "a2 a1"), ("a2", 1, "a1")] {
            let expired = listing.expired(listing.by_id(latest).unwrap(), Retention::last(keep));
            assert_eq!(Vec::from_iter(expired.iter().map(|backup| backup.short_id())).join(" "), expected);
        }
    }

    #[test]
    fn volume_deleted_during_a_backup_keeps_its_last_copy_as_long_as_that_backup() {
        assert_eq!(retained_after("ad ad a-", 1), "1 2");
        assert_eq!(retained_after("ad ad a- a", 1), "3");
    }

    /// Backs up on each day, counted from 1970-01-01, which is a Thursday. Returns the days that stay.
    fn retained_days(days: impl Iterator<Item = i64>, first_incomplete: i64) -> Vec<i64> {
        let mut listing = Listing::default();
        for (index, day) in days.enumerate() {
            let latest = Backup {
                id: index.to_string(),
                time: Timestamp::constant(day * 86_400, 0),
                scheduled: true,
                incomplete: day >= first_incomplete,
                ..Backup::default()
            };
            listing.backups.push(latest.clone());
            let keep = Retention { last: 2, weekly: 2, monthly: 2 };
            let expired = Vec::from_iter(listing.expired(&latest, keep).into_iter().cloned());
            listing.backups.retain(|backup| !expired.contains(backup));
        }
        listing.backups.iter().map(|backup| backup.time.as_second() / 86_400).collect()
    }

    #[test]
    fn last_backups_of_weeks_and_months_stay() {
        assert_eq!(retained_days(0..120, i64::MAX), [58, 89, 108, 115, 118, 119]);
        assert_eq!(retained_days(0..120, 40), [30, 38, 39, 58, 89, 108, 115, 118, 119]);
    }

    #[test]
    fn jump_of_the_clock_costs_one_week_and_one_month() {
        for day in [9000, -9000] {
            assert_eq!(retained_days((0..120).chain([day]), i64::MAX), [89, 115, 119, day]);
        }
    }

    #[test]
    fn backup_that_restic_has_duplicated_counts_once() {
        let mut listing = history("0000");
        listing.backups[2].original = Some("1".to_owned());
        let expired = |keep| listing.expired(&listing.backups[3], Retention::last(keep)).len();
        assert_eq!([expired(3), expired(2), expired(1)], [0, 1, 3]);
    }

    #[test]
    fn backup_whose_place_is_unclear_neither_expires_nor_is_the_latest() {
        let mut listing = history("000");
        listing.backups[0].is_order_unclear = true;
        assert_eq!(listing.expired(&listing.backups[2], Retention::last(1)), [&listing.backups[1]]);
        listing.backups[2].is_order_unclear = true;
        assert!(listing.latest(None).is_err());
    }

    #[test]
    fn backups_of_a_copy_do_not_pass_for_the_originals() {
        for (generations, is_clear, before) in
            [("001", false, "1 0"), ("-1", false, "0"), ("11", true, "0"), ("012", true, "0")]
        {
            let mut listing = history(generations);
            for position in listing.backups.iter_mut().filter_map(|backup| backup.position.as_mut()) {
                position.store.is_copy = position.store.generation == 1;
            }
            assert_eq!(listing.latest(None).is_ok(), is_clear, "{generations}");
            let earlier = listing.before(listing.backups.last().unwrap());
            assert_eq!(Vec::from_iter(earlier.map(Backup::short_id)).join(" "), before, "{generations}");
        }
    }
}
