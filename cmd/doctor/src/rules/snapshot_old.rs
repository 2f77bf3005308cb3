//! Scheduled snapshots have stopped.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::Time,
};

/// The default of `--snapshot-interval`. A longer interval shows in the gaps between snapshots.
const DEFAULT_INTERVAL_SECONDS: i64 = 12 * 3600;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    let Some(newest) = servers.snapshot_times.last().copied().map(Time) else { return };
    let shortest_gap = servers.snapshot_times.windows(2).map(|pair| pair[1] - pair[0]).min().unwrap_or(0);
    if index.age(newest) > 2 * shortest_gap.max(DEFAULT_INTERVAL_SECONDS) {
        let problem =
            Problem::new(servers.id(), format!("The newest scheduled snapshot is {} old", index.elapsed(newest)));
        let hint = "Check --snapshot-interval, and the server's log for \"failed to take a snapshot\"";
        diagnosis.report(problem.warning().evidence(hint).next("minik8s snapshot save backup.snapshot"));
    }
}
