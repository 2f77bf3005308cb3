//! Restores, both those that are needed and those that are a mistake.

use std::{fs, os::unix::fs::FileExt, path::Path};

use anyhow::{Result, ensure};

use super::{moves::reconcile_after_restore, overlaps::interrupt_soon};
use crate::operator::{
    jobs::Job,
    ledger::RestorePoint,
    machine::{erase_disk, remove},
    run::{Operator, SERVERS, next_server},
    volumes::{IDLE, JOURNALS},
};

const ROLLBACK_WARNING: &str = "discards all changes";

/// Tries to repair one server with restores. The others have a quorum, so the ledger stays, whatever the commands say.
pub fn one_server(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let backup = operator.any_restore_point(RestorePoint::is_backup)?.restore_command();
    let snapshot = operator.any_restore_point(|point| !point.is_backup())?.restore_command();
    let mut commands = [format!("{backup} --in-place"), format!("{snapshot} --in-place"), backup, snapshot];
    operator.rng.shuffle(&mut commands);

    let server = &mut operator.machines[index];
    server.stop()?;
    match operator.rng.usize(..4) {
        0 => server.note("keeps its store"),
        1 => {
            server.note("damage the store");
            damage(&server.data_dir.join("store"))?;
        }
        2 => {
            server.note("delete the store");
            remove(&server.data_dir.join("store"))?;
        }
        _ => {
            server.note("erase the disk");
            erase_disk(&server.data_dir)?;
            // The manual's step for a lost disk.
            operator.configure_join(index, next_server(index))?;
        }
    }
    for command in commands {
        if operator.machines[index].attempt(&command)?.is_success {
            break;
        }
    }
    Ok(())
}

/// Stops all servers, and takes the cluster back. The first attempt may be interrupted.
pub fn cluster_in_place(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let point = operator.any_restore_point(|_| true)?;
    for server in &mut operator.machines[SERVERS] {
        server.stop()?;
    }
    let command = format!("{} --in-place", point.restore_command());
    if operator.rng.bool() {
        let mut process = operator.machines[index].spawn(&command)?;
        interrupt_soon(&mut operator.rng, &mut process)?;
        process.finish()?;
    }
    operator.settings.meet(&point.ledger.settings);
    roll_back(operator, index, &command, point)?;
    reconcile_after_restore(operator)
}

/// Loses the disks of all servers. The restore point has the current CA, so that the nodes need no new identity.
pub fn cluster_onto_new_disks(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let point = point_with_current_ca(operator)?;
    for server in &mut operator.machines[SERVERS] {
        server.stop()?;
        server.note("erase the disk");
        erase_disk(&server.data_dir)?;
        server.join_flags.clear();
    }
    operator.settings.restore_onto_new_disks(&point.ledger.settings);
    roll_back(operator, index, &point.restore_command(), point)?;
    SERVERS.filter(|other| *other != index).try_for_each(|other| operator.configure_join(other, index))?;
    reconcile_after_restore(operator)
}

/// Overwrites the idle volume, after restores that must change nothing.
pub fn volume(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let restore = operator.any_restore_point(RestorePoint::is_backup)?.restore_command();
    let in_use = operator.any_of(&JOURNALS).name;
    for flags in [
        "--volumes".to_owned(),
        format!("-n default --claim {}", IDLE.name),
        format!("-n default --claim {in_use} --overwrite"),
    ] {
        operator.machines[index].attempt(&format!("{restore} {flags}"))?;
    }
    operator.check_cluster()?;
    operator.complete(Job::Overwrite)
}

/// Rehearses a restore on the spare host, beside the original. Nothing that is done to the copy changes the ledger.
pub fn onto_spare(operator: &mut Operator) -> Result<()> {
    let point = point_with_current_ca(operator)?;
    let restore = operator.any_restore_point(RestorePoint::is_backup)?.restore_command();
    let is_offline = operator.rng.bool();
    operator.restore_on_spare(&point, is_offline)?;
    operator.spare.attempt(&format!("{restore} --volumes"))?;
    operator.spare.attempt(&format!("{restore} -n default --claim {} --overwrite", IDLE.name))?;
    operator.settle()?;
    operator.wipe_spare()
}

/// Restores and starts a server while all are stopped. Nothing else takes writes out of the store's ledger.
fn roll_back(operator: &mut Operator, index: usize, command: &str, point: RestorePoint) -> Result<()> {
    let output = operator.machines[index].run(command)?;
    ensure!(output.contains(ROLLBACK_WARNING), "the restore did not say what it discards:\n{output}");
    operator.writer.state().acknowledged = point.ledger.store;
    operator.bring_back(index)
}

fn point_with_current_ca(operator: &mut Operator) -> Result<RestorePoint> {
    let job = operator.any_of(&[Job::Backup, Job::Snapshot]);
    let ca_epoch = operator.ca_epoch;
    let is_suitable = |point: &RestorePoint| point.ca_epoch == ca_epoch && point.is_backup() == (job == Job::Backup);
    if !operator.restore_points.iter().any(is_suitable) {
        operator.complete(job)?;
        operator.settle()?;
    }
    operator.any_restore_point(is_suitable)
}

/// Overwrites the first sector of every file.
fn damage(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| damage(&entry?.path()));
    }
    Ok(fs::File::options().write(true).open(path)?.write_all_at(&[0xa5; 512], 0)?)
}
