//! Clocks that are wrong for a while.

use anyhow::Result;

use crate::operator::{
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
    let found = read_files(&operator.restore_copy("backup restore", IDLE)?)?;
    check_files("the idle volume of the latest backup", &operator.idle_versions, &found)?;
    operator.delete_copy()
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

fn set_clock(operator: &mut Operator, index: usize, shift: i32) {
    operator.machines[index].note(&format!("set the clock to {shift:+} s"));
    operator.machines[index].clock_shift = shift;
}
