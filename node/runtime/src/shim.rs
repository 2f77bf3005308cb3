//! The container shim, one per pod, which outlives the agent.
//!
//! - `template`: the process that shims are forked from; `fork`: forks that keep pages shared
//! - `server`: the event loop
//! - `namespaces`: the pod's namespaces; `user_namespace`, `bind_sources`: what `hostUsers: false` adds
//! - `container`: libcontainer, streams and exits; `dev_mounts`: mounts over `/dev`
//! - `staging`: the mount namespace that libcontainer runs in
//! - `external_runtime`: another OCI runtime in place of libcontainer; `streams`: pipes and terminals
//! - `exec`: processes in running containers; `executor`: the last steps before `execve`
//! - `seccomp`: compiled filters; `capability_sets`: the capabilities of this process; `keyring`: session keyrings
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
mod fork;
mod freezer;
mod keyring;
pub mod log;
mod namespaces;
mod seccomp;
mod server;
mod staging;
mod streams;
mod template;
mod user_namespace;

use std::{ffi::OsString, fs, io, path::Path, process::ExitCode};

use api::release_0_3_0::{APPARMOR_MARKER_FILE, KEYRING_MARKER_FILE};
use host::cgroup::Cgroups;

use self::{executor::SpawnError, staging::EmptyNamespace, template::NewShim};
use crate::protocol::{DEV_MOUNTS_FLAG, FREEZE_FLAG, LOG_FILE, PID_FILE, SANDBOX_FILE, SandboxSpec, TEMPLATE_FLAG};

/// A shim is small and its pod dies with it, so the OOM killer should pick something else.
const OOM_SCORE: &str = "-998";

/// The hidden subcommand `minik8s shim <args>`; `args` begins after the word `shim`. Call it before any thread or
/// async runtime exists.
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
    let is_template = args.next().is_some_and(|flag| flag == TEMPLATE_FLAG);
    let Some(cgroup) = args.next().and_then(|path| path.into_string().ok()).filter(|_| is_template) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "this command is for the agent's own use"));
    };
    detach();
    let cgroups = Cgroups::detect()?;
    cgroups.join(&cgroup);
    let empty_namespace = EmptyNamespace::create()?;
    match template::serve(&cgroups, &cgroup)? {
        Some(shim) => serve_pod(shim, cgroups, empty_namespace),
        None => Ok(()),
    }
}

fn serve_pod(
    NewShim { dir, listener }: NewShim,
    cgroups: Cgroups,
    empty_namespace: Option<EmptyNamespace>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let errors = error_capture::ErrorCapture::install(&dir.join(LOG_FILE))?;
    let spec: SandboxSpec = serde_json::from_slice(&container::read_small(&dir.join(SANDBOX_FILE))?)?;
    fs::write(dir.join(PID_FILE), std::process::id().to_string())?;
    // Without these, a rolled-back agent drops the pod's AppArmor profiles and adds capabilities to exec'd processes.
    // See `api::release_0_3_0`.
    fs::write(dir.join(APPARMOR_MARKER_FILE), "")?;
    fs::write(dir.join(KEYRING_MARKER_FILE), "")?;
    // Success or failure is reported in the response to `Ready`.
    let ready = namespaces::set_up(&dir, &spec).map_err(|e| format!("make the pod's namespaces: {e}"));
    server::Server::new(dir, spec, cgroups, empty_namespace, errors, ready)?.serve(listener)
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, SpawnError> {
    let read = || -> io::Result<T> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
    read().map_err(|e| SpawnError::new(&format!("read {}", path.display()), e))
}

/// Leaves the agent's session and working directory.
fn detach() {
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"minik8s-shim");
    let _ = std::env::set_current_dir("/");
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Without CAP_SYS_RESOURCE the score cannot be lowered. Reporting that is left to the agent.
    let _ = fs::write(Path::new("/proc/self/oom_score_adj"), OOM_SCORE);
}
