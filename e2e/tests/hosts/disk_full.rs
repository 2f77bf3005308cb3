//! A claim fills the disk that the server's store is on.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{sh, stdout_of},
    wait::{seconds, wait},
};

use crate::single_node::SingleNode;

/// Enough ConfigMaps of `BULK_BYTES` to use up the preallocated space of the store's current WAL segment, so that a
/// write hits the full disk.
const BULK_COUNT: usize = 16;
const BULK_BYTES: usize = 900_000;

/// A small ext4 file system on a loop device.
struct Disk(PathBuf);

impl Disk {
    fn mount(dir: PathBuf) -> Result<Disk> {
        let path = dir.display();
        sh(&format!(
            "set -e; mkdir {path}; truncate -s 256m {path}.img; mkfs.ext4 -q -m 0 -F {path}.img
             mount -o loop {path}.img {path}"
        ))?;
        Ok(Disk(dir))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = sh(&format!("umount -l {}", self.0.display()));
    }
}

#[test]
fn cluster_recovers_when_the_claim_that_filled_the_disk_is_deleted() -> Result<()> {
    let mut cluster = Cluster::start("diskfull", &[])?;
    let host = cluster.network.host("diskfull", "single", "10.77.0.50")?;
    let disk = Disk::mount(cluster.path("disk"))?;
    let mut node = SingleNode::start(&cluster, host, disk.0.join("data"))?;
    // Nothing stops a claim that is within its size.
    enlarge_claim(&node)?;
    let fill = "cat /dev/zero >/data/a; sync; cat /dev/zero >/data/b; true";
    node.kubectl(&["exec", "writer", "--", "sh", "-c", fill])?;

    fs::write(cluster.path("bulk"), "x".repeat(BULK_BYTES))?;
    let bulk = format!("--from-file={}", cluster.path("bulk").display());
    let create =
        |number| Some((number, node.kubectl(&["create", "configmap", &format!("bulk-{number}"), &bulk]).err()?));
    let (acknowledged, write_error) = (0..BULK_COUNT).find_map(create).context("no write was refused")?;
    ensure!(write_error.to_string().contains("disk is full"), "{write_error}");
    check_reported(&node)?;

    node.stop_server()?;
    node.start_server()?;
    check_reported(&node)?;
    ensure!(node.kubectl(&["create", "configmap", "small"]).is_err());
    let names = node.kubectl(&["get", "configmaps", "-o", "name"])?;
    ensure!(names.matches("bulk-").count() == acknowledged, "{acknowledged} were acknowledged: {names}");

    node.kubectl(&["delete", "pod/writer", "pvc/data", "--timeout=90s"])?;
    wait("accepted write", seconds(90), || node.kubectl(&["create", "configmap", "small"]).map(Some))?;
    wait("deleted volume", seconds(30), || Ok(node.kubectl(&["get", "pv", "-o", "name"])?.is_empty().then_some(())))?;
    node.kubectl(&["get", "--raw", "/readyz"])?;
    Ok(())
}

#[test]
fn trash_and_then_an_overfull_claim_give_way_before_the_disk_is_full() -> Result<()> {
    let mut cluster = Cluster::start("overfull", &[])?;
    let host = cluster.network.host("overfull", "single", "10.77.0.50")?;
    let disk = Disk::mount(cluster.path("disk"))?;
    let mut node = SingleNode::start(&cluster, host, disk.0.join("data"))?;
    let workload = cluster.path("workload.yaml").display().to_string();
    let exec = |script: &str| node.kubectl(&["exec", "writer", "--", "sh", "-c", script]);
    let has_trash = || anyhow::Ok(stdout_of(node.minik8s(&["volume", "ls"])?, "volume ls")?.contains(".trash+"));
    exec("dd if=/dev/zero of=/data/file bs=1M count=8")?;
    node.kubectl(&["delete", "pod/writer", "pvc/data", "--timeout=90s"])?;
    wait("a volume in the trash", seconds(60), || Ok(has_trash()?.then_some(())))?;

    node.kubectl(&["apply", "-f", &workload])?;
    await_writer(&node, "--for=condition=Ready")?;
    let filled = exec("echo kept >/data/first; while dd if=/dev/zero bs=1M count=1 >>/data/file; do sleep 0.1; done");
    ensure!(filled.is_err(), "the disk is full");
    await_writer(&node, "--for=jsonpath={.status.reason}=Evicted")?;
    await_event(&node, "VolumeTrashPurged", "default/data")?;
    await_event(&node, "VolumeWritersStopped", "10Mi")?;
    ensure!(!has_trash()? && !node.kubectl(&["get", "events"])?.contains("NodeHasDiskPressure"));

    node.kubectl(&["delete", "pod/writer"])?;
    node.stop_server()?;
    node.start_server()?;
    node.kubectl(&["apply", "-f", &workload])?;
    await_event(&node, "FailedMount", "spec.resources.requests.storage")?;
    enlarge_claim(&node)?;
    await_writer(&node, "--for=condition=Ready")?;
    ensure!(node.kubectl(&["exec", "writer", "--", "cat", "/data/first"])? == "kept\n");
    Ok(())
}

fn await_writer(node: &SingleNode<'_>, state: &str) -> Result<()> {
    node.kubectl(&["wait", state, "pod/writer", "--timeout=90s"]).map(drop)
}

fn await_event(node: &SingleNode<'_>, reason: &str, text: &str) -> Result<()> {
    let events = ["get", "events", "--field-selector", &format!("reason={reason}")];
    wait(reason, seconds(60), || Ok(node.kubectl(&events)?.contains(text).then_some(())))
}

fn enlarge_claim(node: &SingleNode<'_>) -> Result<()> {
    node.kubectl(&["patch", "pvc/data", "-p", r#"{"spec":{"resources":{"requests":{"storage":"1Gi"}}}}"#])?;
    node.kubectl(&["wait", "--for=jsonpath={.status.capacity.storage}=1Gi", "pvc/data", "--timeout=90s"]).map(drop)
}

fn check_reported(node: &SingleNode<'_>) -> Result<()> {
    let readyz = node.kubectl(&["get", "--raw", "/readyz?verbose"]).unwrap_or_else(|error| error.to_string());
    let status = stdout_of(node.minik8s(&["status"])?, "status")?;
    for report in [readyz, status, node.log()] {
        ensure!(report.contains("disk is full"), "{report}");
    }
    Ok(())
}
