//! Local PersistentVolumes on a block device: raw, and with a filesystem.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::stdout_of, wait::seconds};
use serde_json::{Value, json};

const DEVICE_BYTES: u64 = 16 << 20;

#[test]
fn device_is_formatted_only_while_it_is_blank() -> Result<()> {
    // Dropped after the cluster, so that a pod's retries cannot reach the next user of a loop device.
    let (raw, blank): (LoopDevice, LoopDevice);
    let cluster = Cluster::start("block", &["a"])?;
    (raw, blank) = (LoopDevice::create(&cluster, "raw")?, LoopDevice::create(&cluster, "blank")?);
    bind_claim(&cluster, "raw", &raw, "Block")?;
    bind_claim(&cluster, "not-blank", &raw, "Filesystem")?;
    bind_claim(&cluster, "blank", &blank, "Filesystem")?;
    let as_device = json!({"volumeDevices": [{"name": "v", "devicePath": "/mnt/disk"}]});
    let as_mount = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let run = |name: &str, claim: Value, container: &Value, script: &str| {
        cluster.create(&[pod(name, claim, container.clone(), script)])?;
        cluster.kubectl(&["wait", "pod", name, "--for=jsonpath={.status.phase}=Succeeded", "--timeout=90s"])?;
        cluster.kubectl(&["logs", name])
    };
    let claim = |name: &str, read_only: bool| json!({"claimName": name, "readOnly": read_only});

    run("write-file", claim("blank", false), &as_mount, "echo kept >/v/file")?;
    let output =
        run("read-file", claim("blank", true), &as_mount, "cat /v/file; stat -c %g /v/file; ! rm /v/file 2>&-")?;
    ensure!(output == "kept\n2000\n", "{output}");

    run("write-raw", claim("raw", false), &as_device, "echo kept | dd of=/mnt/disk bs=1M seek=9 conv=notrunc,fsync")?;
    cluster.create(&[pod("refused", claim("not-blank", false), as_mount, "true")])?;
    cluster.wait("FailedMount", seconds(60), || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=reason=FailedMount"])?;
        Ok(events.contains("run mkfs.ext4").then_some(()))
    })?;
    cluster.kubectl(&["delete", "pod", "refused", "--timeout=60s"])?;
    let content: Vec<u8> = fs::read(&raw.0)?;
    let mut expected = vec![0u8; content.len()];
    expected[9 << 20..][..5].copy_from_slice(b"kept\n");
    ensure!(content == expected, "the device has changed");
    Ok(())
}

/// The path of a loop device over a new file.
struct LoopDevice(String);

impl LoopDevice {
    fn create(cluster: &Cluster, name: &str) -> Result<LoopDevice> {
        let file = cluster.path(name);
        fs::File::create_new(&file)?.set_len(DEVICE_BYTES)?;
        let path = stdout_of(Command::new("losetup").args(["--find", "--show"]).arg(file).output()?, "losetup")?;
        Ok(LoopDevice(path.trim().to_owned()))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

/// Creates a PersistentVolume that names the device through a symlink, and a claim for it.
fn bind_claim(cluster: &Cluster, name: &str, device: &LoopDevice, mode: &str) -> Result<()> {
    let link = cluster.path(&format!("{name}-link"));
    std::os::unix::fs::symlink(&device.0, &link)?;
    let on_node = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
    let volume = json!({"volumeMode": mode, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"},
        "local": {"path": link}, "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}}});
    let claim = json!({"volumeMode": mode, "accessModes": ["ReadWriteOnce"], "storageClassName": "",
        "volumeName": name, "resources": {"requests": {"storage": "1Mi"}}});
    cluster.create(&[object("PersistentVolume", name, volume), object("PersistentVolumeClaim", name, claim)]).map(drop)
}

fn pod(name: &str, claim: Value, mut container: Value, script: &str) -> Value {
    container["name"] = json!("c");
    container["image"] = json!("busybox");
    container["command"] = json!(["sh", "-c", script]);
    let spec = json!({"restartPolicy": "Never", "securityContext": {"fsGroup": 2000}, "containers": [container],
        "volumes": [{"name": "v", "persistentVolumeClaim": claim}]});
    object("Pod", name, spec)
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}
