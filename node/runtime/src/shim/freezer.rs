//! `minik8s shim --freeze SECONDS OWN_CGROUP CGROUP...`: freezes cgroups, prints a line, and thaws them when its
//! standard input closes or the time is up. It is a process of its own, so that it outlives a killed agent.

use std::{
    ffi::OsString,
    io::{self, Write},
    os::fd::AsFd,
    time::{Duration, Instant},
};

use host::cgroup::{Cgroups, FREEZE_TIMEOUT};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::SigSet,
};

pub fn run(args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let usage = || io::Error::new(io::ErrorKind::InvalidInput, "usage: shim --freeze SECONDS OWN_CGROUP CGROUP...");
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let [seconds, own_cgroup, paths @ ..] = &args[..] else { return Err(usage()) };
    let timeout = Duration::from_secs(seconds.parse().map_err(|_| usage())?);
    // What stops the agent, its process group or its service must not stop this process.
    SigSet::all().thread_block()?;
    super::detach();
    let cgroups = Cgroups::detect()?;
    cgroups.join(own_cgroup);
    let deadline = Instant::now() + timeout;
    let result =
        paths.iter().try_for_each(|path| freeze(&cgroups, path, deadline)).and_then(|()| wait_for_release(deadline));
    paths.iter().for_each(|path| cgroups.thaw(path));
    result
}

/// A process stops only once its disk I/O has ended. On cgroup v1, one that forks or joins can also keep a freeze from
/// completing until the cgroup is thawed. So each attempt waits twice as long as the last.
fn freeze(cgroups: &Cgroups, path: &str, deadline: Instant) -> io::Result<()> {
    let mut timeout = FREEZE_TIMEOUT;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        match cgroups.freeze(path, timeout.min(left)) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => cgroups.thaw(path),
            // The pod has ended.
            Err(_) if cgroups.processes(path).is_empty() => return Ok(()),
            result => return result,
        }
        timeout *= 2;
    }
    Err(io::Error::other(format!("a process in the cgroup {path} did not stop in time")))
}

fn wait_for_release(deadline: Instant) -> io::Result<()> {
    io::stdout().write_all(b"\n")?;
    let limit = PollTimeout::try_from(deadline.saturating_duration_since(Instant::now())).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(io::stdin().as_fd(), PollFlags::POLLIN)], limit)? {
        0 => Err(io::Error::other("they were thawed at their time limit")),
        _ => Ok(()),
    }
}
