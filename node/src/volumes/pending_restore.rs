//! Keeps pods off a `hostPath` or `local` volume whose data is still in a backup.
//!
//! The restore of a cluster sets [`ANNOTATION`] on these PersistentVolumes, and `minik8s backup restore --volumes`
//! removes it. Meanwhile only the machine that was backed up gives a pod a directory without files.
//!
//! No restore precedes the replacement of an agent. So each node also records its machine in [`USED_ON_ANNOTATION`],
//! and a later machine of that name gives no pod a directory without files.

use std::{io, path::Path, time::Duration};

use api::well_known::USED_ON_ANNOTATION;
use client::{Client, Patch, object};
use host::paths::StorageDirs;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use serde_json::json;
use shared::storage::claim_of;
use tokio::time::timeout;
use utils::spawn_blocking;

use super::{
    backup::{location::installed_at, unpack::has_data},
    persistent::node_path,
    used_volumes,
};
use crate::podenv::env::Sources;

/// On a PersistentVolume: the [machine](machine_of) from which the restored backup has its data.
pub const ANNOTATION: &str = "backup.minik8s.io/pending-restore";
/// Bounds the annotation of a volume that ever new nodes use.
const MAX_RECORDED_MACHINES: usize = 32;
/// Other nodes may record their machines at the same time.
const MAX_RECORD_ATTEMPTS: usize = 3;
/// For all volumes of a pod, whose start waits meanwhile.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// Tells a machine from another that had its node's name.
pub fn machine_of(node: &str, installed_at: Option<i64>) -> String {
    format!("{node}/{}", installed_at.unwrap_or_default())
}

/// Fails if the pod would start on an empty directory at `path` before the restore has filled it. Blocks.
pub(super) fn check(volume: &PersistentVolume, path: &Path, storage: &StorageDirs, pod: &Pod) -> Result<(), String> {
    let node = node_name(pod);
    let (annotation, old_machine) = match (object::annotation(volume, ANNOTATION), machine_with_data(volume, node)) {
        (Some(machine), _) => (ANNOTATION, machine),
        (None, Some(machine)) => (USED_ON_ANNOTATION, machine),
        (None, None) => return Ok(()),
    };
    if old_machine == machine_of(node, installed_at(&storage.default_dir))
        || has_data(path).unwrap_or_else(|error| error.kind() == io::ErrorKind::NotADirectory)
    {
        return Ok(());
    }
    let (name, path) = (object::name(volume), path.display());
    let also_used_on = annotation == ANNOTATION && object::annotation(volume, USED_ON_ANNOTATION).is_some();
    let removals = if also_used_on { format!("{ANNOTATION}- {USED_ON_ANNOTATION}-") } else { format!("{annotation}-") };
    Err(format!(
        "the data of persistentvolume {name:?} was on another machine, and is not restored to {path} yet: run \
         `minik8s backup restore --volumes`, or `kubectl annotate pv {name} {removals}` to continue with an empty \
         volume"
    ))
}

/// Records this machine on the `hostPath` and `local` volumes that it has prepared for the pod.
///
/// Returns `false` if that must be tried again. A failure stops no pod, since a server may refuse the patch.
/// See `api::release_0_3_0`.
pub(crate) async fn record_use(client: &Client, pod: &Pod, sources: &Sources) -> bool {
    timeout(RECORD_TIMEOUT, record_all(client, pod, sources)).await.unwrap_or(false)
}

async fn record_all(client: &Client, pod: &Pod, sources: &Sources) -> bool {
    let claims =
        used_volumes(pod).filter_map(|volume| sources.bound_claims.get(&claim_of(pod, volume)?)?.as_ref().ok());
    let volumes: Vec<_> = claims.map(|bound| &bound.volume).filter(|volume| node_path(volume).is_some()).collect();
    let mut is_recorded = true;
    for volume in volumes {
        let dir = sources.node.storage.default_dir.clone();
        let Ok(Some(time)) = spawn_blocking(move || installed_at(&dir)).await else { break };
        if let Err(error) = record(client, PersistentVolume::clone(volume), node_name(pod), time).await {
            tracing::debug!(volume = object::name(&**volume), %error, "failed to record the machine of a volume");
            is_recorded = false;
        }
    }
    is_recorded
}

async fn record(client: &Client, mut volume: PersistentVolume, node: &str, time: i64) -> Result<(), client::Error> {
    let name = object::name(&volume).to_owned();
    let mut attempts = 0;
    while let Some(machines) = with_machine(&volume, node, time) {
        let version = &volume.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": {USED_ON_ANNOTATION: machines}}});
        attempts += 1;
        match client.patch::<PersistentVolume>("", &name, &Patch::Merge(patch)).await {
            Err(error) if error.is_conflict() && attempts < MAX_RECORD_ATTEMPTS => {}
            result => return result.map(drop),
        }
        volume = client.get("", &name).await?;
    }
    Ok(())
}

/// Returns the new value of [`USED_ON_ANNOTATION`], if it must change.
fn with_machine(volume: &PersistentVolume, node: &str, installed_at: i64) -> Option<String> {
    let machine = machine_of(node, Some(installed_at));
    if machines(volume).any(|recorded| recorded == machine) {
        return None;
    }
    let mut recorded: Vec<&str> = machines(volume).filter(|recorded| !is_of_node(recorded, node)).collect();
    recorded.push(&machine);
    (recorded.len() <= MAX_RECORDED_MACHINES).then(|| recorded.join(","))
}

/// Returns the machine on which this node has used the volume. A volume that is meant for several nodes, and is used on
/// several, is a directory of its own on each, and starts empty on any new one.
fn machine_with_data<'a>(volume: &'a PersistentVolume, node: &str) -> Option<&'a str> {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let is_per_node = modes.any(|mode| mode.ends_with("Many")) && machines(volume).count() > 1;
    machines(volume).find(|machine| is_of_node(machine, node)).filter(|_| !is_per_node)
}

fn machines(volume: &PersistentVolume) -> impl Iterator<Item = &str> {
    object::annotation(volume, USED_ON_ANNOTATION).unwrap_or_default().split_terminator(',')
}

fn is_of_node(machine: &str, node: &str) -> bool {
    machine.split('/').next() == Some(node)
}

fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use runtime::Access;
    use serde_json::{from_value, json};

    use super::*;
    use crate::{podenv::env::NodeView, registration::node_id, volumes::persistent};

    #[test]
    fn new_machine_gives_no_pod_an_empty_directory() {
        // (source, the machine that was backed up, what the directory holds if it exists, whether the pod starts)
        for (source, saved_on, entry, may_start) in [
            ("hostPath", Some("old"), None, false),
            ("hostPath", Some("old"), Some(""), false),
            ("local", Some("old"), Some("lost+found"), false),
            ("local", Some("old"), Some("data"), true),
            ("local", Some("this"), Some(""), true),
            ("hostPath", None, None, true),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            fs::write(root.path().join(node_id::FILE), "").expect("written");
            let mut node = NodeView::default();
            node.storage.default_dir = root.path().join("storage");
            let dir = root.path().join("volume");
            if let Some(entry) = entry {
                fs::create_dir_all(dir.join(entry)).expect("created");
            }
            let installed = |machine| if machine == "this" { installed_at(&node.storage.default_dir) } else { Some(1) };
            let annotations = saved_on.map(|machine| json!({ANNOTATION: machine_of("a", installed(machine))}));
            let spec = json!({source: {"path": dir, "type": "DirectoryOrCreate"}});
            let volume = from_value(json!({"metadata": {"annotations": annotations}, "spec": spec})).expect("a volume");
            let pod = from_value(json!({"spec": {"nodeName": "a"}})).expect("a pod");
            let result = persistent::prepare(&volume, &root.path().join("v"), &node, &pod, Access::Write);
            assert_eq!(result.is_ok(), may_start, "{source} {saved_on:?} {entry:?}: {result:?}");
            assert_eq!(dir.exists(), may_start || entry.is_some());
        }
    }

    #[test]
    fn replaced_agent_gives_no_pod_an_empty_directory() {
        let root = tempfile::tempdir().expect("a directory");
        fs::write(root.path().join(node_id::FILE), "").expect("written");
        let mut node = NodeView::default();
        node.storage.default_dir = root.path().join("storage");
        let this = machine_of("a", installed_at(&node.storage.default_dir));
        for (source, used_on, mode, has_data, may_start) in [
            ("hostPath", "a/1", "ReadWriteOnce", false, false),
            ("local", "b/1,a/1", "ReadWriteOnce", false, false),
            ("hostPath", "a/1", "ReadWriteMany", false, false),
            ("hostPath", "a/1", "ReadWriteOnce", true, true),
            ("hostPath", this.as_str(), "ReadWriteOnce", false, true),
            ("hostPath", "ab/1", "ReadWriteOnce", false, true),
            ("hostPath", "a/1,b/1", "ReadWriteMany", false, true),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            if has_data {
                fs::write(dir.path().join("data"), "").expect("written");
            }
            let metadata = json!({"name": "v", "annotations": {USED_ON_ANNOTATION: used_on}});
            let spec = json!({source: {"path": dir.path()}, "accessModes": [mode]});
            let volume = from_value(json!({"metadata": metadata, "spec": spec})).expect("a volume");
            let pod = from_value(json!({"spec": {"nodeName": "a"}})).expect("a pod");
            let result = persistent::prepare(&volume, &root.path().join("v"), &node, &pod, Access::Write);
            assert_eq!(result.is_ok(), may_start, "{source} {used_on} {mode}: {result:?}");
            let ways_out = ["backup restore --volumes`", "`kubectl annotate pv v minik8s.io/used-on-`"];
            assert!(result.err().is_none_or(|error| ways_out.iter().all(|way| error.contains(way))));
        }
    }

    #[test]
    fn node_replaces_only_its_own_entry() {
        let full = Vec::from_iter((0..MAX_RECORDED_MACHINES).map(|number| format!("n{number}/1"))).join(",");
        for (used_on, expected) in [("", Some("a/2")), ("a/1,ab/1", Some("ab/1,a/2")), ("a/2", None), (&full, None)] {
            let volume = json!({"metadata": {"annotations": {USED_ON_ANNOTATION: used_on}}});
            assert_eq!(with_machine(&from_value(volume).expect("a volume"), "a", 2).as_deref(), expected);
        }
    }
}
