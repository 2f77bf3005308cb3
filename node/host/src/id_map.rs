//! The user and group IDs that exist in the node's user namespace.

use std::{ops::RangeInclusive, sync::LazyLock};

use super::{info, isolation};

pub static UIDS: LazyLock<IdMap> = LazyLock::new(|| IdMap::parse(&info::read("/proc/self/uid_map")));
pub static GIDS: LazyLock<IdMap> = LazyLock::new(|| IdMap::parse(&info::read("/proc/self/gid_map")));

/// Empty on a kernel without user namespaces, where every ID exists.
pub struct IdMap(Vec<RangeInclusive<u32>>);

impl IdMap {
    fn parse(text: &str) -> IdMap {
        let range = |line: &str| {
            let fields: Vec<u32> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
            let [first, _, count] = fields[..] else { return None };
            Some(first..=first.checked_add(count.checked_sub(1)?)?)
        };
        IdMap(text.lines().filter_map(range).collect())
    }

    pub fn highest(&self) -> u32 {
        self.0.iter().map(|range| *range.end()).max().unwrap_or(u32::MAX)
    }

    /// Fails for an unmapped ID, of which the kernel would only say that it is an invalid argument.
    pub fn check(&self, field: &str, id: u32) -> Result<(), String> {
        if self.0.is_empty() || self.0.iter().any(|range| range.contains(&id)) {
            return Ok(());
        }
        let remedy = match isolation::is_rootless() {
            true => "extend your ranges in /etc/subuid and /etc/subgid and restart the cluster",
            false => "map more IDs",
        };
        Err(format!(
            "{field} {id} is not mapped in the node's user namespace, whose highest ID is {}: use another ID, or {remedy}",
            self.highest()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mapped_ids_pass() {
        let rootless = "0 1000 1\n   1 100000 65536";
        for (text, id, is_mapped) in [
            (rootless, 0, true),
            (rootless, 65536, true),
            (rootless, 65537, false),
            ("0 0 4294967295", u32::MAX - 1, true),
            ("", 70000, true),
        ] {
            assert_eq!(IdMap::parse(text).check("runAsUser", id).is_ok(), is_mapped, "{id} in {text:?}");
        }
    }
}
