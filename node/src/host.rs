//! The host's cgroups, mounts, disks and other kernel interfaces.

pub mod apparmor;
pub(crate) mod capabilities;
pub(crate) mod cgroup;
pub mod command_line;
pub(crate) mod detached_mount;
pub(crate) mod disk;
pub mod disk_health;
pub mod hugepages;
pub(crate) mod id_map;
pub(crate) mod info;
pub(crate) mod limits;
pub mod lsm;
pub mod malloc_trim;
pub(crate) mod mounts;
pub(crate) mod net_stats;
pub mod oom;
pub(crate) mod pod_sysctls;
pub(crate) mod project_quota;
pub(crate) mod psi;
pub(crate) mod pty;
pub mod selinux;
pub(crate) mod shutdown;
pub(crate) mod sockets;
pub mod usage_history;

pub use utils::isolation;
