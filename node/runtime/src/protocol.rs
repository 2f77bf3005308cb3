//! The protocol between the agent and pod shims: socket messages and the files in a pod's directory.
//!
//! `spec` has the sandbox spec, `message` the requests and responses, `state` the container state, and `frame` the wire
//! format.
//!
//! Invariant: a shim outlives its agent, so after an upgrade or a rollback their versions differ. Each must go on
//! reading the other's messages and files.

mod frame;
mod log_rotation;
mod message;
mod qos;
mod spec;
mod state;
mod user_namespace;

use std::path::{Path, PathBuf};

pub use frame::{FrameReader, send};
pub use log_rotation::LogRotation;
pub use message::{Create, ForkShim, OnHangup, Request, ShimContainer, ShimResponse};
pub use qos::Qos;
pub use spec::{SandboxSpec, private_namespaces};
pub use state::{Exit, RunState, read_exit, write_exit};
pub use user_namespace::{BindSource, IdRange};

pub use host::cgroup::Resources;

/// The pod's [`SandboxSpec`].
pub const SANDBOX_FILE: &str = "sandbox.json";
pub const SOCKET: &str = "shim.sock";
pub const PID_FILE: &str = "shim.pid";
/// The log of the shim and libcontainer.
pub const LOG_FILE: &str = "shim.log";
/// An annotation in the OCI `config.json`: the program name as the pod spec writes it, for error messages. After
/// `$(VAR)` expansion the name may hold a Secret's value.
pub const PROGRAM_NAME_ANNOTATION: &str = "minik8s.io/program-name";
/// Where the pod's namespaces are pinned.
pub const NAMESPACES_DIR: &str = "ns";
/// The pod's /dev/shm: POSIX shared memory belongs to the IPC namespace, so containers share both.
pub const SHM_DIR: &str = "shm";
/// The first argument when the shim binary runs as a hook for a container that mounts its own `/dev`. It is followed by
/// the container's root and pairs of (staged, target) paths, outermost first.
pub const DEV_MOUNTS_FLAG: &str = "--cover";
/// The first argument of a shim process that only holds pods frozen.
pub const FREEZE_FLAG: &str = "--freeze";
/// The first argument of the process that shims are forked from.
pub const TEMPLATE_FLAG: &str = "--template";
/// The [`BindSource`]s, in the bundle of a container with a user namespace.
pub const BIND_SOURCES_FILE: &str = "bind-sources.json";
/// In a bundle: the seccomp profile of its `config.json` as a BPF program. Without this file, the shim compiles the
/// profile.
pub const SECCOMP_FILTER_FILE: &str = "seccomp.bpf";
/// The PATH of OCI runtime programs, and of containers whose image sets none.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a shim's `/proc/<pid>/cmdline`. Agents recognize a pod's shim by its `--dir`.
pub fn shim_command_line(pod_dir: &Path, cgroup: &str) -> Vec<u8> {
    let dir = pod_dir.as_os_str().as_encoded_bytes();
    [b"minik8s\0shim\0--dir\0", dir, b"\0--cgroup\0", cgroup.as_bytes(), b"\0"].concat()
}

/// Where the pod's user namespace is pinned, if it has one.
pub fn user_namespace_path(pod_dir: &Path) -> PathBuf {
    pod_dir.join(NAMESPACES_DIR).join("user")
}
