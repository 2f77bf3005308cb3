//! Messages between the agent and a shim. Pure.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{LogRotation, RunState};

/// `container` is always `<name>-<attempt>`: the name in the pod spec and the restart count, such as `web-0`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Responds once the pod's namespaces are set up, or with the error.
    Ready,
    /// Creates the container from the bundle in `containers/<container>/`.
    Create(Create),
    Start {
        container: String,
    },
    Signal {
        container: String,
        signal: i32,
    },
    /// Kills the container's processes, and removes the cgroup and libcontainer's state.
    Remove {
        container: String,
    },
    Status,
    /// From now on, exits are pushed on this connection.
    Subscribe,
    /// Runs the OCI process spec in `containers/<container>/<process>`. Without a terminal, the request carries the
    /// descriptors of stdin, stdout and stderr; with one, the response carries the terminal's master side. The exit is
    /// pushed on this connection.
    Exec {
        container: String,
        process: String,
        terminal: bool,
        on_hangup: OnHangup,
    },
    /// The descriptors of the requested streams are passed in the order stdin, stdout, stderr.
    Attach {
        container: String,
        stdin: bool,
        stdout: bool,
        stderr: bool,
    },
    Resize {
        container: String,
        columns: u16,
        rows: u16,
    },
    /// Kills every container and exits. The closed connection is the response.
    Shutdown,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Create {
    /// `<name>-<attempt>`.
    pub container: String,
    /// The container's name in the pod spec.
    pub name: String,
    pub attempt: u32,
    pub cgroup: String,
    pub log_path: PathBuf,
    pub log_rotation: LogRotation,
    pub terminal: bool,
    pub stdin: bool,
    pub stdin_once: bool,
    /// Set on the container's processes; libcontainer would set it permanently on the shim.
    pub oom_score_adj: i32,
    /// Whether the OCI config is for an external runtime. A shim of 0.3.0 refuses such a container
    /// without it; this one does not read it. See `api::release_0_3_0`.
    #[serde(default)]
    pub for_external_runtime: bool,
}

/// Asks the template for a pod's shim. It carries two descriptors: the socket to listen on, and the log. Unlike a shim,
/// the template always has its agent's version.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForkShim {
    pub dir: PathBuf,
}

/// What happens to an exec'd process when its client disconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnHangup {
    /// It keeps running.
    Leave,
    Kill,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ShimResponse {
    Done,
    Failed {
        message: String,
    },
    /// The exec command cannot be run; `code` is what a shell would return.
    NotRun {
        code: i32,
        message: String,
    },
    Status {
        containers: Vec<ShimContainer>,
    },
    /// Pushed when a container's init process has exited, its log is complete and its exit is recorded.
    Exited {
        container: String,
        name: String,
        attempt: u32,
    },
    /// Pushed to the client that started or attached to the process. An attached client also gets it, with code 0,
    /// when its input has ended and the container's stdin stays open.
    Ended {
        code: i32,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ShimContainer {
    pub container: String,
    pub pid: Option<i32>,
    pub state: RunState,
}
