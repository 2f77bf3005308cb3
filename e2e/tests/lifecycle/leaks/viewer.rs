//! Reads all that the role `view` is given, in all namespaces. A refusal is searched like any other response.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    api::{items, text},
    wait::seconds,
};
use serde_json::{Value, json};

use super::{
    needles::Needles,
    search::{CONTROL, Place, Search},
};

const KUBECONFIG: &str = "viewer.json";
const DELETED_PODS: &str = "/minik8s/v1/history/pods";
const DOCTOR: &str = "$M doctor --kubeconfig $KUBECONFIG";

/// Creates the ServiceAccount, and its kubeconfig.
pub fn create(cluster: &Cluster, needles: &mut Needles) -> Result<()> {
    cluster.kubectl(&["create", "serviceaccount", "viewer"])?;
    let grant = ["create", "clusterrolebinding", "viewer", "--clusterrole=view", "--serviceaccount=default:viewer"];
    cluster.kubectl(&grant)?;
    let token = cluster.kubectl(&["create", "token", "viewer"])?;
    needles.add_jwt("a requested ServiceAccount token", &token)?;
    let mut config: Value = serde_json::from_str(&cluster.kubectl(&["config", "view", "--raw", "-o", "json"])?)?;
    config["users"][0]["user"] = json!({"token": token.trim()});
    fs::write(cluster.path(KUBECONFIG), config.to_string())?;
    cluster.wait("finding in the viewer's doctor", seconds(90), || {
        let report = run(cluster, DOCTOR)?;
        ensure!(report.contains(CONTROL), "{report}");
        Ok(Some(()))
    })
}

pub fn search(cluster: &Cluster, search: &mut Search) -> Result<()> {
    let raw = |path: &str| format!("kubectl get --raw '{path}'");
    let resources = "$(kubectl api-resources --verbs=list -o name | paste -sd,)";
    let mut reads = vec![
        (Place::Objects, format!("kubectl get {resources} -A -o json --show-managed-fields")),
        (Place::Objects, raw("/minik8s/v1/trash")),
        (Place::Events, "kubectl get events -A -o json".to_owned()),
        (Place::History, raw("/minik8s/v1/history?limit=5000")),
        (Place::History, raw(DELETED_PODS)),
        (Place::History, "$M history -n default --kubeconfig $KUBECONFIG".to_owned()),
        (Place::Observations, raw("/minik8s/v1/observations")),
        (Place::Doctor, DOCTOR.to_owned()),
        (Place::Doctor, format!("{DOCTOR} -o json")),
    ];
    for pod in cluster.get("pods -A")? {
        let [namespace, name] = ["namespace", "name"].map(|key| text(&pod["metadata"][key]));
        reads.push((Place::PodLog, format!("kubectl logs -n {namespace} {name} --all-containers")));
    }
    let deleted: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", DELETED_PODS])?)?;
    for pod in items(&deleted["items"]) {
        let [namespace, node, uid] = ["namespace", "node", "uid"].map(|key| text(&pod[key]));
        for container in items(&pod["containers"]) {
            let query = format!("namespace={namespace}&node={node}&uid={uid}&container={}", text(&container["name"]));
            reads.push((Place::History, raw(&format!("/minik8s/v1/history/log?{query}"))));
        }
    }
    for (place, line) in reads {
        search.scan(place, &line, run(cluster, &line)?.as_bytes());
    }
    Ok(())
}

/// Returns all output of a shell command, even if it fails. `$M` is the cluster's binary.
fn run(cluster: &Cluster, line: &str) -> Result<String> {
    let (dir, binary) = (cluster.dir.path().display(), cluster.binary.display());
    let variables = format!("export HOME={dir} KUBECONFIG={dir}/{KUBECONFIG}; M='timeout 120 {binary}'");
    cluster.client_host.sh(&format!("{variables}; {line} 2>&1 || true"))
}
