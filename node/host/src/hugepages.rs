//! The kernel's pools of huge pages, and their names as Kubernetes resources.

use std::{collections::BTreeMap, fs, path::Path};

use api::meta::quantity::Quantity;

const RESOURCE_PREFIX: &str = "hugepages-";

/// Returns the bytes in the pool of each page size that the kernel supports, by page size in bytes.
pub fn pools() -> BTreeMap<u64, u64> {
    read_pools(Path::new("/sys/kernel/mm/hugepages"))
}

/// Returns the resource name for a page size in bytes, such as `hugepages-2Mi`.
pub fn resource_name(page_size: u64) -> String {
    format!("{RESOURCE_PREFIX}{}", Quantity::from_bytes(i64::try_from(page_size).unwrap_or(i64::MAX)))
}

/// Returns the page size in bytes that a resource name stands for, or `None` for any other resource.
pub fn page_size(resource_name: &str) -> Option<u64> {
    let size: Quantity = resource_name.strip_prefix(RESOURCE_PREFIX)?.parse().ok()?;
    u64::try_from(size.units()).ok().filter(|bytes| *bytes > 0)
}

fn read_pools(dir: &Path) -> BTreeMap<u64, u64> {
    let read_pool = |entry: fs::DirEntry| {
        let kibibytes: u64 =
            entry.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: u64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some((kibibytes * 1024, kibibytes * 1024 * pages))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(read_pool).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_pools() {
        let dir = tempfile::tempdir().unwrap();
        for (name, pages) in [("hugepages-2048kB", "3\n"), ("hugepages-1048576kB", "0\n")] {
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::write(dir.path().join(name).join("nr_hugepages"), pages).unwrap();
        }
        assert_eq!(read_pools(dir.path()), BTreeMap::from([(2 << 20, 6 << 20), (1 << 30, 0)]));
    }

    #[test]
    fn converts_between_page_sizes_and_resource_names() {
        for (name, size) in [("hugepages-64Ki", 64 << 10), ("hugepages-2Mi", 2 << 20), ("hugepages-1Gi", 1 << 30)] {
            assert_eq!((resource_name(size).as_str(), page_size(name)), (name, Some(size)));
        }
        assert_eq!(["memory", "hugepages-", "hugepages-0", "hugepages--1"].map(page_size), [None; 4]);
    }
}
