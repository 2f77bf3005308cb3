//! The local volume in a recorded backup: its node, its claim, and a pod that reaches its files.

use anyhow::Result;
use serde_json::json;

use crate::{Cluster, wait::seconds};

/// The claim's name, in the namespace `shop`.
pub const CLAIM: &str = "files";
const POD: &str = "files";
const NODE: &str = "a";

/// Recordings hold this script's output, so a change must keep it the same.
const LIST_FILES: &str = "cd /data
    find . -mindepth 1 | sort | while read -r file; do stat -c '%n mode=%f owner=%u:%g mtime=%Y' \"$file\"; done
    find . -type f | sort | while read -r file; do echo \"$(sha256sum \"$file\") links=$(stat -c %h \"$file\")\"; done
    find . -type l | sort | while read -r file; do echo \"$file -> $(readlink \"$file\")\"; done";

/// Joins the volume's node, and waits until the server reaches it. A taint keeps all other recorded pods pending.
pub fn join_node(cluster: &mut Cluster) -> Result<()> {
    let host = cluster.network.host(&cluster.test, NODE, "10.77.0.11")?;
    cluster.join(&format!("{NODE} --node-taint=volume=only:NoSchedule"), host)?;
    // A restored Node is Ready before its agent has joined.
    let health = format!("/api/v1/nodes/{NODE}/proxy/healthz");
    cluster.wait("joined node", seconds(120), || cluster.kubectl(&["get", "--raw", &health]).map(Some))?;
    cluster.wait_nodes_ready()
}

/// Runs a script in a new pod that has the volume at `/data`, and deletes that pod.
pub fn run(cluster: &Cluster, script: &str) -> Result<String> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": POD, "labels": {"app": POD}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{"key": "volume", "operator": "Exists"}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": CLAIM}}],
            "containers": [{
                "name": "main", "image": "busybox:latest", "command": ["sleep", "1000000"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
        },
    });
    cluster.wait("created pod", seconds(60), || cluster.apply(&pod.to_string()).map(Some))?;
    cluster.pods_ready_in("shop", &format!("app={POD}"), 1, seconds(180))?;
    let output = cluster.kubectl(&["-n", "shop", "exec", POD, "--", "sh", "-ec", script])?;
    cluster.kubectl(&["-n", "shop", "delete", "pod", POD, "--timeout=120s"])?;
    Ok(output)
}

/// Lists the name, type, mode, owner, modification time and content of everything in the volume, as a pod sees it.
pub fn list_files(cluster: &Cluster) -> Result<String> {
    run(cluster, LIST_FILES)
}
