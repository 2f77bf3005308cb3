//! The host IDs that the user namespaces of pods map to.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
};

use host::isolation;

use crate::protocol::IdRange;

/// The user whose subordinate IDs a kubelet uses.
const SUBORDINATE_USER: &str = "kubelet";

/// Above the IDs that `useradd` and systemd-nspawn assign, and below 2^31, which some programs read as negative.
const DEFAULT_POOL: IdPool = IdPool { first: 0x7000_0000, ranges: 4094 };

/// Consecutive [`IdRange`]s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdPool {
    first: u32,
    /// At least 1.
    ranges: u32,
}

impl IdPool {
    pub fn of_host() -> Result<IdPool, String> {
        if isolation::is_rootless() {
            return Err("a rootless cluster cannot create ID-mapped mounts: run the cluster as root".to_owned());
        }
        let read = |path: &str| match fs::read(path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(format!("cannot read {path}: {error}")),
        };
        if read("/proc/sys/user/max_user_namespaces")?.trim().parse().unwrap_or(0u64) == 0 {
            return Err("user namespaces are disabled: raise the sysctl user.max_user_namespaces".to_owned());
        }
        let pool = IdPool::parse(&read("/etc/subuid")?, &read("/etc/subgid")?)?;
        if !pool.is_within(&read("/proc/self/uid_map")?) || !pool.is_within(&read("/proc/self/gid_map")?) {
            return Err(format!(
                "the node's own user namespace does not map the IDs {} to {}: give the user {SUBORDINATE_USER} a mapped \
                 range in /etc/subuid and /etc/subgid",
                pool.first,
                pool.end() - 1
            ));
        }
        Ok(pool)
    }

    /// Returns a range that is not in `used`. The search starts at a hash of the pod's UID, so that nodes that share a
    /// kernel rarely pick the same range.
    pub fn allocate(self, pod_uid: &str, used: &[IdRange]) -> Result<IdRange, String> {
        let mut hasher = DefaultHasher::new();
        pod_uid.hash(&mut hasher);
        let start = (hasher.finish() % u64::from(self.ranges)) as u32;
        let indexes = (start..self.ranges).chain(0..start);
        let mut ranges = indexes.map(|index| IdRange { first: self.first + index * IdRange::SIZE });
        ranges.find(|range| !used.contains(range)).ok_or_else(|| {
            format!("all ID ranges are in use: give {SUBORDINATE_USER} more in /etc/subuid and /etc/subgid")
        })
    }

    /// Applies the kubelet's rules to the contents of /etc/subuid and /etc/subgid.
    fn parse(subuid: &str, subgid: &str) -> Result<IdPool, String> {
        let invalid =
            |rule: &str| format!("the range of {SUBORDINATE_USER} in /etc/subuid and /etc/subgid must {rule}");
        let entry = match (entries(subuid).as_slice(), entries(subgid).as_slice()) {
            ([], []) => return Ok(DEFAULT_POOL),
            ([uids], [gids]) if uids == gids => *uids,
            _ => return Err(invalid("be one line, the same in both files")),
        };
        let number = |text: &str| text.parse::<u32>().ok().filter(|n| *n > 0 && n.is_multiple_of(IdRange::SIZE));
        match entry.split_once(':').and_then(|(first, count)| number(first).zip(number(count))) {
            Some((first, count)) if first.checked_add(count).is_some() => {
                Ok(IdPool { first, ranges: count / IdRange::SIZE })
            }
            Some(_) => Err(invalid(&format!("end below {}", u32::MAX))),
            None => {
                Err(invalid(&format!("have a start and a length that are positive multiples of {}", IdRange::SIZE)))
            }
        }
    }

    /// Whether one line of a `uid_map` or `gid_map` covers the pool.
    fn is_within(self, id_map: &str) -> bool {
        id_map.lines().any(|line| {
            let fields: Vec<u64> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
            matches!(fields[..], [first, _, count] if first <= self.first.into() && u64::from(self.end()) <= first + count)
        })
    }

    fn end(self) -> u32 {
        self.first + self.ranges * IdRange::SIZE
    }
}

/// Returns `START:LENGTH` of each of the kubelet's lines.
fn entries(file: &str) -> Vec<&str> {
    file.lines().filter_map(|line| line.trim().strip_prefix(SUBORDINATE_USER)?.strip_prefix(':')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_kubelets_subordinate_ids() {
        for (file, expected) in [
            ("", Ok(DEFAULT_POOL)),
            ("dev:100000:65536\nkubelet2:65536:65536", Ok(DEFAULT_POOL)),
            ("dev:100000:65536\r\nkubelet:196608:131072\r\n", Ok(IdPool { first: 196_608, ranges: 2 })),
            ("kubelet:0:65536", Err("positive multiples")),
            ("kubelet:100000:65536", Err("positive multiples")),
            ("kubelet:65536", Err("positive multiples")),
            ("kubelet:4294901760:65536", Err("end below")),
            ("kubelet:65536:65536\nkubelet:131072:65536", Err("one line")),
        ] {
            match (IdPool::parse(file, file), expected) {
                (Err(error), Err(part)) => assert!(error.contains(part), "{file}: {error}"),
                (pool, expected) => assert_eq!(pool.ok(), expected.ok(), "{file}"),
            }
        }
        assert!(IdPool::parse("kubelet:65536:65536", "").unwrap_err().contains("the same in both"));
    }

    #[test]
    fn allocates_each_range_once() {
        let (pool, mut used) = (IdPool { first: 65_536, ranges: 3 }, Vec::new());
        for _ in 0..3 {
            used.push(pool.allocate("uid", &used).unwrap());
        }
        assert!(pool.allocate("other", &used).unwrap_err().contains("all ID ranges are in use"));
        used.sort_by_key(|range| range.first);
        assert_eq!(used, [65_536, 131_072, 196_608].map(|first| IdRange { first }));
    }

    #[test]
    fn pool_must_be_mapped_in_the_nodes_namespace() {
        assert!(DEFAULT_POOL.is_within("         0          0 4294967295\n"));
        assert!(!DEFAULT_POOL.is_within("0 100000 65536\n"));
        assert!(IdPool { first: 65_536, ranges: 1 }.is_within("0 100000 131072\n"));
    }
}
