//! QoS classes and cgroup limits. Pure.

use serde::{Deserialize, Serialize};

/// The pod's quality of service class; it decides the parent cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub enum Qos {
    Guaranteed,
    Burstable,
    #[default]
    BestEffort,
}

impl Qos {
    /// The class's cgroup below the node's. Empty for Guaranteed, whose pods are directly below the node's cgroup.
    pub fn cgroup(self) -> &'static str {
        match self {
            Qos::Guaranteed => "",
            Qos::Burstable => "burstable",
            Qos::BestEffort => "besteffort",
        }
    }
}

/// Resource limits of a pod or container. `None` leaves the kernel's default (no limit).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// cgroup v1's `cpu.shares` (2..=262144); turned into a weight on v2.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU time in each `cpu_period`.
    pub cpu_quota: Option<i64>,
    /// Microseconds; 100000 when a quota is set without it.
    pub cpu_period: Option<u64>,
    /// Bytes.
    pub memory_limit: Option<i64>,
    pub pids_limit: Option<i64>,
}
