//! Runs a container with an OCI runtime program that has runc's command line, such as crun.
//!
//! Each command exits once it has started its process. The shim is a subreaper, so it inherits that process and sees
//! its exit.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use libcontainer::oci_spec::runtime::Spec;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::Pid;
use serde_json::Value;

use super::container::{Paths, read_small, set_oom_score};
use super::executor::{self, EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, SpawnError};
use super::streams::{CONSOLE_SOCKET, Streams};
use crate::protocol::{Create, DEFAULT_PATH, PROGRAM_NAME_ANNOTATION};

/// A failed `create` and its `delete` together take less than the agent's timeout for a request to the shim.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(12);
/// A command takes a few milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The files in the bundle that receive a command's log, and the PID of the process that it starts.
const LOG_FILE: &str = "runtime.log";
const PID_FILE: &str = "runtime.pid";

/// An OCI runtime program, applied to one container.
#[derive(Clone)]
pub struct ExternalRuntime {
    program: PathBuf,
    state_dir: PathBuf,
    bundle: PathBuf,
    container: String,
    oom_score_adj: i32,
}

impl ExternalRuntime {
    pub fn new(program: PathBuf, paths: &Paths, spec: &Create) -> ExternalRuntime {
        ExternalRuntime {
            program,
            state_dir: paths.oci(),
            bundle: paths.bundle(&spec.container),
            container: spec.container.clone(),
            oom_score_adj: spec.oom_score_adj,
        }
    }

    /// Creates the container, and returns the PID of its init process.
    pub fn create(&self, streams: Streams) -> Result<Pid, SpawnError> {
        let mut command = self.command(&["create", "--bundle"]);
        command.arg(&self.bundle);
        self.spawn_process(command, streams).map_err(|error| {
            // A runtime that timed out has not cleaned up.
            let _ = self.delete();
            self.hide_expanded_program(error)
        })
    }

    pub fn start(&self) -> Result<(), SpawnError> {
        self.run(self.command(&["start", &self.container])).map_err(|error| self.hide_expanded_program(error))
    }

    /// Starts the process that `process_file` in the bundle describes.
    pub fn exec(&self, process_file: &str, streams: Streams) -> Result<Pid, SpawnError> {
        let mut command = self.command(&["exec", "--detach", "--process"]);
        command.arg(self.bundle.join(process_file));
        if matches!(streams, Streams::Terminal) {
            command.arg("--tty");
        }
        self.spawn_process(command, streams)
    }

    pub fn delete(&self) -> Result<(), SpawnError> {
        self.run(self.command(&["delete", "--force", &self.container]))
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--root").arg(&self.state_dir).arg("--log").arg(self.bundle.join(LOG_FILE));
        command.args(["--log-format", "json"]).args(args).current_dir(&self.bundle).env("PATH", DEFAULT_PATH);
        // Never the host's /dev/null: crun chowns its streams to the container's user. These pipes close when it exits.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let oom_score_adj = self.oom_score_adj;
        let prepare = move || {
            hide_hybrid_v2_controllers()?;
            // The container's processes would otherwise inherit the shim's OOM score and signal settings.
            set_oom_score(Pid::this(), oom_score_adj);
            Ok(executor::reset_signals()?)
        };
        // SAFETY: the shim has one thread, so the child may run any code.
        unsafe { command.pre_exec(prepare) };
        command
    }

    /// Completes and runs a `create` or `exec` command. The new process inherits the command's streams.
    fn spawn_process(&self, mut command: Command, streams: Streams) -> Result<Pid, SpawnError> {
        match streams {
            Streams::Terminal => command.args(["--console-socket", CONSOLE_SOCKET]),
            Streams::Pipes { stdin, stdout, stderr } => {
                command.stdin(stdin.map_or_else(Stdio::piped, Stdio::from)).stdout(stdout).stderr(stderr)
            }
        };
        let pid_file = self.bundle.join(PID_FILE);
        let _ = fs::remove_file(&pid_file);
        command.arg("--pid-file").arg(&pid_file).arg(&self.container);
        self.run(command)?;
        let pid = fs::read_to_string(&pid_file).ok().and_then(|text| text.trim().parse().ok()).filter(|pid| *pid > 1);
        let missing = || format!("{} wrote no PID file: check that it is an OCI runtime", self.program.display());
        pid.map(Pid::from_raw).ok_or_else(|| SpawnError::other(missing()))
    }

    fn run(&self, mut command: Command) -> Result<(), SpawnError> {
        let (log, program) = (self.bundle.join(LOG_FILE), self.program.display());
        let _ = fs::remove_file(&log);
        let status = command.spawn().and_then(wait).map_err(|e| SpawnError::new(&format!("run {program}"), e))?;
        if status.success() {
            return Ok(());
        }
        let cause = last_error(&read_small(&log).unwrap_or_default()).unwrap_or_else(|| status.to_string());
        Err(SpawnError { code: shell_exit_code(&cause), message: format!("{program}: {cause}") })
    }

    /// Replaces an error that quotes the container's program, if `$(VAR)` expansion may have put a Secret into it.
    fn hide_expanded_program(&self, error: SpawnError) -> SpawnError {
        let config = Spec::load(self.bundle.join("config.json")).ok().filter(|_| error.code.is_some());
        match config.as_ref().and_then(|config| config.annotations().as_ref()?.get(PROGRAM_NAME_ANNOTATION)) {
            Some(name) => SpawnError { message: format!("exec: \"{name}\": not found or not executable"), ..error },
            None => error,
        }
    }
}

/// crun refuses a hybrid host whose cgroup v2 hierarchy has a controller. The node sets no limits there, so this
/// process gets a mount namespace without that hierarchy.
fn hide_hybrid_v2_controllers() -> nix::Result<()> {
    const HIERARCHY: &str = "/sys/fs/cgroup/unified";
    if fs::read_to_string(format!("{HIERARCHY}/cgroup.controllers")).unwrap_or_default().trim().is_empty() {
        return Ok(());
    }
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, HIERARCHY, none, MsFlags::MS_PRIVATE, none)?;
    mount(Some("tmpfs"), HIERARCHY, Some("tmpfs"), MsFlags::empty(), none)
}

fn wait(mut child: Child) -> io::Result<ExitStatus> {
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // The event loop reaps it.
    child.kill()?;
    Err(io::Error::other(format!("it did not exit within {COMMAND_TIMEOUT:?}")))
}

/// Returns the last error message of a log with one JSON object per line.
fn last_error(log: &[u8]) -> Option<String> {
    let mut entries = log.rsplit(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Value>(line).ok());
    let entry = entries.find(|entry| entry["level"] == "error" || entry["level"] == "fatal")?;
    Some(entry["msg"].as_str()?.trim().to_owned())
}

/// Returns a shell's exit code if the error of runc or crun is about the process's program.
fn shell_exit_code(cause: &str) -> Option<i32> {
    let is_about_program = cause.contains("exec: ") || cause.contains("executable");
    let is_missing = cause.contains("not found") || cause.contains("no such file");
    is_about_program.then_some(if is_missing { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE })
}
