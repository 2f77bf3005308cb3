//! `minik8s shim --template CGROUP PADDING`: forks an agent's shims, so that they share the pages that the binary
//! relocates at its start. Its standard input is a socket to the agent, and it exits when that closes.
//!
//! Invariant: it learns nothing of a pod but its directory, because every later shim gets a copy of its memory.

use std::{
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixListener,
    },
    path::PathBuf,
};

use host::{cgroup::Cgroups, command_line};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigHandler, Signal, signal},
    },
    unistd::{ForkResult, Pid, dup2_stderr, dup2_stdin, dup2_stdout, setpgid},
};

use super::{error_capture::ErrorCapture, fork::fork};
use crate::protocol::{ForkShim, FrameReader, ShimResponse, send, shim_command_line};

/// What a forked process needs to be a pod's shim.
pub struct NewShim {
    pub dir: PathBuf,
    pub listener: UnixListener,
}

/// Returns in each forked shim, and with `None` in the template once the agent is gone.
pub fn serve(cgroups: &Cgroups, cgroup: &str) -> io::Result<Option<NewShim>> {
    // SAFETY: installs no handler code. The kernel then reaps the shims.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigIgn) }?;
    let agent = io::stdin();
    let mut inbox = FrameReader::default();
    while let Some(ForkShim { dir }) = next_request(agent.as_fd(), &mut inbox)? {
        let [listener, log] = <[OwnedFd; 2]>::try_from(std::mem::take(&mut inbox.fds))
            .map_err(|_| io::Error::other("expected the descriptors of a socket and a log"))?;
        // Joining takes milliseconds, and is needed only if the template has failed to join or was moved.
        if !fs::read_to_string("/proc/self/cgroup")?.lines().all(|line| line.ends_with(cgroup)) {
            ErrorCapture::during(log.try_clone()?.into(), || cgroups.join(cgroup));
        }
        // SAFETY: the template has one thread.
        let response = match unsafe { fork() } {
            Ok(ForkResult::Child) => {
                leave_template(log)?;
                command_line::overwrite(&shim_command_line(&dir, cgroup))?;
                return Ok(Some(NewShim { dir, listener: listener.into() }));
            }
            Ok(ForkResult::Parent { .. }) => ShimResponse::Done,
            Err(error) => ShimResponse::Failed { message: format!("fork: {}", error.desc()) },
        };
        send(agent.as_fd(), &response, &[])?;
    }
    Ok(None)
}

fn next_request(socket: BorrowedFd, inbox: &mut FrameReader) -> io::Result<Option<ForkShim>> {
    loop {
        if let Some(request) = inbox.next_message()? {
            return Ok(Some(request));
        }
        match poll(&mut [PollFd::new(socket, PollFlags::POLLIN)], PollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            result => result?,
        };
        if !inbox.fill(socket)? {
            return Ok(None);
        }
    }
}

/// Closes the template's streams, and prepares to adopt and reap the pod's processes.
fn leave_template(log: OwnedFd) -> io::Result<()> {
    dup2_stdout(&log)?;
    dup2_stderr(&log)?;
    dup2_stdin(fs::File::open("/dev/null")?)?;
    // SAFETY: installs no handler code.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    // Not a session, whose leader could acquire a container's terminal and be hung up with it.
    setpgid(Pid::this(), Pid::this())?;
    Ok(prctl::set_child_subreaper(true)?)
}
