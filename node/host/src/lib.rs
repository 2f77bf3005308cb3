//! The host's cgroups, mounts, disks and other kernel interfaces.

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
