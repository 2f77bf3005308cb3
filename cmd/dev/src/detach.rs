//! `minik8s dev --detach`: runs the same command again in a new session, and waits for its report.
//!
//! The report is one line of JSON on a socket, which the background process gets as its standard input.

use std::{
    fs::{self, File, OpenOptions},
    io::Write,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{fs::OpenOptionsExt, net::UnixStream},
    },
    path::Path,
    process::Stdio,
};

use machine::{rollback::Rollback, signals};
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout, setsid};
use reporting::{Context, Result, bail};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use crate::supervisor::terminate;

pub const LOG_FILE: &str = "dev.log";
const PREVIOUS_LOG_FILE: &str = "dev.log.1";
/// Set for the background process.
const BACKGROUND_VARIABLE: &str = "MINIK8S_DEV_BACKGROUND";
/// Its value if no other user can read the output of the waiting command.
const PRIVATE_OUTPUT: &str = "private-output";

/// The text to print once the cluster is ready, or why it has failed.
type Report = std::result::Result<String, String>;

/// Starts the background process and returns its report when the cluster is ready.
/// On failure, that process has exited.
pub async fn start(is_output_private: bool) -> Result<String> {
    let (socket, child_socket) = UnixStream::pair().context("create a socket pair")?;
    let mut child = Command::new(std::env::current_exe().context("find the minik8s binary")?)
        .args(std::env::args_os().skip(1))
        .env(BACKGROUND_VARIABLE, if is_output_private { PRIVATE_OUTPUT } else { "1" })
        .stdin(OwnedFd::from(child_socket))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("start the background process")?;
    socket.set_nonblocking(true)?;
    let mut lines = BufReader::new(tokio::net::UnixStream::from_std(socket)?).lines();
    let report: Option<Report> = tokio::select! {
        line = lines.next_line() => line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok()),
        _ = signals::shutdown_requested() => {
            terminate(&child);
            Some(Err("interrupted; the cluster has been stopped".to_owned()))
        }
    };
    let cause = match report {
        Some(Ok(text)) => return Ok(text),
        Some(Err(cause)) => Some(cause),
        None => None,
    };
    let status = child.wait().await.context("wait for the background process")?;
    bail!(cause.unwrap_or_else(|| {
        format!("the cluster stopped before it was ready ({status}): see {LOG_FILE} in its data directory")
    }))
}

/// The command that waits for this background process.
pub struct Parent {
    socket: File,
    pub has_private_output: bool,
}

impl Parent {
    /// Leaves the terminal's session if this is the background process. Returns `None` in any other process.
    pub fn connect() -> Result<Option<Parent>> {
        let Some(variable) = std::env::var_os(BACKGROUND_VARIABLE) else { return Ok(None) };
        setsid().context("start a session")?;
        let socket = std::io::stdin().as_fd().try_clone_to_owned().context("duplicate standard input")?;
        dup2_stdin(File::open("/dev/null")?).context("close standard input")?;
        Ok(Some(Parent { socket: socket.into(), has_private_output: variable == PRIVATE_OUTPUT }))
    }

    pub fn report(mut self, report: &Report) {
        // If the parent was killed, the cluster keeps running.
        let _ = writeln!(self.socket, "{}", serde_json::json!(report));
    }
}

/// In the background, sends the launcher's standard error to the log file, once the cluster process has created it.
pub fn follow_log(data_dir: &Path) {
    if std::env::var_os(BACKGROUND_VARIABLE).is_some()
        && let Ok(log) = OpenOptions::new().append(true).open(data_dir.join(LOG_FILE))
    {
        let _ = dup2_stderr(log);
    }
}

/// Sends this process's output to the log file, and keeps the log of the previous start.
pub fn redirect_output(data_dir: &Path, rollback: &mut Rollback) -> Result<()> {
    let path = data_dir.join(LOG_FILE);
    rollback.track_file(&path);
    let _ = fs::rename(&path, data_dir.join(PREVIOUS_LOG_FILE));
    let log = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
    let log = log.with_context(|| format!("open {}", path.display()))?;
    dup2_stdout(&log).and_then(|()| dup2_stderr(&log)).context("redirect the output to the log")
}
