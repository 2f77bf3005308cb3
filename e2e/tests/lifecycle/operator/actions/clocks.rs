//! Clocks that are wrong for a while.

use anyhow::{Result, ensure};
use e2e::{api::text, wait};
use serde_json::Value;

use crate::operator::{
    DEADLINE,
    jobs::Job,
    ledger::check_files,
    run::Operator,
    volumes::{IDLE, read_files},
};

const MINUTE: i32 = 60;
const DAY: i32 = 24 * 60 * MINUTE;

/// Takes two backups whose times are in the wrong order. A restore without an ID must use the second.
pub fn back_up(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let ahead = operator.any_of(&[30 * MINUTE, 90 * DAY]);
    set_clock(operator, index, ahead);
    let backup = operator.begin_on(index, Job::Backup)?;
    operator.end(backup)?;
    set_clock(operator, index, 0);
    operator.settle()?;

    operator.complete(Job::Backup)?;
    check_latest_backup(operator)
}

/// The same with a schedule that keeps only one backup.
pub fn back_up_on_schedule(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let url = operator.machines[index].url();
    let dir = operator.cluster.dir.path().display();
    let flags = format!("--backup-repository {dir}/repository --backup-passphrase-file {dir}/passphrase");
    for shift in [30 * MINUTE, 0] {
        operator.settle()?;
        // The manual's way to start a run early.
        let delete = ["delete", "-n", "kube-system", "configmap", "minik8s-backup", "--ignore-not-found"];
        wait("deletion of the schedule's status", DEADLINE, || operator.cluster.kubectl(&delete).map(Some))?;
        operator.machines[index].stop()?;
        set_clock(operator, index, shift);
        operator.machines[index].start_with(&format!("{flags} --backup-keep 1"))?;
        wait("scheduled backup", DEADLINE, || {
            let status = operator.api().get(&url, "/api/v1/namespaces/kube-system/configmaps/minik8s-backup")?;
            let annotations = &status["metadata"]["annotations"];
            ensure!(!text(&annotations["schedule.minik8s.io/last-success-time"]).is_empty(), "{annotations}");
            Ok(Some(()))
        })?;
        operator.wait_for_setting("backup-repository", |value| !value.is_null())?;
        operator.machines[index].stop()?;
        operator.machines[index].clock_shift = 0;
        // The start without the flags removes the schedule from all servers.
        operator.recover()?;
        operator.wait_for_setting("backup-repository", Value::is_null)?;
    }
    operator.recover()?;
    operator.check_repository()?;
    check_latest_backup(operator)
}

/// Boots a machine with a wrong clock, possibly outside the life of its certificates, and then corrects it.
pub fn restart_machine(operator: &mut Operator) -> Result<()> {
    let index = operator.rng.usize(..operator.machines.len());
    let shift = operator.any_of(&[-400 * DAY, -2 * MINUTE, 30 * MINUTE, 90 * DAY, 400 * DAY]);
    operator.machines[index].stop()?;
    set_clock(operator, index, shift);
    operator.machines[index].run_briefly()?;
    set_clock(operator, index, 0);
    Ok(())
}

fn check_latest_backup(operator: &Operator) -> Result<()> {
    let found = read_files(&operator.restore_copy("backup restore", IDLE)?)?;
    check_files("the idle volume of the latest backup", &operator.idle_versions, &found)?;
    operator.delete_copy()
}

fn set_clock(operator: &mut Operator, index: usize, shift: i32) {
    operator.machines[index].note(&format!("set the clock to {shift:+} s"));
    operator.machines[index].clock_shift = shift;
}
