//! The limits of a cgroup. Pure.
//!
//! Invariant: they are stored in a pod's sandbox file, so fields keep their names.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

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
    /// Bytes of huge pages, by page size in bytes.
    #[serde(default)]
    pub hugepages: BTreeMap<u64, u64>,
    /// The memory request in bytes of a container that may swap under `LimitedSwap`. It decides its share of the swap.
    pub swappable_request: Option<u64>,
}

impl Resources {
    /// The kernel's range of CPU shares.
    pub const MIN_CPU_SHARES: u64 = 2;
    pub const MAX_CPU_SHARES: u64 = 262_144;

    /// Converts millicores to CPU shares: 1024 per core, within the kernel's range.
    pub fn cpu_shares_for(millis: i64) -> u64 {
        u64::try_from(millis.saturating_mul(1024) / 1000).unwrap_or(0).clamp(Self::MIN_CPU_SHARES, Self::MAX_CPU_SHARES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_stored_resources_without_huge_pages() {
        let text = r#"{"cpu_shares":2,"cpu_quota":null,"cpu_period":null,"memory_limit":null,"pids_limit":4096}"#;
        let expected = Resources { cpu_shares: Some(2), pids_limit: Some(4096), ..Resources::default() };
        assert_eq!(serde_json::from_str::<Resources>(text).unwrap(), expected);
    }
}
