//! Tests a scheduled backup, as far as the server's disk allows.

use std::{path::Path, sync::Arc};

use backup::{Backup, Repository};
use nix::sys::statvfs::statvfs;
use reporting::{Reporter, Result};

use crate::backup::restore::{rehearsal, source::Source};

const SCRATCH_DIR: &str = "/var/tmp";
/// This much of the disk stays free, which is well above the default thresholds for evictions.
const RESERVED_PERCENT: u64 = 20;

pub struct Rehearsal {
    pub repository: Arc<Repository>,
    pub backup: Backup,
}

impl Rehearsal {
    /// Returns the message for an event. Blocks.
    pub fn run(self) -> Result<String> {
        let id = self.backup.short_id();
        if let Some(reason) = obstacle(&self.backup) {
            let verification = self.repository.verify(Some(&self.backup))?;
            verification.backups.into_iter().find_map(|(_, damage)| damage).map_or(Ok(()), Err)?;
            return Ok(format!("Read and checked all data of backup {id}, without restoring it: {reason}"));
        }
        // The server's runtime would wait for a repository that does not respond before it stops.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let reporter = Reporter::to_log();
        let source = Source::open(&self.repository, Some(&self.backup.id), None, &reporter)?;
        let rehearsed = runtime.block_on(rehearsal::run_on(source, Some(SCRATCH_DIR.into()), &reporter))?;
        rehearsed.outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?;
        Ok(format!("Restored backup {id} into a scratch directory, and checked it"))
    }
}

/// Returns why the backup can only be read.
fn obstacle(backup: &Backup) -> Option<String> {
    let has_room = statvfs(Path::new(SCRATCH_DIR)).is_ok_and(|disk| {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        fits(backup.bytes, bytes(disk.blocks_available()), bytes(disk.blocks()))
    });
    if backup.incomplete {
        Some("it is incomplete".to_owned())
    } else if !node::preflight::is_root() {
        Some("the server does not run as root".to_owned())
    } else if !has_room {
        Some(format!("{SCRATCH_DIR} has too little free space"))
    } else {
        None
    }
}

/// No volume is larger than the whole backup.
fn fits(backup_bytes: u64, free_bytes: u64, disk_bytes: u64) -> bool {
    backup_bytes <= free_bytes.saturating_sub(disk_bytes / 100 * RESERVED_PERCENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rehearsal_leaves_a_fifth_of_the_disk_free() {
        assert!(fits(300, 500, 1000) && !fits(301, 500, 1000) && !fits(1, 100, 1000));
    }
}
