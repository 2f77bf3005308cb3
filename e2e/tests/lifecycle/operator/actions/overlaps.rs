//! Commands that are interrupted, or that run at the same time.

use std::{fs::File, os::fd::AsRawFd, path::Path, time::Duration};

use anyhow::{Context, Result};
use e2e::{wait, wait::seconds};
use fastrand::Rng;
use nix::{errno::Errno, libc, sys::signal::Signal};

use crate::operator::{
    DEADLINE,
    jobs::{JOBS, Job},
    process::Process,
    run::Operator,
    volumes::IDLE,
};

/// The kernel breaks a lease after 45 seconds.
const MAX_STALL: Duration = seconds(30);

/// Ends a command, or kills a machine while the command runs, and then runs the command again.
pub fn interrupt(operator: &mut Operator) -> Result<()> {
    for job in [Job::Backup, operator.any_of(&JOBS)] {
        let mut started = operator.begin(job)?;
        interrupt_or_restart(operator, &mut started.process)?;
        if job == Job::RotateCa {
            // The admin's certificate may have ended already.
            operator.complete_all(vec![started])?;
        } else if !operator.end(started)? {
            operator.settle()?;
            operator.complete(job)?;
        }
        operator.settle()?;
    }
    Ok(())
}

pub fn two_at_once(operator: &mut Operator) -> Result<()> {
    let job = operator.any_of(&JOBS);
    let mut first = operator.begin(job)?;
    first.process.exits_within(any_delay(&mut operator.rng) / 4);
    let job = operator.any_of(&JOBS);
    let second = operator.begin(job)?;
    operator.complete_all(vec![first, second])
}

/// Holds a backup in the middle of a volume, as a large volume would. Meanwhile, restores that volume and runs one
/// more command.
pub fn during_slow_backup(operator: &mut Operator) -> Result<()> {
    let lease = Lease::take(&operator.volume_dir(IDLE)?.join("file-0"))?;
    let mut backup = operator.begin(Job::Backup)?;
    wait("read of the idle volume", DEADLINE, || {
        Ok((lease.has_waiter()? || backup.process.has_exited()).then_some(()))
    })?;
    let mut overwrite = operator.begin(Job::Overwrite)?;
    let job = operator.any_of(&JOBS);
    let other = operator.begin(job)?;
    overwrite.process.exits_within(MAX_STALL);
    drop(lease);
    operator.complete_all(vec![backup, overwrite, other])
}

/// Soon ends the command, or kills and starts a machine.
pub fn interrupt_or_restart(operator: &mut Operator, process: &mut Process) -> Result<()> {
    if operator.rng.bool() {
        return interrupt_soon(&mut operator.rng, process);
    }
    process.exits_within(any_delay(&mut operator.rng));
    restart_any_machine(operator)
}

pub fn restart_any_machine(operator: &mut Operator) -> Result<()> {
    let index = operator.rng.usize(..operator.machines.len());
    operator.machines[index].stop()?;
    operator.machines[index].start()
}

pub fn interrupt_soon(rng: &mut Rng, process: &mut Process) -> Result<()> {
    let signal = if rng.bool() { Signal::SIGTERM } else { Signal::SIGKILL };
    let delay = any_delay(rng);
    if !process.exits_within(delay) {
        eprintln!("    {signal} after {delay:?}");
    }
    process.signal(signal)
}

/// From 50 ms to 3.2 s, with each doubling equally likely, since commands differ that much in length.
pub fn any_delay(rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.u64(50..100) << rng.u32(..6))
}

/// A write lease: until it is dropped, no other process can open the file.
struct Lease(File);

impl Lease {
    fn take(path: &Path) -> Result<Lease> {
        let lease = Lease(File::open(path)?);
        lease.fcntl(libc::F_SETLEASE, libc::F_WRLCK).context("take a lease")?;
        // The owner would get SIGIO, which ends a process.
        lease.fcntl(libc::F_SETOWN, 0)?;
        Ok(lease)
    }

    fn has_waiter(&self) -> Result<bool> {
        Ok(self.fcntl(libc::F_GETLEASE, 0)? != libc::F_WRLCK)
    }

    fn fcntl(&self, command: i32, argument: i32) -> Result<i32> {
        // SAFETY: the descriptor is open, and these commands take no pointers.
        Ok(Errno::result(unsafe { libc::fcntl(self.0.as_raw_fd(), command, argument) })?)
    }
}
