//! The volumes of pods, as a backup tool sees them in `/var/lib/kubelet/pods`.

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

/// A pod with each of `volumes` mounted at `/NAME`.
fn pod(name: &str, volumes: &[Value], script: &str) -> Value {
    let names = volumes.iter().filter_map(|volume| volume["name"].as_str());
    let mounts: Vec<Value> = names.map(|name| json!({"name": name, "mountPath": format!("/{name}")})).collect();
    let command = json!(["sh", "-ec", format!("{script}; exec sleep 3600")]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": {
        "terminationGracePeriodSeconds": 1,
        "volumes": volumes,
        "containers": [{"name": "c", "image": "busybox", "command": command, "volumeMounts": mounts}],
    }})
}

fn wait_for_output(cluster: &Cluster, script: &str, expected: &str) -> Result<()> {
    cluster.wait(script, seconds(60), || {
        let output = cluster.kubectl(&["exec", "reader", "--", "sh", "-ec", script])?;
        ensure!(output.trim() == expected, "{output}");
        Ok(Some(()))
    })
}

#[test]
fn a_pod_finds_the_volumes_of_others_in_the_kubelet_directory() -> Result<()> {
    let mut cluster = Cluster::start("podvol", &["a"])?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}});
    let volumes = [
        json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}}),
        json!({"name": "scratch", "emptyDir": {}}),
    ];
    let writer = |name| pod(name, &volumes, "hostname >>/data/f; hostname >/scratch/f");
    cluster.create(&[claim, writer("first")])?;
    cluster.pods_ready("app=first", 1, seconds(60))?;
    // The agent adopts a running pod that is not in the directory, as after an upgrade.
    cluster.kill_agent(0)?;
    for pod_dir in std::fs::read_dir(cluster.path("a/agent/kubelet/pods"))? {
        std::fs::remove_dir_all(pod_dir?.path())?;
    }
    cluster.start_agent(0)?;
    let pods_dir = json!({"name": "pods", "hostPath": {"path": "/var/lib/kubelet/pods"}});
    cluster.create(&[pod("reader", &[pods_dir], "true")])?;
    let read = "cd /pods; cat */volumes/kubernetes.io~csi/pvc-*/mount/f */volumes/kubernetes.io~empty-dir/scratch/f";
    wait_for_output(&cluster, read, "first\nfirst")?;

    cluster.kubectl(&["delete", "pod", "first"])?;
    wait_for_output(&cluster, "ls /pods | wc -l", "1")?;
    cluster.create(&[writer("second")])?;
    wait_for_output(&cluster, read, "first\nsecond\nsecond")
}
