//! A running `minik8s` command, with its output.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use e2e::{host::Running, wait, wait::wait_at_most};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::NamedTempFile;

use super::{DEADLINE, clock};

/// How the binary reports a panic.
const PANIC_MESSAGES: [&str; 2] = ["internal error: ", "panicked at"];
/// What a command prints if it meets an election. Its exit status does not tell causes apart.
const ELECTION_MESSAGES: [&str; 4] = ["no leader", "leader changed", "waiting for a quorum", "outcome is unknown"];

/// Killed when dropped.
pub struct Process {
    description: String,
    child: Running,
    output: NamedTempFile,
}

pub struct Outcome {
    pub is_success: bool,
    pub output: String,
}

impl Outcome {
    pub fn failed_during_election(&self) -> bool {
        !self.is_success && ELECTION_MESSAGES.iter().any(|message| self.output.contains(message))
    }
}

impl Process {
    pub fn spawn(description: String, command: &mut Command, clock_shift: i32) -> Result<Process> {
        let output = NamedTempFile::with_prefix_in("output-", command.get_current_dir().context("no directory")?)?;
        command.stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
        let child = match clock_shift {
            0 => Running(command.spawn()?),
            seconds => clock::spawn_shifted(command, seconds)?,
        };
        eprintln!("  {description}");
        Ok(Process { description, child, output })
    }

    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.0.try_wait(), Ok(None))
    }

    pub fn exits_within(&mut self, limit: Duration) -> bool {
        wait_at_most("exit", limit, || Ok(self.has_exited().then_some(()))).is_ok()
    }

    /// Also returns if the command exits without printing the text.
    pub fn wait_for_output(&mut self, text: &str) -> Result<()> {
        wait(&format!("{text:?} from `{}`", self.description), DEADLINE, || {
            Ok((self.output().contains(text) || self.has_exited()).then_some(()))
        })
    }

    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if !self.has_exited() {
            kill(Pid::from_raw(self.child.0.id() as i32), signal)?;
        }
        Ok(())
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.output.path()).unwrap_or_default()).into_owned()
    }

    /// Waits for the exit. A command may fail, but must neither hang nor panic.
    pub fn finish(mut self) -> Result<Outcome> {
        let has_exited = self.exits_within(DEADLINE);
        let output = self.output();
        ensure!(has_exited, "`{}` does not end:\n{}", self.description, tail(&output, 40));
        let panic = output.lines().find(|line| PANIC_MESSAGES.iter().any(|message| line.contains(message)));
        ensure!(panic.is_none(), "`{}` panicked: {}", self.description, panic.unwrap_or_default());
        let status = self.child.0.wait()?;
        if status.code().is_some_and(|code| code != 0) {
            eprintln!("    failed: {}", tail(&output, 2).replace('\n', "\n    "));
        }
        Ok(Outcome { is_success: status.success(), output })
    }
}

pub fn tail(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
