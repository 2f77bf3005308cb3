//! Local ephemeral storage usage and limits. Pure, except for [`measure`].
//!
//! As in the kubelet, a pod is `Evicted` if an emptyDir exceeds its `sizeLimit`, a container its `ephemeral-storage`
//! limit, or the pod the sum of those limits. Critical pods are exempt.

use std::{collections::BTreeMap, path::PathBuf};

use api::meta::quantity;
use host::util::fs_tree::{self, TreeUsage};
use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::api::resource::Quantity,
};
use shared::resources::Resources;

use super::spec::container_limits;
use crate::eviction::{Eviction, has_critical_priority};

const EPHEMERAL_STORAGE: &str = "ephemeral-storage";

const EMPTY_DIR_SIGNAL: &str = "emptydirfs.limit";
const POD_SIGNAL: &str = "ephemeralpodfs.limit";
const CONTAINER_SIGNAL: &str = "ephemeralcontainerfs.limit";
/// The kubelet's eviction signals for these limits.
pub const LIMIT_SIGNALS: [&str; 3] = [EMPTY_DIR_SIGNAL, POD_SIGNAL, CONTAINER_SIGNAL];

/// Bytes on the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// By emptyDir name. Memory-backed ones are excluded, as tmpfs enforces their limit.
    pub volumes: BTreeMap<String, u64>,
    /// By container name: writable layer, log and termination message.
    pub containers: BTreeMap<String, u64>,
    /// Shared files such as `/etc/hosts`.
    pub files: u64,
    /// The number of files and directories in all of these.
    pub inodes: u64,
}

/// The paths to measure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoragePaths {
    pub volumes: BTreeMap<String, PathBuf>,
    pub containers: BTreeMap<String, Vec<PathBuf>>,
    pub files: Vec<PathBuf>,
}

/// The usage of a path with too many files to count.
const UNCOUNTED: u64 = u64::MAX;

fn limit(container: &Container) -> Option<&Quantity> {
    container.resources.as_ref()?.limits.as_ref()?.get(EPHEMERAL_STORAGE)
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(host::util::pod_object::containers)
}

/// The emptyDirs on the disk, with their limits.
fn empty_dirs(pod: &Pod) -> impl Iterator<Item = (&str, Option<&Quantity>)> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    volumes.filter_map(|v| {
        let source = v.empty_dir.as_ref()?;
        source.medium.as_deref().unwrap_or_default().is_empty().then_some((v.name.as_str(), source.size_limit.as_ref()))
    })
}

/// Whether the pod has any storage limit.
pub fn has_limits(pod: &Pod) -> bool {
    containers(pod).any(|c| limit(c).is_some()) || empty_dirs(pod).any(|(_, size)| size.is_some())
}

/// The names of the volumes that count toward a pod's usage: its emptyDirs on disk.
pub fn counted_volumes(pod: &Pod) -> impl Iterator<Item = &str> {
    empty_dirs(pod).map(|(name, _)| name)
}

impl Usage {
    pub fn total(&self) -> u64 {
        self.parts().fold(0, u64::saturating_add)
    }

    fn parts(&self) -> impl Iterator<Item = u64> {
        self.volumes.values().chain(self.containers.values()).copied().chain([self.files])
    }
}

/// Returns the eviction if a limit is exceeded, worded as by the kubelet.
pub fn limit_eviction(pod: &Pod, usage: &Usage) -> Option<Eviction> {
    let mut eviction = exceeded(pod, usage).filter(|_| !has_critical_priority(pod))?;
    if usage.parts().any(|n| n == UNCOUNTED) {
        eviction.message += "It has more files than can be counted. ";
    }
    Some(eviction)
}

fn exceeded(pod: &Pod, usage: &Usage) -> Option<Eviction> {
    let exceeds = |used: u64, limit: &Quantity| i64::try_from(used).unwrap_or(i64::MAX) > quantity::units(limit);
    let usage_of = |map: &BTreeMap<String, u64>, name: &str| map.get(name).copied().unwrap_or(0);
    for (name, size) in empty_dirs(pod).filter_map(|(name, size)| Some((name, size?))) {
        // A zero limit means unlimited.
        if quantity::units(size) > 0 && exceeds(usage_of(&usage.volumes, name), size) {
            let message = format!("Usage of EmptyDir volume {name:?} exceeds the limit {:?}. ", size.0);
            return Some(Eviction::immediate(EMPTY_DIR_SIGNAL, message));
        }
    }
    let limits: Vec<(&Container, &Quantity)> = containers(pod).filter_map(|c| Some((c, limit(c)?))).collect();
    let total = pod.spec.as_ref().map_or(0, |spec| {
        let overhead = Resources::parse(spec.overhead.as_ref());
        container_limits(spec).ephemeral_storage.saturating_add(overhead.ephemeral_storage)
    });
    if !limits.is_empty() && i64::try_from(usage.total()).unwrap_or(i64::MAX) > total {
        let total = match limits.as_slice() {
            [(_, only)] => only.0.clone(),
            _ => total.to_string(),
        };
        let message = format!("Pod ephemeral local storage usage exceeds the total limit of containers {total}. ");
        return Some(Eviction::immediate(POD_SIGNAL, message));
    }
    let (container, limit) = limits
        .into_iter()
        .find(|(c, limit)| quantity::units(limit) > 0 && exceeds(usage_of(&usage.containers, &c.name), limit))?;
    let message = format!("Container {} exceeded its local ephemeral storage limit {:?}. ", container.name, limit.0);
    Some(Eviction::immediate(CONTAINER_SIGNAL, message))
}

/// Measures usage, blocking. Missing paths count as zero.
pub fn measure(paths: &StoragePaths) -> Usage {
    let mut inodes = 0u64;
    let mut bytes = |path: &PathBuf| {
        let uncounted = TreeUsage { bytes: UNCOUNTED, inodes: UNCOUNTED };
        let usage = fs_tree::measure(path).map(|usage| usage.unwrap_or(uncounted)).unwrap_or_default();
        inodes = inodes.saturating_add(usage.inodes);
        usage.bytes
    };
    let volumes = paths.volumes.iter().map(|(name, path)| (name.clone(), bytes(path))).collect();
    let mut total_bytes = |paths: &[PathBuf]| paths.iter().map(&mut bytes).fold(0, u64::saturating_add);
    let containers = paths.containers.iter().map(|(name, paths)| (name.clone(), total_bytes(paths))).collect();
    let files = total_bytes(&paths.files);
    Usage { volumes, containers, files, inodes }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod() -> Pod {
        let limits = |size: &str| json!({"limits": {"ephemeral-storage": size}});
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {
            "volumes": [
                {"name": "v", "emptyDir": {"sizeLimit": "1Mi"}},
                {"name": "unlimited", "emptyDir": {}},
                {"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "1Ki"}},
            ],
            "containers": [{"name": "a", "resources": limits("1Mi")}, {"name": "b", "resources": limits("4Mi")}],
        }}))
        .expect("a pod")
    }

    #[test]
    fn reports_exceeded_limit() {
        // Sizes are in KiB.
        let usage = |volumes: &[(&str, u64)], containers: &[(&str, u64)]| {
            let to_bytes = |list: &[(&str, u64)]| list.iter().map(|(name, n)| ((*name).to_owned(), n << 10)).collect();
            Usage { volumes: to_bytes(volumes), containers: to_bytes(containers), ..Usage::default() }
        };
        let uncounted = Usage { containers: [("a".to_owned(), UNCOUNTED)].into(), ..Usage::default() };
        let table = [
            (usage(&[("v", 1024), ("unlimited", 2048)], &[("a", 1024), ("b", 1024)]), None),
            (usage(&[("v", 1025)], &[]), Some("Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ")),
            (
                usage(&[], &[("a", 1025), ("b", 1)]),
                Some("Container a exceeded its local ephemeral storage limit \"1Mi\". "),
            ),
            (
                usage(&[("unlimited", 3000)], &[("a", 1000), ("b", 2000)]),
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 5242880. "),
            ),
            (usage(&[("m", 100)], &[]), None),
            (Usage { files: 5 << 20, ..Usage::default() }, None),
            (
                Usage { files: 6 << 20, ..Usage::default() },
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 5242880. "),
            ),
            (
                uncounted,
                Some(
                    "Pod ephemeral local storage usage exceeds the total limit of containers 5242880. \
                     It has more files than can be counted. ",
                ),
            ),
        ];
        for (usage, expected) in table {
            assert_eq!(limit_eviction(&pod(), &usage).map(|it| it.message).as_deref(), expected, "{usage:?}");
        }
        assert!(has_limits(&pod()) && !has_limits(&Pod::default()));
        assert_eq!(counted_volumes(&pod()).collect::<Vec<_>>(), ["v", "unlimited"]);
    }

    #[test]
    fn measures_disk_usage() {
        let tmp = tempfile::tempdir().expect("a directory");
        std::fs::write(tmp.path().join("file"), vec![1u8; 2 << 20]).expect("written");
        let paths_to_measure = StoragePaths {
            volumes: [("v".to_owned(), tmp.path().to_owned())].into(),
            containers: [("a".to_owned(), vec![tmp.path().join("not-there")])].into(),
            files: vec![tmp.path().join("file"), tmp.path().join("not-there")],
        };
        let usage = measure(&paths_to_measure);
        assert!(usage.volumes["v"] >= 2 << 20 && usage.containers["a"] == 0 && usage.files >= 2 << 20, "{usage:?}");
        assert_eq!(usage.inodes, 3, "the volume, and the file under both of its paths");
        assert!(limit_eviction(&pod(), &usage).is_some());
    }

    #[test]
    fn init_containers_do_not_add_to_pod_storage() {
        let size = json!({"ephemeral-storage": "100"});
        let container = |name: &str| json!([{"name": name, "resources": {"requests": size, "limits": size}}]);
        let spec = json!({"containers": container("c"), "initContainers": container("i")});
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "over"}, "spec": spec})).expect("a pod");
        assert!(exceeded(&pod, &Usage { files: 150, ..Usage::default() }).is_some());
    }

    #[test]
    fn spares_critical_pods_and_containers_with_a_zero_limit() {
        let usage = Usage { containers: [("a".to_owned(), 2 << 20)].into(), ..Usage::default() };
        let (mut critical, mut zero) = (pod(), pod());
        critical.spec.as_mut().expect("a spec").priority = Some(host::shutdown::CRITICAL_PRIORITY);
        zero.spec.as_mut().expect("a spec").containers[0].resources =
            serde_json::from_value(json!({"limits": {"ephemeral-storage": "0"}})).expect("resources");
        assert_eq!([pod(), critical, zero].map(|pod| limit_eviction(&pod, &usage).is_some()), [true, false, false]);
    }
}
