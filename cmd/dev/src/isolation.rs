//! Runs a development cluster in mount, PID, network, IPC and UTS namespaces of its own. A rootless cluster needs
//! them, inside a user namespace. A clone needs them because it has the addresses of its original.
//!
//! | process | namespaces | job |
//! |---|---|---|
//! | [`launcher`] | the host's | maps the IDs, runs pasta, and opens sockets in the host's network |
//! | [`init`] | the cluster's | mounts its file systems, and reaps orphans |
//! | cluster | the cluster's | runs what `dev` runs without isolation |
//!
//! Each forks the next and exits with its status. When init exits, the kernel kills all that is left of the cluster.

pub mod cgroup;
pub mod id_map;
mod init;
pub mod join;
mod launcher;
mod mounts;
pub mod network;
pub mod pasta;
pub mod prerequisites;

use netdata::dev::host_sockets::HostSockets;
use reporting::{Result, ensure};
use utils::user::is_rootless;

pub use self::{id_map::become_namespace_root, join::join, launcher::launch};

/// What the cluster process knows about its namespaces.
#[derive(Clone)]
pub struct Isolation {
    pub host: HostSockets,
    pub is_rootless: bool,
    pub has_cgroup: bool,
}

/// Fails unless it is safe to fork without an exec, and to change the environment.
fn ensure_single_thread() -> Result<()> {
    let threads = std::fs::read_dir("/proc/self/task")?.count();
    ensure!(threads == 1, "cannot change namespaces in a process with {threads} threads");
    Ok(())
}

/// Tells this process and its descendants that they run inside a cluster's namespaces.
fn mark_environment() -> Result<()> {
    ensure_single_thread()?;
    let value = if is_rootless() { host::isolation::ROOTLESS } else { "1" };
    // SAFETY: no other thread can read the environment.
    unsafe { std::env::set_var(host::isolation::VARIABLE, value) };
    Ok(())
}
