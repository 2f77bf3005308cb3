//! Reads the counters of a pod's containers without waking its shim, which is cheap enough to do periodically.

use std::fs;

use host::{cgroup::Usage, paths::component};
use jiff::Timestamp;

use super::{
    Runtime,
    container::{RECORD_FILE, read_record},
};
use crate::protocol::read_exit;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerPhase {
    Running,
    Exited,
}

#[derive(Clone, Debug, Default)]
pub struct ContainerReading {
    pub name: String,
    pub attempt: u32,
    /// When the counters were zero.
    pub created: Timestamp,
    /// When they were read, or when the container exited.
    pub time: Timestamp,
    pub usage: Usage,
    /// The highest `usage.usage_bytes` so far; 0 if unknown.
    pub peak_bytes: u64,
    pub has_exited: bool,
    pub is_oom_killed: bool,
    /// Processes, so the container may have survived.
    pub oom_kills: u64,
    /// Of the whole pod, since its start. `None` on the host's network, and after an exit.
    pub connections: Option<Connections>,
}

/// Outgoing TCP connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Connections {
    pub attempted: u64,
    pub failed: u64,
}

impl Runtime {
    pub fn readings(&self, pod_uid: &str, phase: ContainerPhase) -> Vec<ContainerReading> {
        let Ok(pod_uid) = component(pod_uid) else { return Vec::new() };
        let cgroups = &self.inner.host_features.cgroups;
        let has_own_network = phase == ContainerPhase::Running && self.netns_path(pod_uid).exists();
        let connections = |cgroup: &str| {
            parse_connections(&fs::read_to_string(format!("/proc/{}/net/snmp", cgroups.any_process(cgroup)?)).ok()?)
        };
        let read = |entry: fs::DirEntry| {
            let bundle = entry.path();
            let exit = read_exit(&bundle);
            if exit.is_some() != (phase == ContainerPhase::Exited) {
                return None;
            }
            let record = read_record(&bundle)?;
            let is_oom_killed = exit.as_ref().is_some_and(|exit| exit.oom_killed);
            let reached_limit = || if is_oom_killed { cgroups.unified_memory_limit(&record.cgroup) } else { None };
            Some(ContainerReading {
                created: fs::metadata(bundle.join(RECORD_FILE)).ok()?.modified().ok()?.try_into().ok()?,
                time: exit.as_ref().map_or_else(Timestamp::now, |exit| exit.finished_at),
                usage: cgroups.usage(&record.cgroup)?,
                peak_bytes: cgroups.peak_memory(&record.cgroup).or_else(reached_limit).unwrap_or(0),
                has_exited: exit.is_some(),
                is_oom_killed,
                oom_kills: cgroups.oom_kills(&record.cgroup),
                connections: if has_own_network { connections(&record.cgroup) } else { None },
                name: record.name,
                attempt: record.attempt,
            })
        };
        fs::read_dir(self.pod_dir(pod_uid).join("containers"))
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(read)
            .collect()
    }
}

/// The file has a line of names, and then one of values, for each protocol.
fn parse_connections(snmp: &str) -> Option<Connections> {
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let fields = lines.next()?.zip(lines.next()?);
    let value = |wanted: &str| fields.clone().find(|(name, _)| *name == wanted)?.1.parse().ok();
    Some(Connections { attempted: value("ActiveOpens")?, failed: value("AttemptFails")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_connections_by_the_names_of_their_columns() {
        let snmp = "Ip: Forwarding\nIp: 1\nTcp: MaxConn ActiveOpens PassiveOpens AttemptFails\nTcp: -1 9 5 7\n";
        assert_eq!(parse_connections(snmp), Some(Connections { attempted: 9, failed: 7 }));
        assert_eq!(parse_connections("Tcp: ActiveOpens\n"), None);
    }
}
