//! Process 1 of an isolated cluster.

use std::{
    io::{PipeReader, Read},
    path::Path,
};

use nix::{
    errno::Errno,
    sched::{CloneFlags, unshare},
    sys::{
        prctl::set_pdeathsig,
        signal::{SigSet, Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork},
};
use reporting::{Context, Result};

use super::{
    launcher::Rootless,
    mark_environment,
    mounts::{self, Cgroups},
};

/// Shells report a signal as this plus its number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Prepares the namespaces once the launcher has written to `start`. Returns in the cluster process.
pub fn run(mut start: PipeReader, rootless: Option<&Rootless>, data_dir: &Path) -> Result<()> {
    set_pdeathsig(Signal::SIGKILL).context("tie the cluster to its launcher")?;
    if start.read_exact(&mut [0]).is_err() {
        // The launcher has failed, and reports why.
        std::process::exit(1);
    }
    let cgroups = match rootless {
        None => Cgroups::Host,
        Some(Rootless { cgroup, .. }) => {
            unshare(CloneFlags::CLONE_NEWCGROUP).context("create the cgroup namespace")?;
            if cgroup.is_some() { Cgroups::Delegated } else { Cgroups::None }
        }
    };
    mounts::set_up(cgroups, data_dir)?;
    mark_environment()?;
    // SAFETY: this process has one thread, as `mark_environment` has checked.
    match unsafe { fork() }.context("start the cluster process")? {
        ForkResult::Child => awaited_signals().thread_unblock().context("unblock signals"),
        ForkResult::Parent { child } => std::process::exit(forward_signals(child, None)?),
    }
}

/// The signals that all threads must have blocked for [`forward_signals`].
pub fn awaited_signals() -> SigSet {
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGCHLD].into_iter().collect()
}

/// Passes requests to stop on to `child`, and returns its exit code. Reaps the process `reaped`, or else all children.
pub fn forward_signals(child: Pid, reaped: Option<Pid>) -> Result<i32> {
    loop {
        match waitpid(reaped, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == child => return Ok(code),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == child => return Ok(SIGNAL_EXIT_BASE + signal as i32),
            Ok(WaitStatus::StillAlive) => {}
            // nix returns EINVAL after it has reaped a process that a real-time signal has killed.
            Ok(_) | Err(Errno::EINVAL) => continue,
            Err(error) => return Err(error).context("wait for a child process"),
        }
        let signal = awaited_signals().wait().context("wait for a signal")?;
        if signal != Signal::SIGCHLD {
            kill(child, signal).context("forward a signal")?;
        }
    }
}
