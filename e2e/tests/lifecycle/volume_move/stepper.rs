//! Keeps a move in a chosen step, however slow the test is.
//!
//! The command prints a line before each step, into a pipe that holds only one line. While the test leaves that line
//! unread, the command performs the step, but cannot start the next.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsFd, AsRawFd},
    process::Command,
};

use anyhow::{Result, bail, ensure};
use e2e::host::Running;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    unistd::pipe2,
};
use tempfile::NamedTempFile;

use super::fixture::DEADLINE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Copy,
    StopPods,
    FinalCopy,
    Switch,
    DeleteSource,
    RollBack,
}

impl Step {
    fn line(self) -> &'static str {
        match self {
            Step::Copy => "copying (pass 1)",
            Step::StopPods => "stopping pods",
            Step::FinalCopy => "copying the rest",
            Step::Switch => "switching to node",
            Step::DeleteSource => "deleting the source",
            Step::RollBack => "rolling back",
        }
    }
}

/// A running command. It gets SIGKILL when dropped.
pub struct Stepper {
    // Declared first, so that the command never sees its output closed.
    child: Running,
    stdout: File,
    stderr: NamedTempFile,
}

impl Stepper {
    pub fn spawn(mut command: Command) -> Result<Stepper> {
        // With O_DIRECT, each write takes a page of its own. The kernel rounds the size up to one page.
        let (reader, writer) = pipe2(OFlag::O_DIRECT | OFlag::O_CLOEXEC)?;
        fcntl(&reader, FcntlArg::F_SETPIPE_SZ(1))?;
        let stderr = NamedTempFile::new()?;
        let child = Running(command.stdout(writer).stderr(stderr.reopen()?).spawn()?);
        Ok(Stepper { child, stdout: reader.into(), stderr })
    }

    /// Returns as soon as the command has started the step.
    pub fn advance_to(&mut self, step: Step) -> Result<()> {
        while let Some(line) = self.peek()? {
            if line.contains(step.line()) {
                return Ok(());
            }
            self.consume(&line)?;
        }
        bail!("the command ended before {step:?}: {}", fs::read_to_string(self.stderr.path())?)
    }

    /// Lets the command run to its end. Returns its error message if it fails.
    pub fn finish(mut self) -> Result<Option<String>> {
        while let Some(line) = self.peek()? {
            self.consume(&line)?;
        }
        let status = self.child.0.wait()?;
        let stderr = fs::read_to_string(self.stderr.path())?;
        eprint!("{stderr}");
        Ok((!status.success()).then_some(stderr))
    }

    /// Like [`Stepper::finish`], for a command that must succeed.
    pub fn succeed(self) -> Result<()> {
        match self.finish()? {
            Some(error) => bail!("the command failed: {error}"),
            None => Ok(()),
        }
    }

    /// Waits for a line, and leaves it in the pipe. Returns `None` once the command has ended.
    fn peek(&self) -> Result<Option<String>> {
        let mut readable = [PollFd::new(self.stdout.as_fd(), PollFlags::POLLIN)];
        ensure!(poll(&mut readable, PollTimeout::try_from(DEADLINE)?)? > 0, "the command hangs");
        let (mut reader, writer) = io::pipe()?;
        // SAFETY: both descriptors are open, and the call takes no pointers.
        Errno::result(unsafe { libc::tee(self.stdout.as_raw_fd(), writer.as_raw_fd(), libc::PIPE_BUF, 0) })?;
        drop(writer);
        // A shorter read would discard the rest of the line.
        let mut line = [0; libc::PIPE_BUF];
        let length = reader.read(&mut line)?;
        Ok((length > 0).then(|| String::from_utf8_lossy(&line[..length]).into_owned()))
    }

    fn consume(&mut self, line: &str) -> Result<()> {
        eprint!("{line}");
        Ok(self.stdout.read_exact(&mut vec![0; line.len()])?)
    }
}
