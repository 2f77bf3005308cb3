//! The host's kernel interfaces, and the node's directory layout. The kubelet, the runtime and the shim share it.
//!
//! - [`cgroup`], [`psi`], [`hugepages`], [`net_stats`], [`usage_history`], [`info`]: resources and their usage
//! - [`mounts`], [`detached_mount`], [`disk`], [`disk_health`], [`project_quota`]: mounts and disks
//! - [`apparmor`], [`selinux`], [`lsm`], [`capabilities`], [`id_map`], [`pod_sysctls`]: what confines a container
//! - [`limits`], [`oom`], [`malloc_trim`], [`command_line`]: settings of this process
//! - [`pty`], [`shutdown`]: terminals, and the host's shutdown
//! - [`paths`], [`util`]: the directory layout, and helpers
//!
//! Invariant: names from a pod spec are joined to paths only once [`paths::component`] has accepted them. Other paths
//! that a pod controls are opened beneath a root.

pub mod apparmor;
pub mod capabilities;
pub mod cgroup;
pub mod command_line;
pub mod detached_mount;
pub mod disk;
pub mod disk_health;
pub mod hugepages;
pub mod id_map;
pub mod info;
pub mod limits;
pub mod lsm;
pub mod malloc_trim;
pub mod mounts;
pub mod net_stats;
pub mod oom;
pub mod paths;
pub mod pod_sysctls;
pub mod project_quota;
pub mod psi;
pub mod pty;
pub mod selinux;
pub mod shutdown;
pub mod usage_history;
pub mod util;

pub use utils::isolation;
