//! Finds and stops the process of a development cluster.
//!
//! The process holds a POSIX record lock, for which the kernel reports the owner. Unlike a PID file, it is not stale
//! after a crash or a reboot.

use std::{
    fs::{File, OpenOptions},
    io::ErrorKind,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Duration,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use reporting::{Context, Error, Result, ensure};
use tokio::time::{sleep, timeout};

use super::state::State;
use crate::{paths::shell_word, rollback::Rollback};

const LOCK_FILE: &str = "dev.lock";
/// Enough to remove the pods of full nodes.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const WHOLE_FILE: libc::flock =
    libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };

/// Locks the cluster until this process exits. It must not call [`find`] afterwards, which would release the lock.
pub fn lock(data_dir: &Path, rollback: &mut Rollback) -> Result<()> {
    let path = data_dir.join(LOCK_FILE);
    rollback.track_file(&path);
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.with_context(|| format!("open {}", path.display()))?;
    match fcntl(&file, FcntlArg::F_SETLK(&WHOLE_FILE)) {
        Err(Errno::EAGAIN | Errno::EACCES) => return Err(already_running(data_dir)),
        result => result.with_context(|| format!("lock {}", path.display()))?,
    };
    std::mem::forget(file);
    Ok(())
}

pub fn already_running(data_dir: &Path) -> Error {
    Error::message(format!(
        "this cluster is already running. To change its flags, first run `minik8s dev stop --data-dir {}`; to start a \
         second cluster, give it a new --name",
        shell_word(data_dir)
    ))
}

/// Returns the PID of the running cluster, which is 0 if it is outside this PID namespace.
pub fn find(data_dir: &Path) -> Result<Option<i32>> {
    let path = data_dir.join(LOCK_FILE);
    let file = match File::open(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        result => result.with_context(|| format!("open {}", path.display()))?,
    };
    let mut lock = WHOLE_FILE;
    fcntl(&file, FcntlArg::F_GETLK(&mut lock)).with_context(|| format!("test the lock on {}", path.display()))?;
    Ok((i32::from(lock.l_type) != libc::F_UNLCK).then_some(lock.l_pid))
}

/// Stops the cluster and waits for its exit. Returns whether it was running.
pub async fn stop(data_dir: &Path) -> Result<bool> {
    let Some(pid) = find(data_dir)? else { return Ok(false) };
    ensure!(pid > 0, "the cluster in {} runs in another PID namespace: stop it there", data_dir.display());
    let is_isolated = matches!(State::load(data_dir), Ok(Some(State { is_isolated: true, .. })));
    // The launcher is the parent of init, and the last of an isolated cluster's processes to exit.
    let launcher = live_parent(pid).and_then(live_parent).filter(|_| is_isolated);
    match kill(Pid::from_raw(pid), Signal::SIGTERM) {
        Err(Errno::ESRCH) => {}
        result => result.with_context(|| format!("stop process {pid}"))?,
    }
    let exit = async {
        while find(data_dir)? == Some(pid) || launcher.and_then(live_parent).is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    };
    timeout(STOP_TIMEOUT, exit).await.ok().with_context(|| {
        format!(
            "process {pid} has not stopped within {} s: repeat the command to end it at once",
            STOP_TIMEOUT.as_secs()
        )
    })?
}

/// Returns the parent of a process that has not exited.
fn live_parent(pid: i32) -> Option<i32> {
    let stat = procfs::process::Process::new(pid).ok()?.stat().ok()?;
    (stat.state != 'Z').then_some(stat.ppid)
}
