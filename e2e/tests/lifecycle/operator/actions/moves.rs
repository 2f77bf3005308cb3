//! Moves of a journal to the other node, while its pod writes.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{api::text, host::sh, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::overlaps::{any_delay, interrupt_or_restart};
use crate::{
    operator::{
        DEADLINE,
        jobs::JOBS,
        process::Process,
        run::Operator,
        volumes::{IDLE, JOURNALS, MOVABLE},
    },
    volume_move::fixture::{MOVE_ANNOTATION, node_of, other_node, storage_entries, volume_dir},
};

/// Moves the volume while another command runs.
pub fn beside_job(operator: &mut Operator) -> Result<()> {
    let (mut process, target) = begin(operator)?;
    process.exits_within(any_delay(&mut operator.rng));
    let job = operator.any_of(&JOBS);
    let started = operator.begin(job)?;
    let is_moved = process.finish()?.is_success;
    operator.complete_all(vec![started])?;
    if !is_moved {
        operator.machines[0].run(&move_to(target))?;
    }
    check_only_on(operator, target)
}

/// Ends the command or kills a machine, and then continues or aborts the move.
pub fn interrupted(operator: &mut Operator) -> Result<()> {
    let (mut process, target) = begin(operator)?;
    interrupt_or_restart(operator, &mut process)?;
    process.finish()?;
    operator.recover()?;
    let server = operator.any_server();
    let source = other_node(target);
    if operator.rng.bool() && node_of(&operator.volume(MOVABLE)?) == source {
        operator.machines[server].run(&format!("volume move {} --abort", MOVABLE.name))?;
        return check_only_on(operator, source);
    }
    operator.machines[server].run(&move_to(target))?;
    check_only_on(operator, target)
}

/// Drains the target of a suspended move. A node that is reported as drained has no volume, and gets none.
pub fn beside_drain(operator: &mut Operator) -> Result<()> {
    let (mut process, target) = begin(operator)?;
    process.wait_for_output("stopping pods")?;
    process.signal(Signal::SIGSTOP)?;
    let is_drained = operator.machines[0].attempt(&format!("drain {target} --leave-hostpath-data"))?.is_success;
    process.signal(Signal::SIGCONT)?;
    process.finish()?;
    operator.kubectl(&format!("uncordon {target}"))?;
    for claim in JOURNALS.into_iter().chain([IDLE]) {
        let volume = operator.volume(claim)?;
        ensure!(!is_drained || node_of(&volume) != target, "the drained node {target} has {}", claim.name);
    }
    return_volumes(operator)
}

/// Finishes the moves that a drain has left, and moves each volume back to where it was created.
pub fn return_volumes(operator: &Operator) -> Result<()> {
    for claim in JOURNALS.into_iter().chain([IDLE]) {
        let run_move = |node: &str| operator.machines[0].run(&format!("volume move {} --to {node}", claim.name));
        if let Some(target) = target_of(&operator.volume(claim)?)? {
            run_move(&target)?;
        }
        if node_of(&operator.volume(claim)?) != claim.node {
            run_move(claim.node)?;
        }
    }
    Ok(())
}

/// Follows the manual after the store has gone back, possibly to before a move or into one. The data must survive.
pub fn reconcile_after_restore(operator: &mut Operator) -> Result<()> {
    operator.recover()?;
    if let Some(target) = target_of(&operator.volume(MOVABLE)?)?
        && !operator.machines[0].attempt(&move_to(&target))?.is_success
    {
        operator.machines[0].run(&format!("volume move {} --abort --force", MOVABLE.name))?;
    }
    let volume = operator.volume(MOVABLE)?;
    let node = node_of(&volume);
    let expected = volume_dir(&operator.cluster, &volume, node);
    if !expected.exists() {
        eprintln!("  copy {} back to node {node}", MOVABLE.name);
        let name = text(&volume["metadata"]["name"]);
        wait("the end of its last writer", DEADLINE, || {
            sh(&format!("! grep -qs {name} /proc/[0-9]*/mountinfo")).map(Some)
        })?;
        let source = volume_dir(&operator.cluster, &volume, other_node(node));
        // The nodes have different disks, and no pod may start on half of the copy.
        let partial = expected.with_file_name(".partial");
        sh(&format!("mv {} {1} && sync -f {1}", source.display(), partial.display()))?;
        fs::rename(partial, expected)?;
    }
    check_only_on(operator, node)
}

/// Returns the command and its target.
fn begin(operator: &mut Operator) -> Result<(Process, &'static str)> {
    let target = other_node(node_of(&operator.volume(MOVABLE)?));
    let server = operator.any_server();
    Ok((operator.machines[server].spawn(&move_to(target))?, target))
}

pub fn move_to(node: &str) -> String {
    format!("volume move {} --to {node}", MOVABLE.name)
}

/// Returns the target of a PersistentVolume's unfinished move.
fn target_of(volume: &Value) -> Result<Option<String>> {
    let Some(record) = volume["metadata"]["annotations"][MOVE_ANNOTATION].as_str() else { return Ok(None) };
    let record: Value = serde_json::from_str(record)?;
    Ok(Some(text(&record["to"]).to_owned()))
}

fn check_only_on(operator: &Operator, node: &str) -> Result<()> {
    let volume = operator.volume(MOVABLE)?;
    ensure!(node_of(&volume) == node, "{volume}");
    check_one_copy(operator, &volume)
}

/// Checks that any move of a PersistentVolume has ended, and has left exactly one copy.
pub fn check_one_copy(operator: &Operator, volume: &Value) -> Result<()> {
    ensure!(target_of(volume)?.is_none(), "{volume}");
    let handle = text(&volume["spec"]["csi"]["volumeHandle"]);
    wait("deletion of the spare copy", DEADLINE, || {
        let entries = storage_entries(&operator.cluster).into_iter();
        let copies: Vec<_> = entries.filter(|path| path.to_string_lossy().contains(handle)).collect();
        ensure!(copies == [volume_dir(&operator.cluster, volume, node_of(volume))], "{copies:?}");
        Ok(Some(()))
    })
}
