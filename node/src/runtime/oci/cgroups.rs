//! The cgroup limits and cgroup mounts of an OCI config.

use std::path::Path;

use serde_json::{Value, json};

use super::OciInput;

pub(super) fn resources(input: &OciInput) -> Value {
    let limits = &input.spec.resources;
    let mut out = json!({});
    if let Some(limit) = limits.memory_limit.filter(|_| input.host_features.cgroups.supports("memory")) {
        out["memory"] = json!({"limit": limit});
    }
    if input.host_features.cgroups.supports("cpu") && (limits.cpu_shares.is_some() || limits.cpu_quota.is_some()) {
        let mut cpu = json!({});
        if let Some(shares) = limits.cpu_shares {
            cpu["shares"] = json!(shares);
        }
        if let Some(quota) = limits.cpu_quota {
            cpu["quota"] = json!(quota);
            cpu["period"] = json!(limits.cpu_period.unwrap_or(100_000));
        }
        out["cpu"] = cpu;
    }
    if let Some(limit) = limits.pids_limit.filter(|_| input.host_features.cgroups.supports("pids")) {
        out["pids"] = json!({"limit": limit});
    }
    if input.host_features.cgroups.supports("devices") {
        out["devices"] = json!([{"allow": input.spec.security.privileged, "access": "rwm"}]);
    }
    out
}

/// Adds the mounts of `/sys/fs/cgroup`. cgroup v1 hierarchies are bind-mounted one by one, because libcontainer's own
/// mount of them ignores `ro`, which would let a container raise its own limits.
pub(super) fn cgroup_mounts(input: &OciInput, out: &mut Vec<Value>) {
    let access = if input.spec.security.privileged { "rw" } else { "ro" };
    if input.host_features.cgroups.is_unified() {
        out.push(json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
            "options": ["nosuid", "noexec", "nodev", access]}));
        return;
    }
    out.push(json!({"destination": "/sys/fs/cgroup", "type": "tmpfs", "source": "tmpfs",
        "options": ["nosuid", "noexec", "nodev", "mode=755", "size=64k"]}));
    for hierarchy in input.host_features.cgroups.v1() {
        // Mount only the controllers that programs read to learn their limits.
        let is_exposed = |c: &String| match c.as_str() {
            "cpu" | "cpuacct" | "cpuset" | "memory" | "pids" => true,
            // Docker in a container does not start without them.
            "blkio" | "devices" | "freezer" => input.spec.security.privileged,
            _ => false,
        };
        let Some(name) = hierarchy.mount.file_name().filter(|_| hierarchy.controllers.iter().any(is_exposed)) else {
            continue;
        };
        out.push(json!({"destination": Path::new("/sys/fs/cgroup").join(name), "type": "bind",
            "source": hierarchy.dir(input.cgroup), "options": ["bind", "nosuid", "noexec", "nodev", access]}));
    }
}
