//! Finds the memory limit that cgroups v1 or v2 put on a process. Pure.

use std::path::{Path, PathBuf};

use procfs::process::MountInfo;

/// Returns the lowest limit of this process's memory cgroup and its ancestors. `read` returns a file's text.
pub fn limit_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup"))?;
    let mountinfo = read(Path::new("/proc/self/mountinfo"))?;
    // On a hybrid host, the v2 hierarchy has no memory controller.
    let (version, cgroup) =
        [Version::V1, Version::V2].into_iter().find_map(|version| Some((version, version.cgroup(&memberships)?)))?;
    // A later mount covers an earlier one at the same place.
    let mount = mountinfo.lines().rev().find_map(|line| version.mount(line, cgroup))?;
    let dirs = mount.cgroup_dir.ancestors().take_while(|dir| dir.starts_with(&mount.point));
    dirs.filter_map(|dir| version.limit_bytes(dir, &read)).min()
}

#[derive(Clone, Copy)]
enum Version {
    V1,
    V2,
}

/// A mount of the hierarchy with the memory controller.
struct Mount {
    point: PathBuf,
    cgroup_dir: PathBuf,
}

impl Version {
    /// Finds the memory cgroup in the text of `/proc/self/cgroup`.
    fn cgroup(self, memberships: &str) -> Option<&Path> {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_match = match self {
                Version::V1 => lists_memory(controllers),
                Version::V2 => controllers.is_empty(),
            };
            is_match.then_some(Path::new(path))
        })
    }

    /// Parses a line of `/proc/self/mountinfo`, if its mount shows `cgroup`. A container may see only a subtree.
    fn mount(self, line: &str, cgroup: &Path) -> Option<Mount> {
        let mount = MountInfo::from_line(line).ok()?;
        let is_match = match self {
            Version::V1 => mount.fs_type == "cgroup" && mount.super_options.contains_key("memory"),
            Version::V2 => mount.fs_type == "cgroup2",
        };
        // Containers' own mounts are in the table too, and may show a part of the hierarchy only.
        if !is_match || !mount.mount_point.starts_with("/sys/fs/cgroup") {
            return None;
        }
        let cgroup_dir = mount.mount_point.join(cgroup.strip_prefix(&mount.root).ok()?);
        Some(Mount { point: mount.mount_point, cgroup_dir })
    }

    fn limit_bytes(self, dir: &Path, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        match self {
            // This figure includes the ancestors that a container cannot see.
            Version::V1 => {
                let stat = read(&dir.join("memory.stat"))?;
                stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok())
            }
            // Above `memory.high`, the kernel all but stops a process whose memory it cannot reclaim.
            Version::V2 => ["memory.max", "memory.high"]
                .into_iter()
                .filter_map(|file| read(&dir.join(file))?.trim().parse().ok())
                .min(),
        }
    }
}

fn lists_memory(names: &str) -> bool {
    names.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "41 31 0:38 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n";
    const HYBRID: &str = "36 27 0:32 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
        40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
        46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    const V1_CONTAINER: &str = "40 36 0:36 /docker/a /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";

    /// The paths of `files` are relative to `/sys/fs/cgroup`.
    fn limit(mountinfo: &str, memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_bytes(|path| match path.to_str()? {
            "/proc/self/mountinfo" => Some(mountinfo.to_owned()),
            "/proc/self/cgroup" => Some(memberships.to_owned()),
            _ => {
                let path = path.strip_prefix("/sys/fs/cgroup").ok()?;
                files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
            }
        })
    }

    #[test]
    fn takes_lowest_limit_of_v2_ancestors() {
        let files = [("a/b/memory.max", "max\n"), ("a/memory.max", "400\n"), ("c/memory.max", "100\n")];
        assert_eq!(limit(V2, "0::/a/b\n", &files), Some(400));
        assert_eq!(limit(V2, "0::/a/b\n", &[files[1], ("a/b/memory.high", "300\n")]), Some(300));
        assert_eq!(limit(V2, "0::/a/b\n", &files[..1]), None);
    }

    #[test]
    fn container_keeps_its_limit_after_the_node_moves_it() {
        for memberships in ["0::/\n", "0::/init\n"] {
            assert_eq!(limit(V2, memberships, &[("memory.max", "400\n"), ("init/memory.max", "max\n")]), Some(400));
        }
    }

    #[test]
    fn reads_v1_on_hybrid_hosts_and_in_containers() {
        let stat = "rss 1\nhierarchical_memory_limit 400\nhierarchical_memsw_limit 800\n";
        assert_eq!(limit(HYBRID, "4:memory:/a\n1:cpu:/\n0::/\n", &[("memory/a/memory.stat", stat)]), Some(400));
        assert_eq!(limit(V1_CONTAINER, "4:memory:/docker/a\n", &[("memory/memory.stat", stat)]), Some(400));
        assert_eq!(limit(V1_CONTAINER, "4:memory:/other\n", &[("memory/memory.stat", stat)]), None);
        assert_eq!(limit("", "", &[]), None);
    }
}
