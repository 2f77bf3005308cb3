//! The pod sandbox spec. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use nix::sched::CloneFlags;
use serde::{Deserialize, Serialize};

use super::{IdRange, Qos, Resources};

/// The pod sandbox: settings that all of a pod's containers share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSpec {
    pub uid: String,
    pub name: String,
    pub namespace: String,
    pub hostname: String,
    pub host_network: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    pub share_process_namespace: bool,
    /// Applied inside the pod's network and IPC namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// The directory that holds this pod's container logs; created with the sandbox.
    pub log_dir: PathBuf,
    pub qos: Qos,
    /// The whole pod's limits, set on the pod's cgroup.
    pub resources: Resources,
    /// `hostUsers: false`.
    #[serde(default)]
    pub user_namespace: bool,
    /// Allocated when a sandbox with `user_namespace` is created.
    pub id_range: Option<IdRange>,
    /// The handler of the pod's RuntimeClass; empty without one.
    #[serde(default)]
    pub runtime_handler: String,
    /// The handler's program, resolved when the sandbox is created. `None` is the built-in libcontainer.
    pub external_runtime: Option<PathBuf>,
}

/// Returns the pod's private namespaces, with their file names.
pub fn private_namespaces(spec: &SandboxSpec) -> Vec<(&'static str, CloneFlags)> {
    let mut out = vec![];
    if !spec.host_network {
        out.push(("net", CloneFlags::CLONE_NEWNET));
        // With the host's network a pod also has the host's name.
        out.push(("uts", CloneFlags::CLONE_NEWUTS));
    }
    if !spec.host_ipc {
        out.push(("ipc", CloneFlags::CLONE_NEWIPC));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_namespaces_are_not_created() {
        let names = |spec: &SandboxSpec| private_namespaces(spec).into_iter().map(|(n, _)| n).collect::<Vec<_>>();
        assert_eq!(names(&SandboxSpec::default()), ["net", "uts", "ipc"]);
        assert_eq!(names(&SandboxSpec { host_network: true, ..Default::default() }), ["ipc"]);
        assert_eq!(names(&SandboxSpec { host_ipc: true, ..Default::default() }), ["net", "uts"]);
    }
}
