//! The cgroup limits and cgroup mounts of an OCI config.

use std::{collections::BTreeSet, path::Path};

use host::cgroup::{Cgroups, page_size_name};
use serde_json::{Value, json};

use super::OciInput;
use crate::protocol::Resources;

pub(super) fn resources(input: &OciInput) -> Value {
    let mut out = limits(&input.host_features.cgroups, input.cgroup, &input.spec.resources);
    let all_devices = json!({"allow": input.spec.security.privileged, "access": "rwm"});
    if !input.uses_libcontainer() {
        // Runtimes differ in whether their default devices include /dev/net/tun.
        let tun = json!({"allow": true, "type": "c", "major": 10, "minor": 200, "access": "rwm"});
        out["devices"] = json!([all_devices, tun]);
    } else if input.host_features.cgroups.supports("devices") {
        out["devices"] = json!([all_devices]);
    }
    out
}

/// Omits the limits of controllers that `cgroup` lacks, since they would keep the container from starting.
fn limits(cgroups: &Cgroups, cgroup: &str, limits: &Resources) -> Value {
    let mut out = json!({});
    if let Some(limit) = limits.memory_limit.filter(|_| cgroups.is_enabled("memory", cgroup)) {
        out["memory"]["limit"] = json!(limit);
        // The limit on memory and swap together.
        if cgroups.has_v1_swap_limit() {
            out["memory"]["swap"] = json!(limit);
        }
    }
    // On v2 the agent writes the weight, as in a resize: OCI runtimes differ in how they convert shares.
    if let Some(shares) = limits.cpu_shares.filter(|_| !cgroups.is_unified() && cgroups.is_enabled("cpu", cgroup)) {
        out["cpu"]["shares"] = json!(shares);
    }
    if let Some(quota) = limits.cpu_quota.filter(|_| cgroups.is_enabled("cpu", cgroup)) {
        out["cpu"]["quota"] = json!(quota);
        out["cpu"]["period"] = json!(limits.cpu_period.unwrap_or(100_000));
    }
    if let Some(limit) = limits.pids_limit.filter(|_| cgroups.is_enabled("pids", cgroup)) {
        out["pids"]["limit"] = json!(limit);
    }
    let hugepages = cgroups.huge_page_limits(&limits.hugepages);
    if !hugepages.is_empty() && cgroups.is_enabled("hugetlb", cgroup) {
        let limit = |(size, bytes): (u64, u64)| json!({"pageSize": page_size_name(size), "limit": bytes});
        out["hugepageLimits"] = hugepages.into_iter().map(limit).collect();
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
    for hierarchy in input.host_features.cgroups.v1().filter(|hierarchy| hierarchy.dir(input.cgroup).is_dir()) {
        let name = hierarchy.mount.file_name().unwrap_or_default().to_string_lossy();
        // Programs find `cpu,cpuacct` under either name too.
        for name in BTreeSet::from_iter(name.split(',').chain([&*name])) {
            out.push(json!({"destination": Path::new("/sys/fs/cgroup").join(name), "type": "bind",
                            "source": hierarchy.dir(input.cgroup),
                            "options": ["bind", "nosuid", "noexec", "nodev", access]}));
        }
    }
}

#[cfg(test)]
mod tests {
    use host::cgroup::fake::Tree;

    use super::*;

    #[test]
    fn limits_follow_the_cgroup_version() {
        let resources = Resources {
            cpu_shares: Some(512),
            memory_limit: Some(4096),
            hugepages: [(2 << 20, 2 << 20)].into(),
            ..Resources::default()
        };
        let v1 = Tree::v1(&["cpu", "memory"]);
        assert_eq!(limits(&v1.cgroups, "/c", &resources), json!({"cpu": {"shares": 512}, "memory": {"limit": 4096}}));
        v1.write("memory/memory.memsw.limit_in_bytes", "-1");
        assert_eq!(limits(&v1.cgroups, "/c", &resources)["memory"], json!({"limit": 4096, "swap": 4096}));

        let hugepages = json!([{"pageSize": "2MB", "limit": 2_097_152}, {"pageSize": "1GB", "limit": 0}]);
        let expected = json!({"memory": {"limit": 4096}, "hugepageLimits": hugepages});
        let v2 = Tree::v2("cpu memory hugetlb");
        v2.write("c/cgroup.controllers", "cpu memory hugetlb");
        assert_eq!(limits(&v2.cgroups, "/c", &resources), expected);
    }

    #[test]
    fn omits_limits_of_refused_controllers() {
        let resources = Resources { cpu_quota: Some(50_000), memory_limit: Some(4096), ..Resources::default() };
        let v2 = Tree::v2("cpu memory hugetlb");
        v2.write("c/cgroup.controllers", "memory");
        assert_eq!(limits(&v2.cgroups, "/c", &resources), json!({"memory": {"limit": 4096}}));
    }
}
