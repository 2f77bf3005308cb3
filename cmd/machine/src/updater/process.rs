//! Replaces this process's binary with `execve`, which keeps its PID, children, environment and output.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::process::{CommandExt, parent_id},
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use nix::{errno::Errno, sys::wait::waitpid, unistd::Pid};
use procfs::process::{Process, all_processes};
use reporting::{Context, Error, Result};
use serde::{Deserialize, Serialize};

/// Opens the running binary even after its file was replaced.
pub const RUNNING_BINARY: &str = "/proc/self/exe";
/// Set by the container image.
const IMAGE_VARIABLE: &str = "_MINIK8S_IMAGE";
/// The process names of the supervisors of OpenRC (cut to 15 bytes), runit, s6, daemontools and Supervisor.
const SUPERVISORS: [&str; 5] = ["supervise-daemo", "runsv", "s6-supervise", "supervise", "supervisord"];

static ARGUMENTS: LazyLock<Vec<OsString>> = LazyLock::new(|| env::args_os().collect());

/// Call it before secrets are hidden from the command line.
pub fn save_arguments() {
    LazyLock::force(&ARGUMENTS);
}

/// Includes the program's name.
pub fn arguments() -> &'static [OsString] {
    &ARGUMENTS
}

/// Returns only if it fails.
pub fn exec(binary: &Path, arguments: &[OsString]) -> Error {
    let mut command = Command::new(binary);
    if let Some((name, arguments)) = arguments.split_first() {
        command.arg0(name).args(arguments);
    }
    Error::from(command.exec()).context(format!("cannot execute {}", binary.display()))
}

/// Returns the path that this process was started from, without symbolic links.
pub fn binary_path() -> Result<PathBuf> {
    let path = env::current_exe().context("find the minik8s binary")?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// PID 1 counts too: its guard could not kill it.
pub fn is_container() -> bool {
    env::var_os(IMAGE_VARIABLE).is_some() || std::process::id() == 1
}

/// Whether a service manager runs this very process. `INVOCATION_ID` does not tell: a terminal's shell inherits it.
pub fn is_supervised() -> bool {
    let parent = fs::read_to_string(format!("/proc/{}/comm", parent_id())).unwrap_or_default();
    SUPERVISORS.contains(&parent.trim())
        || parent.trim() == "systemd" && env::var_os("NOTIFY_SOCKET").is_some()
        || env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// Reaps the children that the previous binary has started, such as the guard and the ingress proxy, when they exit.
/// Call it before this binary starts any.
pub fn reap_inherited_children() {
    let processes = all_processes().into_iter().flatten().flatten();
    let stats = processes.filter_map(|process| process.stat().ok());
    for stat in stats.filter(|stat| stat.ppid == std::process::id().cast_signed()) {
        let child = Pid::from_raw(stat.pid);
        // Without the thread, only a zombie remains.
        let _ = std::thread::Builder::new().spawn(move || while waitpid(child, None) == Err(Errno::EINTR) {});
    }
}

/// Identifies a process across `execve`. Unlike a PID, it is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProcessId {
    boot: String,
    pub pid: u32,
    start_ticks: u64,
}

impl ProcessId {
    pub fn current() -> Result<ProcessId> {
        ProcessId::of(std::process::id()).context("cannot find this process in /proc")
    }

    pub fn is_running(&self) -> bool {
        ProcessId::of(self.pid).as_ref() == Some(self)
    }

    pub fn is_current(&self) -> bool {
        self.pid == std::process::id() && self.is_running()
    }

    fn of(pid: u32) -> Option<ProcessId> {
        let stat = Process::new(pid.cast_signed()).ok()?.stat().ok().filter(|stat| stat.state != 'Z')?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(ProcessId { boot: boot.trim().to_owned(), pid, start_ticks: stat.starttime })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_pid_is_another_process() {
        let current = ProcessId::current().unwrap();
        assert!(current.is_current());
        assert!(!ProcessId { start_ticks: current.start_ticks + 1, ..current.clone() }.is_running());
        assert!(!ProcessId { boot: "earlier".to_owned(), ..current }.is_running());
    }
}
