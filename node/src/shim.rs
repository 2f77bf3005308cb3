//! The container shim, one per pod, which outlives the agent:
//! `minik8s shim --dir <run-dir>/pods/<uid> --cgroup <path>`.
//!
//! - `server`: the event loop
//! - `namespaces`: the pod's namespaces; `user_namespace`, `bind_sources`: what `hostUsers: false` adds
//! - `container`: libcontainer, streams and exits; `dev_mounts`: mounts over `/dev`
//! - `external_runtime`: another OCI runtime in place of libcontainer; `streams`: pipes and terminals
//! - `exec`: processes in running containers; `executor`: the last steps before `execve`
//! - `seccomp`: compiled filters; `capability_sets`: the capabilities of this process
//! - `log`: container logs; `error_capture`: libcontainer's errors
//! - `freezer`: a separate process that holds pods frozen for a backup
//!
//! Invariants: always single-threaded, because libcontainer forks and changes directory. Nothing grows without bound.
//! Every exit is on disk before it is reported. An agent recovers missed events with `Status`.

mod bind_sources;
mod capability_sets;
mod container;
mod dev_mounts;
mod error_capture;
mod exec;
mod executor;
mod external_runtime;
mod freezer;
pub(crate) mod log;
mod namespaces;
mod seccomp;
mod server;
mod streams;
mod user_namespace;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::fcntl::{FcntlArg, fcntl};

use self::executor::SpawnError;
use crate::{
    host::cgroup::Cgroups,
    protocol::{APPARMOR_MARKER_FILE, DEV_MOUNTS_FLAG, FREEZE_FLAG, LOG_FILE, PID_FILE, SANDBOX_FILE, SandboxSpec},
};

/// A shim is small and its pod dies with it, so the OOM killer should pick something else.
const OOM_SCORE: &str = "-998";

/// The hidden subcommand `minik8s shim <args>`; `args` begins after the word `shim`. Its standard input is the
/// socket to listen on. Call it before any thread or async runtime exists.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("shim: {e}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let mut args = args.peekable();
    if args.next_if(|flag| flag.to_str() == Some(DEV_MOUNTS_FLAG)).is_some() {
        return dev_mounts::move_staged(args);
    }
    if args.next_if(|flag| flag.to_str() == Some(FREEZE_FLAG)).is_some() {
        return freezer::run(args);
    }
    let (dir, cgroup) = parse(args)?;
    let listener = take_listener()?;
    detach();
    let errors = error_capture::ErrorCapture::install(&dir.join(LOG_FILE))?;
    let spec: SandboxSpec = serde_json::from_slice(&container::read_small(&dir.join(SANDBOX_FILE))?)?;
    let cgroups = Cgroups::detect()?;
    cgroups.join(&cgroup);
    fs::write(dir.join(PID_FILE), std::process::id().to_string())?;
    // Tells the agent that this shim applies AppArmor profiles, unlike those of earlier releases.
    fs::write(dir.join(APPARMOR_MARKER_FILE), "")?;
    // Success or failure is reported in the response to `Ready`.
    let ready = namespaces::set_up(&dir, &spec).map_err(|e| format!("make the pod's namespaces: {e}"));
    server::Server::new(dir, spec, cgroups, errors, ready)?.serve(listener)
}

fn parse(mut args: impl Iterator<Item = OsString>) -> io::Result<(PathBuf, String)> {
    let usage = || io::Error::new(io::ErrorKind::InvalidInput, "usage: shim --dir DIR --cgroup PATH");
    let (mut dir, mut cgroup) = (None, None);
    while let Some(flag) = args.next() {
        let value = args.next().ok_or_else(usage)?;
        match flag.to_str() {
            Some("--dir") => dir = Some(PathBuf::from(value)),
            Some("--cgroup") => cgroup = value.into_string().ok(),
            _ => return Err(usage()),
        }
    }
    dir.filter(|d| d.is_absolute()).zip(cgroup).ok_or_else(usage)
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, SpawnError> {
    let read = || -> io::Result<T> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
    read().map_err(|e| SpawnError::new(&format!("read {}", path.display()), e))
}

/// Moves the socket away from standard input, which children would inherit.
fn take_listener() -> io::Result<UnixListener> {
    use std::os::fd::FromRawFd;
    let stdin = io::stdin();
    let duplicate = fcntl(&stdin, FcntlArg::F_DUPFD_CLOEXEC(3))?;
    // SAFETY: F_DUPFD_CLOEXEC has just created this descriptor, so it has no other owner.
    let listener = UnixListener::from(unsafe { OwnedFd::from_raw_fd(duplicate) });
    let null = fs::File::open("/dev/null")?;
    nix::unistd::dup2_stdin(&null)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Leaves the agent's session and adopts the orphans of its own children.
fn detach() {
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_child_subreaper(true);
    let _ = nix::sys::prctl::set_name(c"minik8s-shim");
    let _ = std::env::set_current_dir("/");
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Without CAP_SYS_RESOURCE the score cannot be lowered. Reporting that is left to the agent.
    let _ = fs::write(Path::new("/proc/self/oom_score_adj"), OOM_SCORE);
}
