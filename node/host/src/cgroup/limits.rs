//! Writes limits to the interface files of cgroup v1 and v2.

use std::collections::BTreeMap;
use std::io;

use super::{Cgroups, Resources, write};

/// The kernel's default CPU period, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;
/// The v1 limit on memory and swap together. It must never be below the memory limit.
const V1_SWAP_FILE: &str = "memory.memsw.limit_in_bytes";

/// A value for an interface file.
struct Setting {
    controller: &'static str,
    file: String,
    value: String,
    /// Whether the file depends on the kernel's version or configuration, and is skipped if missing.
    is_optional: bool,
}

impl Setting {
    fn new(controller: &'static str, name: &str, value: impl ToString) -> Setting {
        Setting { controller, file: format!("{controller}.{name}"), value: value.to_string(), is_optional: false }
    }

    fn optional(self) -> Setting {
        Setting { is_optional: true, ..self }
    }
}

impl Cgroups {
    /// Applies limits, creating the cgroup where needed. Skips those of controllers that the machine lacks. A limit
    /// that the kernel rejects does not keep the others from being applied.
    pub fn apply_limits(&self, path: &str, resources: &Resources) -> io::Result<()> {
        self.apply(path, &self.settings(resources))
    }

    /// Applies the settings that only a v2 container has: an OOM kill takes all of its processes, and it swaps at most
    /// `swap_bytes`.
    pub fn configure_v2_container(&self, path: &str, swap_bytes: u64) -> io::Result<()> {
        let settings = [Setting::new("memory", "oom.group", 1), Setting::new("memory", "swap.max", swap_bytes)];
        self.apply(path, &settings.map(Setting::optional))
    }

    /// Whether the v1 memory controller can limit swap.
    pub fn has_v1_swap_limit(&self) -> bool {
        self.controller_dir("memory", "/").is_some_and(|root| root.join(V1_SWAP_FILE).exists())
    }

    /// Changes the memory limit of a v1 container, whose limit on memory and swap together has the same value.
    pub fn resize_v1_memory(&self, path: &str, bytes: i64) -> io::Result<()> {
        let Some(dir) = self.controller_dir("memory", path) else { return Ok(()) };
        let value = bytes.to_string();
        let write_swap = || if dir.join(V1_SWAP_FILE).exists() { write(&dir, V1_SWAP_FILE, &value) } else { Ok(()) };
        // The larger limit must grow first and shrink last. The kernel rejects this first write when shrinking.
        let _ = write_swap();
        write(&dir, "memory.limit_in_bytes", &value)?;
        write_swap()
    }

    /// Returns a limit for every huge page size: the requested one, or else 0. Empty without the hugetlb controller.
    pub fn huge_page_limits(&self, requested: &BTreeMap<u64, u64>) -> BTreeMap<u64, u64> {
        let sizes = if self.supports("hugetlb") { &self.huge_page_sizes[..] } else { &[] };
        sizes.iter().map(|size| (*size, requested.get(size).copied().unwrap_or(0))).collect()
    }

    fn apply(&self, path: &str, settings: &[Setting]) -> io::Result<()> {
        let (mut result, mut created, mut refused) = (Ok(()), None, Vec::new());
        for setting in settings.iter().filter(|setting| self.supports(setting.controller)) {
            let Some(hierarchy) = self.hierarchy_of(setting.controller) else { continue };
            if created.replace(hierarchy) != Some(hierarchy) {
                refused = self.create(hierarchy, path)?;
            }
            if refused.contains(&setting.controller) {
                continue;
            }
            let dir = hierarchy.dir(path);
            if !setting.is_optional || dir.join(&setting.file).exists() {
                result = result.and(write(&dir, &setting.file, &setting.value));
            }
        }
        result
    }

    fn settings(&self, resources: &Resources) -> Vec<Setting> {
        let period = resources.cpu_period.unwrap_or(DEFAULT_CPU_PERIOD);
        let mut out = Vec::new();
        // The name of the limit's file in the memory and hugetlb controllers.
        let limit = if self.is_unified() {
            out.extend(resources.cpu_shares.map(|shares| Setting::new("cpu", "weight", cpu_weight(shares))));
            out.extend(resources.cpu_quota.map(|quota| Setting::new("cpu", "max", format!("{quota} {period}"))));
            "max"
        } else {
            out.extend(resources.cpu_shares.map(|shares| Setting::new("cpu", "shares", shares)));
            if let Some(quota) = resources.cpu_quota {
                out.extend([Setting::new("cpu", "cfs_period_us", period), Setting::new("cpu", "cfs_quota_us", quota)]);
            }
            "limit_in_bytes"
        };
        out.extend(resources.memory_limit.map(|bytes| Setting::new("memory", limit, bytes)));
        out.extend(resources.pids_limit.map(|count| Setting::new("pids", "max", count)));
        for (size, bytes) in resources.hugepages.iter().filter(|(size, _)| self.huge_page_sizes.contains(*size)) {
            let size = page_size_name(*size);
            out.push(Setting::new("hugetlb", &format!("{size}.{limit}"), bytes));
            // With a limit on reservations, mmap fails. Otherwise the process gets SIGBUS when it touches the page.
            out.push(Setting::new("hugetlb", &format!("{size}.rsvd.{limit}"), bytes).optional());
        }
        out
    }
}

/// Returns the hugetlb controller's name for a page size, such as `2MB`.
pub fn page_size_name(bytes: u64) -> String {
    match bytes {
        _ if bytes >= 1 << 30 => format!("{}GB", bytes >> 30),
        _ if bytes >= 1 << 20 => format!("{}MB", bytes >> 20),
        _ => format!("{}KB", bytes >> 10),
    }
}

/// Maps v1 CPU shares (2..=262144) onto v2 weights (1..=10000), linearly, as the kubelet does.
fn cpu_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9999 / 262_142
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fake::Tree;

    fn resources() -> Resources {
        Resources {
            cpu_shares: Some(1024),
            cpu_quota: Some(50_000),
            memory_limit: Some(4096),
            pids_limit: Some(7),
            hugepages: [(2 << 20, 4 << 20), (16 << 30, 0)].into(),
            ..Resources::default()
        }
    }

    #[test]
    fn writes_v2_limits() {
        let tree = Tree::v2("cpu memory pids hugetlb");
        tree.write("a/hugetlb.2MB.rsvd.max", "max");
        tree.cgroups.apply_limits("/a", &resources()).unwrap();
        tree.assert_files(&[
            ("a/cpu.weight", "39"),
            ("a/cpu.max", "50000 100000"),
            ("a/memory.max", "4096"),
            ("a/pids.max", "7"),
            ("a/hugetlb.2MB.max", "4194304"),
            ("a/hugetlb.2MB.rsvd.max", "4194304"),
            // Not a page size of this kernel.
            ("a/hugetlb.16GB.max", ""),
        ]);
    }

    #[test]
    fn writes_v1_limits() {
        let tree = Tree::v1(&["cpu", "memory", "pids", "hugetlb"]);
        tree.cgroups.apply_limits("/a", &resources()).unwrap();
        tree.assert_files(&[
            ("cpu/a/cpu.shares", "1024"),
            ("cpu/a/cpu.cfs_period_us", "100000"),
            ("cpu/a/cpu.cfs_quota_us", "50000"),
            ("memory/a/memory.limit_in_bytes", "4096"),
            ("pids/a/pids.max", "7"),
            ("hugetlb/a/hugetlb.2MB.limit_in_bytes", "4194304"),
            ("hugetlb/a/hugetlb.2MB.rsvd.limit_in_bytes", ""),
        ]);
    }

    #[test]
    fn reports_rejected_limit_and_applies_the_others() {
        let tree = Tree::v2("cpu memory pids");
        tree.break_file("a/memory.max");
        let error = tree.cgroups.apply_limits("/a", &resources()).unwrap_err().to_string();
        assert!(error.contains("a/memory.max"), "{error}");
        tree.assert_files(&[("a/cpu.weight", "39"), ("a/pids.max", "7"), ("a/hugetlb.2MB.max", "")]);
    }

    #[test]
    fn unrequested_huge_page_sizes_are_limited_to_zero() {
        let requested = BTreeMap::from([(2 << 20, 4 << 20)]);
        let expected = BTreeMap::from([(2 << 20, 4 << 20), (1 << 30, 0)]);
        assert_eq!(Tree::v2("hugetlb").cgroups.huge_page_limits(&requested), expected);
        assert!(Tree::v2("memory").cgroups.huge_page_limits(&requested).is_empty());
        assert_eq!([64 << 10, 2 << 20, 1 << 30].map(page_size_name), ["64KB", "2MB", "1GB"]);
    }

    #[test]
    fn shares_become_weights() {
        for (shares, weight) in [(2, 1), (1024, 39), (262_144, 10_000), (0, 1), (1 << 40, 10_000)] {
            assert_eq!(cpu_weight(shares), weight, "{shares}");
        }
    }
}
