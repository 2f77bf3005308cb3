//! Creates a pod's user namespace, and runs code inside it. A process cannot leave a user namespace, so both happen in
//! children of the shim.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Gid, Pid, Uid, fork, setgroups, setresgid, setresuid};
use serde::{Serialize, de::DeserializeOwned};

use crate::protocol::IdRange;

/// A child that has done its work, and keeps its namespaces alive until it is dropped.
pub struct PausedChild {
    pub pid: Pid,
}

/// Returns a process in a new user namespace that maps to `ids`.
pub fn create(ids: IdRange) -> io::Result<PausedChild> {
    let (child, ()) = run_in_child(|| Ok(unshare(CloneFlags::CLONE_NEWUSER)?))?;
    for map in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{}/{map}", child.pid), format!("0 {} {}", ids.first, IdRange::SIZE))?;
    }
    Ok(child)
}

/// Runs `work` in a child, as the root of the user namespace that is pinned at `namespace`.
pub fn run_as_root<T: Serialize + DeserializeOwned>(
    namespace: &Path,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(PausedChild, T)> {
    run_in_child(|| {
        setns(fs::File::open(namespace)?, CloneFlags::CLONE_NEWUSER)?;
        let (uid, gid) = (Uid::from_raw(0), Gid::from_raw(0));
        setgroups(&[])?;
        setresgid(gid, gid, gid)?;
        setresuid(uid, uid, uid)?;
        work()
    })
}

fn run_in_child<T: Serialize + DeserializeOwned>(work: impl FnOnce() -> io::Result<T>) -> io::Result<(PausedChild, T)> {
    let (shim_end, mut child_end) = std::os::unix::net::UnixStream::pair()?;
    // SAFETY: the shim has one thread, so the child may go on running any code.
    let ForkResult::Parent { child: pid } = (unsafe { fork() })? else {
        drop(shim_end);
        let result = serde_json::json!(work().map_err(|error| error.to_string()));
        // Set after `work`, because a change of user clears it. If the shim has died already, the write fails.
        if nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).is_ok() && writeln!(child_end, "{result}").is_ok() {
            nix::unistd::pause();
        }
        // SAFETY: ends this process at once; nothing of the parent's is flushed twice.
        unsafe { nix::libc::_exit(1) }
    };
    drop(child_end);
    let (child, mut line) = (PausedChild { pid }, String::new());
    if BufReader::new(shim_end).read_line(&mut line)? == 0 {
        return Err(io::Error::other("the process in the user namespace was killed"));
    }
    let result: Result<T, String> = serde_json::from_str(&line)?;
    Ok((child, result.map_err(io::Error::other)?))
}

impl Drop for PausedChild {
    fn drop(&mut self) {
        let _ = kill(self.pid, Signal::SIGKILL);
        let _ = waitpid(self.pid, None);
    }
}
