//! Static pods and their mirror pods.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::condition, wait::seconds};
use serde_json::Value;

fn manifest(image: &str) -> String {
    format!(
        "---
apiVersion: v1
kind: Pod
metadata: {{name: own, namespace: kube-system, labels: {{app: own}}}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{{name: web, image: '{image}'}}]
---
"
    )
}

/// Checks that a static pod on the first worker follows its manifest, and that a deleted mirror pod is recreated.
pub fn check_static_pods(cluster: &Cluster) -> Result<()> {
    let worker = &cluster.workers[0];
    let file = cluster.path(&format!("{}/agent/pod-manifests/own.yaml", worker.name));
    let uid = |pod: &Value| pod["metadata"]["uid"].clone();
    // Waits for a new, Ready mirror pod with this image.
    let wait_mirror_pod = |image: &str, before: &Value| {
        cluster.wait("the static pod", seconds(60), || {
            let pods = cluster.get("pods -n kube-system -l app=own")?;
            let is_match = |pod: &Value| {
                let is_new = uid(pod) != *before && condition(pod, "Ready") == "True";
                is_new && pod["spec"]["containers"][0]["image"] == image
            };
            Ok(pods.into_iter().find(is_match))
        })
    };
    fs::write(&file, manifest("nginx:latest"))?;
    let first = wait_mirror_pod("nginx:latest", &Value::Null)?;
    ensure!(first["metadata"]["name"] == format!("own-{}", worker.node), "{first}");
    cluster.kubectl(&["delete", "pod", "-n", "kube-system", "-l", "app=own"])?;
    let second = wait_mirror_pod("nginx:latest", &uid(&first))?;
    fs::write(&file, manifest("nginx:2"))?;
    wait_mirror_pod("nginx:2", &uid(&second))?;
    fs::remove_file(&file)?;
    cluster.wait("deletion of the static pod", seconds(60), || {
        Ok(cluster.get("pods -n kube-system -l app=own")?.is_empty().then_some(()))
    })
}
