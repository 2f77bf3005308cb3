//! Enters the namespaces of a running cluster.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::MetadataExt,
};

use nix::{
    sched::{CloneFlags, setns},
    sys::{prctl::set_pdeathsig, signal::Signal},
    unistd::{ForkResult, fork, geteuid},
};
use reporting::{Context, Result, ensure};
use utils::user::is_rootless;

use super::{init, launcher::NAMESPACES, mark_environment};

/// Continues in a child inside the namespaces of process `pid`. The caller must have one thread, and exits with the
/// child.
pub fn join(pid: i32) -> Result<()> {
    ensure!(pid > 0, "the cluster runs in another PID namespace: run this command there");
    if host::isolation::is_isolated() {
        // From inside a cluster, no other has a PID.
        return Ok(());
    }
    // The owner controls the mounts, and so what a command would run there.
    let owner = fs::metadata(format!("/proc/{pid}")).context("the cluster has stopped")?.uid();
    ensure!(owner == geteuid().as_raw(), "the cluster belongs to UID {owner}: run this command as that user");
    mark_environment()?;
    let working_dir = env::current_dir();
    let user = is_rootless().then_some(("user", CloneFlags::CLONE_NEWUSER));
    // The mount namespace is the last, since it has another /proc.
    for (name, kind) in user.into_iter().chain(NAMESPACES) {
        File::open(format!("/proc/{pid}/ns/{name}"))
            .and_then(|file| Ok(setns(file, kind)?))
            .with_context(|| format!("enter the cluster's {name} namespace"))?;
    }
    // Entering a mount namespace changes to `/`. That remains if the user cannot reach the previous directory.
    let _ = working_dir.and_then(env::set_current_dir);
    init::awaited_signals().thread_block().context("block signals")?;
    // SAFETY: this process has one thread, as `mark_environment` has checked.
    match unsafe { fork() }.context("start a process in the cluster's PID namespace")? {
        ForkResult::Parent { child } => std::process::exit(init::forward_signals(child, Some(child))?),
        ForkResult::Child => {
            set_pdeathsig(Signal::SIGKILL).context("tie the command to its parent")?;
            init::awaited_signals().thread_unblock().context("unblock signals")
        }
    }
}
