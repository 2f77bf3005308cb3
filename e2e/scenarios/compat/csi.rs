//! A CSI driver on the node `a`, and pods that mount its volume both whole and by `subPath`.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use e2e::Cluster;
use serde_json::json;

use crate::upgrade::DEADLINE;

const DRIVER: &str = "dir.example.com";

/// Starts the driver and the pod `csi-old`. `programs` has `driver` and `registrar`.
pub fn deploy(cluster: &Cluster, programs: &Path) -> Result<()> {
    fs::create_dir_all(cluster.path("csi/volume"))?;
    let script =
        "/programs/registrar & exec /programs/driver --socket=/var/lib/kubelet/plugins/dir.sock --node=a --data=/data";
    let size = json!({"storage": "1Gi"});
    cluster.create(&[
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "driver"}, "spec": {
            "nodeName": "a",
            "containers": [{
                "name": "c", "image": "busybox:latest", "command": ["sh", "-c", script],
                "securityContext": {"privileged": true},
                "volumeMounts": [
                    {"name": "programs", "mountPath": "/programs"},
                    {"name": "data", "mountPath": "/data"},
                    {"name": "kubelet", "mountPath": "/var/lib/kubelet", "mountPropagation": "Bidirectional"},
                ],
            }],
            "volumes": [
                {"name": "programs", "hostPath": {"path": programs}},
                {"name": "data", "hostPath": {"path": cluster.path("csi")}},
                {"name": "kubelet", "hostPath": {"path": "/var/lib/kubelet"}},
            ],
        }}),
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "csi"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": size,
            "csi": {"driver": DRIVER, "volumeHandle": "volume", "volumeAttributes": {"made": "here"}},
        }}),
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop", "name": "csi"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": size}},
        }),
    ])?;
    create_pod(cluster, "csi-old")?;
    // In place of csi-attacher.
    let attached = json!({"status": {"attached": true, "attachmentMetadata": {"attached": "yes"}}}).to_string();
    cluster.wait("a VolumeAttachment", DEADLINE, || {
        let name = cluster.kubectl(&["get", "volumeattachments", "-o", "name"])?;
        cluster.kubectl(&["patch", name.trim(), "--subresource=status", "--type=merge", "-p", &attached]).map(Some)
    })?;
    check_writes(cluster, "csi-old")?;
    // The new release would not mount the volume of such a driver.
    let spec = json!({"volumeLifecycleModes": ["Ephemeral"]});
    let driver =
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER}, "spec": spec});
    cluster.create(&[driver]).map(drop)
}

/// Checks that the adopted pod and a new one share the volume, and that both release it without harm to its data.
pub fn check(cluster: &Cluster) -> Result<()> {
    check_writes(cluster, "csi-old")?;
    let mut doctor = cluster.client_host.command(&cluster.binary.to_string_lossy());
    doctor.args(["doctor", "-n", "shop", "pod/csi-old", "--kubeconfig"]).arg(cluster.kubeconfig());
    let report = String::from_utf8(doctor.output()?.stdout)?;
    ensure!(report.contains("volumeLifecycleModes"), "the doctor does not name the pod: {report}");
    cluster.kubectl(&["delete", "csidriver", DRIVER])?;
    create_pod(cluster, "csi-new")?;
    check_writes(cluster, "csi-new")?;
    cluster.kubectl(&["-n", "shop", "delete", "pod", "csi-old", "csi-new", "--timeout=120s"])?;
    let volume = cluster.path("csi/volume");
    ensure!(volume.join("part/file").exists(), "the volume's data is gone");
    cluster.wait("no mount of the volume", DEADLINE, || {
        Ok((!fs::read_to_string("/proc/self/mountinfo")?.contains(&*volume.to_string_lossy())).then_some(()))
    })?;
    println!("ok: a pod with CSI and subPath mounts was adopted");
    Ok(())
}

fn create_pod(cluster: &Cluster, name: &str) -> Result<()> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": name, "labels": {"app": name}},
        "spec": {
            "nodeName": "a", "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "csi"}}],
            "containers": [{
                "name": "c", "image": "busybox:latest", "command": ["sleep", "1000000"],
                "volumeMounts": [
                    {"name": "v", "mountPath": "/whole"},
                    {"name": "v", "mountPath": "/part", "subPath": "part"},
                ],
            }],
        },
    });
    cluster.create(&[pod]).map(drop)
}

fn check_writes(cluster: &Cluster, pod: &str) -> Result<()> {
    cluster.pods_ready_in("shop", &format!("app={pod}"), 1, DEADLINE)?;
    let script = "cat /proc/sys/kernel/random/uuid >/part/file && cmp /part/file /whole/part/file && cat /part/file";
    let written = cluster.kubectl(&["-n", "shop", "exec", pod, "--", "sh", "-c", script])?;
    ensure!(fs::read_to_string(cluster.path("csi/volume/part/file"))? == written, "{pod} writes past its volume");
    Ok(())
}
