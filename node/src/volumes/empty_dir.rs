//! emptyDir volumes: on disk, in memory, or in huge pages.

use std::{collections::BTreeSet, fs, io, os::unix::fs::PermissionsExt, path::Path};

use api::meta::quantity::{self, Quantity};
use host::{mounts, util::pod_object::containers};
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use super::{fs_group, mount_filesystem};

/// What backs an emptyDir.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Medium {
    Disk,
    Memory,
    HugePages { page_bytes: i64 },
}

/// Creates the volume at `dir`, unless it exists. `memory` is the most that the pod can use on this node.
pub fn provide(dir: &Path, source: &EmptyDirVolumeSource, pod: &Pod, memory: Option<i64>) -> io::Result<()> {
    let is_new = !dir.exists();
    let medium = match medium(source.medium.as_deref().unwrap_or_default(), pod) {
        Err(reason) if is_new => return Err(io::Error::other(reason)),
        // Such a volume may exist on disk, with the files of a pod that resumes.
        medium => medium.unwrap_or(Medium::Disk),
    };
    fs::create_dir_all(dir)?;
    match medium {
        Medium::Disk if is_new => {}
        Medium::Memory if !mounts::is_mounted(dir) => {
            let size = tmpfs_size(source, memory).map(|size| format!(",size={size}")).unwrap_or_default();
            mount_filesystem("tmpfs", dir, &format!("mode=0777{size}"))?;
        }
        Medium::HugePages { page_bytes } if !mounts::is_mounted(dir) => {
            let size = tmpfs_size(source, None).map(|size| format!(",size={size}")).unwrap_or_default();
            mount_filesystem("hugetlbfs", dir, &format!("pagesize={page_bytes}{size}")).map_err(|error| {
                io::Error::other(format!("cannot mount hugetlbfs with pages of {page_bytes} bytes: {error}"))
            })?;
        }
        _ => return Ok(()),
    }
    let group = fs_group(pod);
    // Files that containers create belong to the pod's group.
    let mode = if group.is_some() { 0o2777 } else { 0o777 };
    // Sticky, like any tmpfs: some programs reject a /tmp without it.
    let mode = if medium == Medium::Memory { mode | 0o1000 } else { mode };
    if group.is_some() {
        std::os::unix::fs::chown(dir, None, group)?;
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(mode))
}

/// Parses `emptyDir.medium`. The size of huge pages must be one that the pod requests.
fn medium(name: &str, pod: &Pod) -> Result<Medium, String> {
    let unknown = || format!("unknown storage medium {name:?}: use Memory, HugePages or HugePages-SIZE");
    let named_size = match name {
        "" => return Ok(Medium::Disk),
        "Memory" => return Ok(Medium::Memory),
        "HugePages" => None,
        _ => Some(size_after("HugePages-", name).ok_or_else(unknown)?),
    };
    let mut sizes = requested_page_sizes(pod);
    sizes.retain(|size| named_size.is_none_or(|named| named == *size));
    match (sizes.first(), sizes.len()) {
        (Some(&page_bytes), 1) => Ok(Medium::HugePages { page_bytes }),
        (Some(_), _) => Err("medium HugePages is ambiguous, because the pod requests several page sizes: name one, \
            as in HugePages-2Mi"
            .to_owned()),
        (None, _) => {
            let size = name.strip_prefix("HugePages-").unwrap_or("SIZE");
            Err(format!("medium {name} needs a request for the resource hugepages-{size}, and the pod has none"))
        }
    }
}

fn requested_page_sizes(pod: &Pod) -> BTreeSet<i64> {
    let of_pod = pod.spec.iter().filter_map(|spec| spec.resources.as_ref());
    let of_containers = pod.spec.iter().flat_map(containers).filter_map(|container| container.resources.as_ref());
    let requests = of_pod.chain(of_containers).flat_map(|resources| resources.requests.iter().flatten());
    requests.filter_map(|(resource, _)| size_after("hugepages-", resource)).collect()
}

fn size_after(prefix: &str, name: &str) -> Option<i64> {
    Some(name.strip_prefix(prefix)?.parse::<Quantity>().ok()?.units())
}

/// Returns the size of a memory-backed emptyDir, capped at `memory`, since ENOSPC is better than an OOM kill.
fn tmpfs_size(source: &EmptyDirVolumeSource, memory: Option<i64>) -> Option<i64> {
    let size = source.size_limit.as_ref().map(quantity::units).filter(|size| *size > 0);
    size.into_iter().chain(memory).min()
}

#[cfg(test)]
mod tests {
    use nix::sys::statfs::{HUGETLBFS_MAGIC, statfs};
    use serde_json::{from_value, json};

    use super::*;

    /// A pod with one container for each requested page size.
    fn pod(sizes: &[&str]) -> Pod {
        let container = |size| json!({"name": "c", "resources": {"requests": {format!("hugepages-{size}"): "1Gi"}}});
        from_value(json!({"spec": {"containers": sizes.iter().map(container).collect::<Vec<_>>()}})).expect("a pod")
    }

    fn source(medium: &str) -> EmptyDirVolumeSource {
        EmptyDirVolumeSource { medium: Some(medium.to_owned()), ..EmptyDirVolumeSource::default() }
    }

    #[test]
    fn page_size_is_one_that_the_pod_requests() {
        for (name, requests, expected) in [
            ("HugePages", &["2Mi", "2048Ki"][..], Ok(2 << 20)),
            ("HugePages-1Gi", &["2Mi", "1Gi"], Ok(1 << 30)),
            ("HugePages", &["2Mi", "1Gi"], Err("ambiguous")),
            ("HugePages", &[], Err("hugepages-SIZE")),
            ("HugePages-1Gi", &["2Mi"], Err("hugepages-1Gi")),
            ("HugePages-big", &["2Mi"], Err("unknown storage medium")),
            ("memory", &[], Err("unknown storage medium")),
        ] {
            match (medium(name, &pod(requests)), expected) {
                (Ok(found), Ok(page_bytes)) => assert_eq!(found, Medium::HugePages { page_bytes }),
                (Err(reason), Err(text)) => assert!(reason.contains(text), "{reason}"),
                (found, _) => panic!("{name} {requests:?}: {found:?}"),
            }
        }
    }

    #[test]
    fn huge_pages_are_mounted_once() {
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = tmp.path().canonicalize().expect("canonical path").join("v");
        let source = from_value(json!({"medium": "HugePages", "sizeLimit": "4Mi"})).expect("a source");
        let results = [(); 2].map(|()| provide(&dir, &source, &pod(&["2Mi"]), None).is_ok());
        let (found, mode) = (statfs(&dir).expect("a file system"), dir.metadata().expect("found").permissions().mode());
        nix::mount::umount(&dir).expect("unmounted");
        assert_eq!((results, mounts::is_mounted(&dir)), ([true; 2], false));
        assert_eq!((found.filesystem_type(), found.block_size(), mode & 0o7777), (HUGETLBFS_MAGIC, 2 << 20, 0o777));
        assert_eq!(found.blocks(), 2);
    }

    #[test]
    fn invalid_medium_fails_unless_an_earlier_release_created_the_volume() {
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = tmp.path().join("v");
        let result = || provide(&dir, &source("HugePages"), &pod(&[]), None);
        assert!(result().is_err() && result().is_err());
        fs::create_dir(&dir).expect("created");
        result().expect("kept on disk");
    }

    #[test]
    fn memory_empty_dir_is_capped_at_pod_limit() {
        for (size, memory, expected) in [
            (None, None, None),
            (None, Some(64 << 20), Some(64 << 20)),
            (Some("1Mi"), Some(64 << 20), Some(1 << 20)),
            (Some("1Gi"), Some(64 << 20), Some(64 << 20)),
            (Some("0"), None, None),
        ] {
            let source = from_value(json!({"sizeLimit": size})).expect("a source");
            assert_eq!(tmpfs_size(&source, memory), expected, "{size:?} {memory:?}");
        }
    }
}
