//! Finds the data that a pod keeps in paths of its node, which no move can take along. Pure.

use std::path::Path;

use api::{
    json::{items, str_field},
    meta,
    meta::selector::Labels,
    scheduling::node_affinity::Node,
};
use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelector};
use serde::Deserialize;
use serde_json::Value;

use crate::volume::state::{claim_name, claim_names};

/// Each node has its own content here, and in everything below: kernel interfaces, sockets and its programs' files.
const NODE_TREES: [&str; 19] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/lib/modules",
    "/usr/lib/modules",
    "/etc/cni",
    "/opt/cni",
    "/etc/localtime",
    "/etc/timezone",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/ssl/certs",
    "/usr/share/zoneinfo",
    "/var/lib/kubelet",
    "/var/log/containers",
    "/var/log/journal",
    "/var/log/pods",
];
/// Tools mount these to see the node. A directory below them may be an application's.
const NODE_ROOTS: [&str; 2] = ["/", "/var/log"];

#[derive(Debug, PartialEq, Eq)]
pub struct HostData {
    pub path: String,
    /// Whether the pod cannot start on another node, where it would find the path without its data.
    pub is_pinned: bool,
}

/// Covers the pod's `hostPath` volumes, and its claims' PersistentVolumes of the types `hostPath` and `local`.
pub fn of_pod(pod: &Value, volumes: &[Value], nodes: &[Value]) -> Vec<HostData> {
    let spec = &pod["spec"];
    let mut paths = Vec::new();
    for source in items(spec, "volumes").iter().filter(|source| is_written(spec, str_field(source, "name"))) {
        paths.extend(source.get("hostPath").filter(|it| may_hold_data(it)).map(|it| str_field(it, "path")));
    }
    let is_of_pod = |volume: &&Value| {
        volume["status"]["phase"] == "Bound"
            && volume["spec"]["claimRef"]["namespace"] == meta::namespace(pod)
            && claim_names(pod).any(|name| name == claim_name(volume))
    };
    let mut required = Vec::new();
    for volume in volumes.iter().filter(is_of_pod).map(|volume| &volume["spec"]) {
        if let Some(source) = volume.get("local").or(volume.get("hostPath").filter(|it| may_hold_data(it))) {
            paths.push(str_field(source, "path"));
            required.extend(NodeSelector::deserialize(&volume["nodeAffinity"]["required"]).ok());
        }
    }
    if paths.is_empty() {
        return Vec::new();
    }
    let mut others = nodes.iter().filter(|node| spec["nodeName"] != meta::name(node));
    let is_pinned = !others.any(|node| admits(node, spec, &required));
    paths.into_iter().map(|path| HostData { path: path.to_owned(), is_pinned }).collect()
}

fn is_written(spec: &Value, volume: &str) -> bool {
    let containers = ["initContainers", "containers"].into_iter().flat_map(|field| items(spec, field));
    let mut mounts = containers.flat_map(|container| items(container, "volumeMounts"));
    mounts.any(|mount| mount["name"] == volume && mount["readOnly"] != true)
}

fn may_hold_data(source: &Value) -> bool {
    let path = Path::new(str_field(source, "path"));
    match str_field(source, "type") {
        "Socket" | "CharDevice" => false,
        "BlockDevice" => true,
        _ => {
            !NODE_TREES.iter().any(|tree| path.starts_with(tree))
                && !NODE_ROOTS.iter().any(|root| path == Path::new(root))
        }
    }
}

/// Whether a node matches the pod's own selectors, and those of its volumes.
fn admits(node: &Value, spec: &Value, of_volumes: &[NodeSelector]) -> bool {
    let labels = Labels::deserialize(&node["metadata"]["labels"]).unwrap_or_default();
    let node = Node { name: meta::name(node), labels: &labels };
    let selector = Labels::deserialize(&spec["nodeSelector"]).unwrap_or_default();
    let affinity = NodeAffinity::deserialize(&spec["affinity"]["nodeAffinity"]).ok();
    node.satisfies(&selector, affinity.as_ref())
        && of_volumes.iter().all(|required| required.node_selector_terms.iter().any(|term| node.matches(term)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(mut source: Value, is_read_only: bool) -> Value {
        source["name"] = "v".into();
        let container = json!({"volumeMounts": [{"name": "v", "readOnly": is_read_only}]});
        json!({"metadata": {"namespace": "n"}, "spec": {"nodeName": "a", "containers": [container], "volumes": [source]}})
    }

    fn nodes() -> [Value; 2] {
        ["a", "b"].map(|name| json!({"metadata": {"name": name, "labels": {"host": name, "zone": "z"}}}))
    }

    #[test]
    fn only_writable_paths_of_applications_hold_data() {
        for (path, kind, is_read_only, expected) in [
            ("/mnt/notes", "DirectoryOrCreate", false, 1),
            ("/var/log/shop", "", false, 1),
            ("/runner", "", false, 1),
            ("/dev/sdb", "BlockDevice", false, 1),
            ("/mnt/notes", "", true, 0),
            ("/srv/agent.sock", "Socket", false, 0),
            ("/var/run/docker.sock", "", false, 0),
            ("/dev/dri", "", false, 0),
            ("/var/log/", "", false, 0),
            ("/", "", false, 0),
        ] {
            let pod = pod(json!({"hostPath": {"path": path, "type": kind}}), is_read_only);
            assert_eq!(of_pod(&pod, &[], &nodes()).len(), expected, "{path}");
        }
    }

    #[test]
    fn pod_is_pinned_only_if_no_other_node_matches() {
        let affinity = |key: &str, value: &str| {
            let expression = json!({"key": key, "operator": "In", "values": [value]});
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}})
        };
        for (kind, affinity, selector, is_pinned) in [
            ("hostPath", Value::Null, Value::Null, false),
            ("hostPath", Value::Null, json!({"host": "a"}), true),
            ("hostPath", affinity("host", "a"), Value::Null, true),
            ("local", affinity("zone", "z"), Value::Null, false),
        ] {
            let mut pod = pod(json!({"persistentVolumeClaim": {"claimName": "c"}}), false);
            pod["spec"]["nodeSelector"] = selector;
            let spec =
                json!({kind: {"path": "/data"}, "nodeAffinity": affinity, "claimRef": {"namespace": "n", "name": "c"}});
            let volumes = [json!({"spec": spec, "status": {"phase": "Bound"}})];
            assert_eq!(of_pod(&pod, &volumes, &nodes()), [HostData { path: "/data".into(), is_pinned }], "{spec}");
        }
    }
}
