//! Decides whether a bound claim is in no backup, for the doctor and the servers' metrics. Pure.

use super::{LastBackup, ScheduleStatus};

/// Set to `true` on a claim or a PersistentVolume, it leaves the volume out of backups.
pub const EXCLUDE_ANNOTATION: &str = "backup.minik8s.io/exclude";

/// A bound claim that is neither excluded nor ephemeral.
#[derive(Clone, Copy, Debug)]
pub struct BoundClaim {
    /// When the later of the claim and its PersistentVolume was created.
    pub created: i64,
    pub is_of_local_provisioner: bool,
}

/// Whether a claim is in a complete backup on another file system, or a schedule is about to put it in one.
pub fn is_covered(claim: BoundClaim, last: Option<&LastBackup>, schedule: Option<&ScheduleStatus>) -> bool {
    let protected_until = last.map_or(0, |last| last.protected_until.unwrap_or(last.time));
    if claim.created <= protected_until {
        return claim.is_of_local_provisioner || last.is_some_and(|last| last.protected_until.is_some());
    }
    schedule.is_some_and(|schedule| {
        let is_on_data_disk = last.is_some_and(|last| last.same_file_system_as.is_some())
            && schedule.last_success.is_some_and(|time| time > protected_until);
        let are_all_deleted = last.is_none() && schedule.last_success.is_some();
        !schedule.overdue && schedule.failures.unwrap_or(0) == 0 && !is_on_data_disk && !are_all_deleted
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_needs_a_backup_elsewhere_or_a_working_schedule() {
        let of_0_3_0 = LastBackup { time: 20, ..LastBackup::default() };
        let elsewhere = LastBackup { protected_until: Some(20), ..of_0_3_0.clone() };
        let on_data_disk = |time, protected_until| LastBackup {
            time,
            same_file_system_as: Some("node a".to_owned()),
            protected_until: Some(protected_until),
            ..LastBackup::default()
        };
        let (only_here, later_here) = (on_data_disk(20, 0), on_data_disk(40, 20));
        let working = ScheduleStatus { last_success: Some(20), failures: Some(0), ..ScheduleStatus::default() };
        let new = ScheduleStatus { last_success: None, ..working };
        let failing = ScheduleStatus { failures: Some(1), ..working };
        let overdue = ScheduleStatus { overdue: true, ..working };
        // Expected: for an old local claim, an old claim of another kind, and a claim from time 30.
        for (last, schedule, expected) in [
            (None, None, [false, false, false]),
            (None, Some(&new), [true, true, true]),
            (None, Some(&working), [false, false, false]),
            (Some(&elsewhere), None, [true, true, false]),
            (Some(&elsewhere), Some(&working), [true, true, true]),
            (Some(&elsewhere), Some(&failing), [true, true, false]),
            (Some(&elsewhere), Some(&overdue), [true, true, false]),
            (Some(&of_0_3_0), Some(&working), [true, false, true]),
            (Some(&only_here), None, [false, false, false]),
            (Some(&only_here), Some(&working), [false, false, false]),
            (Some(&later_here), None, [true, true, false]),
            (Some(&later_here), Some(&working), [true, true, true]),
        ] {
            let covered = [(10, true), (10, false), (30, true)].map(|(created, is_of_local_provisioner)| {
                is_covered(BoundClaim { created, is_of_local_provisioner }, last, schedule)
            });
            assert_eq!(covered, expected, "{last:?} {schedule:?}");
        }
    }

    #[test]
    fn record_keeps_its_fields_and_may_lack_the_new_ones() {
        let of_0_3_0 = LastBackup { time: 20, id: "ab".into(), repository: "/r".into(), ..LastBackup::default() };
        let same_file_system_as = Some("node a".to_owned());
        let on_data_disk = LastBackup { same_file_system_as, protected_until: Some(0), ..of_0_3_0.clone() };
        let protected =
            LastBackup { protected_until: Some(10), protected_in: Some("/u".into()), ..on_data_disk.clone() };
        for last in [of_0_3_0, on_data_disk, protected, LastBackup::default()] {
            assert_eq!(LastBackup::from_config_map(&last.to_config_map()), Some(last));
        }
    }
}
