//! The guard of a trial: a process of the old binary that kills the new one if it is not committed in time, and starts
//! the installed one if no supervisor does.

use std::{
    ffi::OsString,
    io::{self, Read, Write},
    net::Shutdown,
    os::{
        fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    libc,
    poll::{PollFd, PollFlags, poll},
};
use reporting::{Context, Result};
use serde::{Deserialize, Serialize};

use super::{
    journal::{self, Journal, Trial, TrialEnd},
    process,
};

pub const SUBCOMMAND: &str = "upgrade-guard";
/// Generous, for a machine under load.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon the guard exits after a commit.
const POLL_MILLISECONDS: u16 = 500;
/// Leaves the restart to a supervisor that is not recognized, such as a shell loop.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Sent through the standard input, because the arguments may hold secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Guard {
    pub data_dir: PathBuf,
    pub installed: PathBuf,
    pub arguments: Vec<OsString>,
    pub is_supervised: bool,
    pub trial: Trial,
}

/// Runs `minik8s upgrade-guard`.
pub fn main() -> Result<()> {
    let guard: Option<Guard> = serde_json::from_reader(io::stdin()).ok();
    let guard = guard.with_context(|| format!("`{SUBCOMMAND}` is started only by a server or an agent"))?;
    // The terminal may close when the trial exits.
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"minik8s-guard");
    let process = PidFd::open(guard.trial.process.pid).context("watch the process to upgrade")?;
    // Keeps the ingress proxy serving. The trial goes ahead without it.
    let _lock = utils::lock_file::try_lock(&guard.data_dir.join(shared::ingress_proxy::TRIAL_LOCK_FILE));
    // This fails if the process has exited, so its PID cannot have been reused.
    nix::unistd::write(io::stdin(), b"\n").context("respond to the process to upgrade")?;
    guard.watch(&process)
}

impl Guard {
    /// Returns once the guard watches this process.
    pub fn spawn(&self) -> io::Result<()> {
        let (mut socket, guard_end) = UnixStream::pair()?;
        let mut child = Command::new(process::RUNNING_BINARY)
            .arg0("minik8s")
            .arg(SUBCOMMAND)
            .stdin(OwnedFd::from(guard_end))
            .spawn()?;
        std::thread::Builder::new().spawn(move || child.wait())?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        socket.write_all(&serde_json::to_vec(self)?)?;
        socket.shutdown(Shutdown::Write)?;
        socket.read_exact(&mut [0])
    }

    fn watch(&self, process: &PidFd) -> Result<()> {
        let started = Instant::now();
        while !process.wait_for_exit() {
            if !self.is_needed() {
                return Ok(());
            }
            if started.elapsed().as_secs() >= self.trial.timeout_seconds {
                self.kill_unless_committed(process);
            }
        }
        if self.is_supervised {
            return Ok(());
        }
        std::thread::sleep(RESTART_DELAY);
        if !self.is_needed() {
            return Ok(());
        }
        Err(process::exec(&self.installed, &self.arguments))
    }

    /// Whether the trial is neither concluded nor stopped on purpose. A damaged journal shows neither.
    fn is_needed(&self) -> bool {
        let Ok(journal) = Journal::read(&self.data_dir) else { return true };
        journal.trial.is_some_and(|trial| trial.order == self.trial.order && trial.end != Some(TrialEnd::Stopped))
    }

    /// Neither a trial that hangs with the lock nor a full disk prevents the kill.
    fn kill_unless_committed(&self, process: &PidFd) {
        let lock = journal::lock(&self.data_dir);
        if !self.is_needed() {
            return;
        }
        if let (Ok(lock), Ok(mut journal)) = (&lock, Journal::read(&self.data_dir)) {
            journal.end_trial(TrialEnd::TimedOut);
            let _ = journal.write(&self.data_dir, lock);
        }
        process.kill();
    }
}

/// See pidfd_open(2).
struct PidFd(OwnedFd);

impl PidFd {
    fn open(pid: u32) -> io::Result<PidFd> {
        // SAFETY: the call takes no pointer.
        let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
        // SAFETY: the descriptor is new, so nothing else owns it.
        Ok(PidFd(unsafe { OwnedFd::from_raw_fd(fd as RawFd) }))
    }

    /// Returns whether the process exits within the polling interval.
    fn wait_for_exit(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], POLL_MILLISECONDS) == Ok(1)
    }

    fn kill(&self) {
        let no_info = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: the call accepts a null pointer. It fails only if the process has exited.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.0.as_raw_fd(), libc::SIGKILL, no_info, 0) };
    }
}
