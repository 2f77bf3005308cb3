//! `minik8s shim --freeze SECONDS OWN_CGROUP CGROUP...`: freezes cgroups, prints a line, and thaws them when its
//! standard input closes or the time is up. It is a process of its own, so that it outlives a killed agent.

use std::{
    ffi::OsString,
    io::{self, Write},
    os::fd::AsFd,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::SigSet,
};

use crate::host::cgroup::Cgroups;

/// On cgroup v1, a process that forks or joins can keep a freeze from completing until the cgroup is thawed.
const MAX_ATTEMPTS: usize = 3;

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
    let result = paths.iter().try_for_each(|path| freeze(&cgroups, path)).and_then(|()| wait_for_release(timeout));
    paths.iter().for_each(|path| cgroups.thaw(path));
    result
}

fn freeze(cgroups: &Cgroups, path: &str) -> io::Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        match cgroups.freeze(path) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => cgroups.thaw(path),
            // The pod has ended.
            Err(_) if cgroups.processes(path).is_empty() => return Ok(()),
            result => return result,
        }
    }
    Err(io::Error::other(format!("a process in the cgroup {path} does not stop")))
}

fn wait_for_release(timeout: Duration) -> io::Result<()> {
    io::stdout().write_all(b"\n")?;
    let (stdin, limit) = (io::stdin(), PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
    match poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], limit)? {
        0 => Err(io::Error::other(format!("they were thawed at their limit of {} s", timeout.as_secs()))),
        _ => Ok(()),
    }
}
