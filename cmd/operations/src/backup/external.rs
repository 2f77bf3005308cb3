//! Plans the backup of external volumes: the PersistentVolumes that are not of the local provisioner. Pure.
//!
//! A backup lists each as a stand-in: a local volume of the same name on the node that has read it. A restore that does
//! not put the data back, or does not know external volumes, makes a new local volume from that.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use api::{
    json::{items, str_field},
    meta,
    scheduling::node_affinity::Node,
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::{
        DIRECTORY_ANNOTATION, DIRECTORY_CREATED, LOCAL_PROVISIONER, PROVISIONED_BY_ANNOTATION, VOLUME_NODE_LABEL,
    },
};
use serde_json::{Value, json};
use volume_protocol::handle::Handle;

use super::{
    grouping::EXCLUDE_ANNOTATION,
    manifest::{CLAIM, SavedVolume, VOLUME},
};

/// Set to `true` on a claim or a PersistentVolume, it allows the first backup of a very large external volume.
pub const INCLUDE_ANNOTATION: &str = "backup.minik8s.io/include";
/// More could fill the repository, or keep the other volumes waiting for hours.
pub const MAX_UNASKED_BYTES: u64 = 100 << 30;
/// What a claim needs to bind to a stand-in.
const KEPT_FIELDS: [&str; 7] = [
    "accessModes",
    "capacity",
    "claimRef",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];
/// They hold no lasting data.
const SYSTEM_DIRS: [&str; 7] = ["/dev", "/proc", "/run", "/sys", "/var/lib/kubelet", "/var/log", "/var/run"];

pub struct Candidate {
    /// `missing` says why no node can read it.
    pub volume: SavedVolume,
    pub is_included: bool,
}

/// A repository in a directory of this machine.
pub struct RepositoryDir {
    /// With and without its symbolic links.
    pub paths: Vec<PathBuf>,
    /// Empty if it is not known.
    pub boot_id: String,
}

impl RepositoryDir {
    /// Returns why a volume is not saved, if the backup would read what it writes.
    pub fn conflict_with(&self, volume: &SavedVolume, objects: &[Value]) -> Option<String> {
        let path = path_of(volume.external.as_ref()?)?;
        let node = objects.iter().find(|it| it["kind"] == "Node" && meta::name(it) == volume.node())?;
        let boot_id = str_field(&node["status"]["nodeInfo"], "bootID");
        let is_elsewhere = !boot_id.is_empty() && !self.boot_id.is_empty() && boot_id != self.boot_id;
        let conflicts = !is_elsewhere && self.paths.iter().any(|dir| overlap(dir, Path::new(path)));
        conflicts.then(|| with_exclusion("its directory overlaps the backup repository: move the repository"))
    }
}

/// Returns the external volumes that have a claim. `unsupported` is that of the [plan](super::grouping::Plan).
pub fn plan(unsupported: &[SavedVolume], objects: &[Value]) -> Vec<Candidate> {
    let of_kind = |kind: &str| Vec::from_iter(objects.iter().filter(|object| object["kind"] == kind));
    let (claims, pods, mut nodes) = (of_kind(CLAIM), of_kind("Pod"), of_kind("Node"));
    nodes.retain(|node| meta::label(node, HOLLOW_AGENT_LABEL).is_none());
    let candidate = |saved: &SavedVolume| {
        let is_claim = |it: &&&Value| meta::namespace(it) == saved.namespace && meta::name(it) == saved.claim;
        let claim = *claims.iter().find(is_claim)?;
        let original = &saved.persistent_volume;
        let volume = match choose_node(saved, &nodes, &pods) {
            Ok(node) => stand_in(saved, original, node),
            Err(problem) => SavedVolume { missing: Some(with_exclusion(&problem)), ..stand_in(saved, original, "") },
        };
        let is_included = [original, claim].iter().any(|it| meta::annotation(it, INCLUDE_ANNOTATION) == Some("true"));
        Some(Candidate { volume, is_included })
    };
    unsupported.iter().filter_map(candidate).collect()
}

/// Returns `saved` as the external volume `original` on a node.
pub fn stand_in(saved: &SavedVolume, original: &Value, node: &str) -> SavedVolume {
    let name = meta::name(original);
    let mut spec = json!({"csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": Handle::External(name).to_string()}});
    for field in KEPT_FIELDS.into_iter().filter(|field| !original["spec"][field].is_null()) {
        spec[field] = original["spec"][field].clone();
    }
    let annotations = json!({DIRECTORY_ANNOTATION: DIRECTORY_CREATED, PROVISIONED_BY_ANNOTATION: LOCAL_PROVISIONER});
    let metadata = json!({"name": name, "labels": {VOLUME_NODE_LABEL: node}, "annotations": annotations});
    let persistent_volume = json!({"apiVersion": "v1", "kind": VOLUME, "metadata": metadata, "spec": spec});
    SavedVolume { persistent_volume, external: Some(original.clone()), ..saved.clone() }
}

/// Returns the directory of a `local` or `hostPath` volume. The file system of a device is reached like a share.
pub fn path_of(volume: &Value) -> Option<&str> {
    let spec = &volume["spec"];
    let local = spec["local"]["path"].as_str().filter(|path| !path.starts_with("/dev/"));
    local.or(spec["hostPath"]["path"].as_str()).filter(|_| !is_block(volume))
}

/// Returns the node of a directory, if only one satisfies the volume's affinity.
pub fn only_node<'a>(volume: &Value, nodes: &[&'a Value]) -> Option<&'a str> {
    let terms = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array();
    let is_allowed = |node: &Value| {
        let labels = serde_json::from_value(node["metadata"]["labels"].clone()).unwrap_or_default();
        let node = Node { name: meta::name(node), labels: &labels };
        let matches = |term: &Value| serde_json::from_value(term.clone()).is_ok_and(|term| node.matches(&term));
        terms.is_none_or(|terms| terms.iter().any(matches))
    };
    match Vec::from_iter(nodes.iter().copied().filter(|node| is_allowed(node)))[..] {
        [node] => Some(meta::name(node)),
        _ => None,
    }
}

pub fn too_large() -> String {
    let size = utils::text::size(MAX_UNASKED_BYTES);
    with_exclusion(&format!(
        "it has over {size}, and is in no backup yet: annotate the claim with {INCLUDE_ANNOTATION}=true to back it up"
    ))
}

/// The way out is a file, because that disappears with the disk. An annotation would also accept an empty mount point.
pub fn emptied() -> String {
    "it is empty, but had data before: mount its disk, or restore it. If it is meant to be empty, create any file in \
     it, such as .keep"
        .to_owned()
}

/// Names another bound volume, or a running pod, that uses files in the directory of `volume` on `node`.
pub fn other_user(volume: &Value, node: &Value, volumes: &[Value], pods: &[Value]) -> Option<String> {
    let dir = Path::new(path_of(volume)?);
    let is_sharing = |other: &&Value| {
        meta::name(other) != meta::name(volume)
            && other["status"]["phase"] == "Bound"
            && path_of(other).is_some_and(|path| overlap(dir, Path::new(path)))
            && only_node(other, &[node]).is_some()
    };
    let is_mounting = |pod: &&Value| {
        let mut paths = items(&pod["spec"], "volumes").iter().filter_map(|it| it["hostPath"]["path"].as_str());
        // Monitoring agents mount the root of every node.
        is_running(pod)
            && pod["spec"]["nodeName"] == meta::name(node)
            && paths.any(|path| path != "/" && overlap(dir, Path::new(path)))
    };
    if let Some(other) = volumes.iter().find(is_sharing) {
        return Some(format!("volume {}", meta::name(other)));
    }
    pods.iter().find(is_mounting).map(|pod| format!("pod {}/{}", meta::namespace(pod), meta::name(pod)))
}

/// Returns the nodes of the pods that have the claim of `saved` and have not finished.
pub fn nodes_using<'a>(saved: &SavedVolume, pods: &'a [Value]) -> BTreeSet<&'a str> {
    let is_finished = |pod: &Value| matches!(str_field(&pod["status"], "phase"), "Succeeded" | "Failed");
    let users = pods.iter().filter(|pod| !is_finished(pod) && uses(pod, saved));
    users.filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect()
}

/// Names the `hostPath` volumes that pods write to, each once. No backup has them.
pub fn writable_host_paths(objects: &[Value]) -> Vec<String> {
    let mut found = BTreeMap::new();
    for pod in objects.iter().filter(|object| object["kind"] == "Pod" && is_running(object)) {
        let containers = ["initContainers", "containers"].into_iter().flat_map(|key| items(&pod["spec"], key));
        let mounts = containers.flat_map(|container| items(container, "volumeMounts"));
        let written = BTreeSet::from_iter(mounts.filter(|it| it["readOnly"] != true).map(|it| str_field(it, "name")));
        for volume in items(&pod["spec"], "volumes").iter().filter(|it| written.contains(str_field(it, "name"))) {
            let Some(path) = volume["hostPath"]["path"].as_str() else { continue };
            let is_special = matches!(str_field(&volume["hostPath"], "type"), "Socket" | "CharDevice" | "BlockDevice");
            if !is_special && !SYSTEM_DIRS.iter().any(|dir| Path::new(path).starts_with(dir)) {
                found.entry((meta::namespace(pod), path)).or_insert(meta::name(pod));
            }
        }
    }
    found.into_iter().map(|((namespace, path), pod)| format!("hostPath {path:?} of pod {namespace}/{pod}")).collect()
}

/// Returns the node that reads a volume, or why none can.
fn choose_node<'a>(saved: &SavedVolume, nodes: &[&'a Value], pods: &[&'a Value]) -> Result<&'a str, String> {
    let volume = &saved.persistent_volume;
    if is_block(volume) {
        return Err("it is a block volume, which has no files: back it up with another tool".to_owned());
    }
    let users = pods.iter().copied().filter(|pod| is_running(pod) && uses(pod, saved));
    let mut used_on = BTreeSet::from_iter(users.map(|pod| str_field(&pod["spec"], "nodeName")));
    used_on.retain(|name| nodes.iter().any(|node| meta::name(node) == *name));
    if path_of(volume).is_none() {
        let is_ready = |name: &&str| nodes.iter().any(|it| meta::name(it) == *name && api::conditions::is_ready(it));
        let node = used_on.iter().copied().find(is_ready).or(used_on.first().copied());
        return node.ok_or_else(|| "no running pod mounts it, so no node can read it: start one".to_owned());
    }
    match Vec::from_iter(used_on)[..] {
        [node] => Ok(node),
        [] => only_node(volume, nodes)
            .ok_or_else(|| "its node is gone or not known: start a pod that mounts it".to_owned()),
        _ => Err("it is a directory on each of several nodes: run its pods on one node".to_owned()),
    }
}

fn uses(pod: &Value, saved: &SavedVolume) -> bool {
    let mut sources = items(&pod["spec"], "volumes").iter();
    meta::namespace(pod) == saved.namespace
        && sources.any(|source| source["persistentVolumeClaim"]["claimName"] == saved.claim)
}

fn overlap(a: &Path, b: &Path) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

fn with_exclusion(advice: &str) -> String {
    format!("{advice}, or annotate the claim with {EXCLUDE_ANNOTATION}=true to leave it out")
}

fn is_block(volume: &Value) -> bool {
    volume["spec"]["volumeMode"] == "Block"
}

fn is_running(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::grouping;

    fn pod(node: &str, volume: Value, is_read_only: bool) -> Value {
        let containers = json!([{"volumeMounts": [{"name": "v", "readOnly": is_read_only}]}]);
        json!({"kind": "Pod", "metadata": {"namespace": "n", "name": "p"}, "status": {"phase": "Running"},
            "spec": {"nodeName": node, "containers": containers, "volumes": [volume]}})
    }

    #[test]
    fn every_bound_claim_has_a_node_or_a_reason() {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["b"]}]});
        let pinned = json!({"local": {"path": "/d"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let (anywhere, share) = (json!({"hostPath": {"path": "/d"}}), json!({"nfs": {}}));
        for (mut spec, used_on, expected) in [
            (pinned, "", Ok("b")),
            (anywhere.clone(), "a", Ok("a")),
            (anywhere.clone(), "", Err("not known")),
            (anywhere, "ab", Err("several nodes")),
            (share.clone(), "ba", Ok("a")),
            (share, "", Err("no running pod")),
            (json!({"local": {"path": "/dev/sdb"}}), "", Err("no running pod")),
            (json!({"csi": {"driver": "other"}, "volumeMode": "Block"}), "a", Err("block volume")),
        ] {
            spec["claimRef"] = json!({"uid": "u"});
            let mut objects = vec![
                json!({"kind": VOLUME, "metadata": {"name": "v"}, "spec": spec}),
                json!({"kind": VOLUME, "metadata": {"name": "unbound"}, "spec": {"nfs": {}}}),
                json!({"kind": CLAIM, "metadata": {"namespace": "n", "name": "c", "uid": "u"}}),
            ];
            objects.extend(["a", "b"].map(|name| json!({"kind": "Node", "metadata": {"name": name}})));
            let source = json!({"persistentVolumeClaim": {"claimName": "c"}});
            objects.extend(used_on.chars().map(|node| pod(&node.to_string(), source.clone(), false)));
            let planned = plan(&grouping::plan(&objects).unsupported, &objects);
            let [Candidate { volume, .. }] = &planned[..] else { panic!("{spec}") };
            match (expected, &volume.missing) {
                (Ok(node), None) => assert_eq!((volume.node(), volume.handle()), (node, Handle::External("v"))),
                (Err(part), Some(reason)) => assert!(reason.contains(part) && reason.contains("exclude"), "{reason}"),
                other => panic!("{spec}: {other:?}"),
            }
        }
    }

    fn host_path(name: &str, path: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {"hostPath": {"path": path}}, "status": {"phase": "Bound"}})
    }

    #[test]
    fn volume_that_overlaps_the_repository_on_its_machine_is_not_saved() {
        let repository = RepositoryDir { paths: vec!["/srv/backups".into()], boot_id: "own".to_owned() };
        for (path, boot_id, expected) in [
            ("/srv", "own", true),
            ("/srv/backups/data", "", true),
            ("/srv/backups2", "own", false),
            ("/srv", "other", false),
        ] {
            let node = json!({"kind": "Node", "metadata": {"name": "a"}, "status": {"nodeInfo": {"bootID": boot_id}}});
            let volume = stand_in(&SavedVolume::default(), &host_path("v", path), "a");
            assert_eq!(repository.conflict_with(&volume, &[node]).is_some(), expected, "{path} {boot_id}");
        }
    }

    #[test]
    fn directory_is_shared_with_nested_volumes_and_host_paths_of_its_node() {
        let (own, node) = (host_path("v", "/srv/db"), json!({"metadata": {"name": "a"}}));
        for (volume_path, pod_path, pod_node, expected) in [
            ("/srv/db/logs", "/opt", "a", Some("volume w")),
            ("/srv", "/opt", "a", Some("volume w")),
            ("/srv/db2", "/srv/db", "a", Some("pod n/p")),
            ("/srv/db2", "/srv/db", "b", None),
            ("/srv/db2", "/", "a", None),
        ] {
            let volumes = [own.clone(), host_path("w", volume_path)];
            let pods = [pod(pod_node, json!({"hostPath": {"path": pod_path}}), false)];
            assert_eq!(other_user(&own, &node, &volumes, &pods).as_deref(), expected, "{volume_path} {pod_path}");
        }
    }

    #[test]
    fn claim_is_used_on_the_nodes_of_its_unfinished_pods() {
        let saved = SavedVolume { namespace: "n".to_owned(), claim: "c".to_owned(), ..SavedVolume::default() };
        let pods =
            [("a", "c", "Pending"), ("b", "c", "Failed"), ("c", "other", "Running")].map(|(node, claim, phase)| {
                let mut user = pod(node, json!({"persistentVolumeClaim": {"claimName": claim}}), false);
                user["status"]["phase"] = phase.into();
                user
            });
        assert_eq!(Vec::from_iter(nodes_using(&saved, &pods)), ["a"]);
    }

    #[test]
    fn only_host_paths_that_may_hold_data_are_named() {
        let user = |path: &str, is_read_only| pod("a", json!({"name": "v", "hostPath": {"path": path}}), is_read_only);
        let pods = [user("/srv", false), user("/srv", false), user("/etc", true), user("/run/a.sock", false)];
        assert_eq!(writable_host_paths(&pods), [r#"hostPath "/srv" of pod n/p"#]);
    }
}
