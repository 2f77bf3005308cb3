//! Moves a node's data directory as to another disk: by a copy, and the removal of the original.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, host::sh};
use serde_json::json;

use crate::{
    backup::exec,
    volume_move::fixture::{DEADLINE, Journal},
};

#[test]
fn data_directory_moves_without_loss() -> Result<()> {
    let mut cluster = Cluster::start("move-data", &["a"])?;
    let media = cluster.path("media");
    fs::create_dir(&media)?;
    let mounts =
        json!([{"name": "media", "mountPath": "/photos", "subPath": "photos"}, {"name": "t", "mountPath": "/t"}]);
    let script = "trap 'echo TERM >>/t/log; exit' TERM; echo 1 >>/photos/starts; sleep 9999 & wait";
    let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-c", script], "volumeMounts": mounts,
        "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", "echo preStop >>/t/log"]}}}});
    let volumes = json!([{"name": "media", "hostPath": {"path": media}}, {"name": "t", "emptyDir": {}}]);
    let spec = json!({"containers": [container], "volumes": volumes});
    cluster.create(&[json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "gallery"}, "spec": spec})])?;
    let wait_for_starts = |cluster: &Cluster, count: usize| {
        let starts = || fs::read_to_string(media.join("photos/starts"));
        cluster.wait("a start", DEADLINE, || Ok((starts()?.lines().count() == count).then_some(())))
    };
    let journal = Journal::create(&cluster, "db", "a")?;
    wait_for_starts(&cluster, 1)?;
    let dir = cluster.path("a").display().to_string();
    let replace = format!("mv {dir} {dir}.old && cp -a {dir}.old {dir} && rm -rf {dir}.old");

    let stop = format!("{} stop --data-dir {dir}", cluster.binary.display());
    ensure!(cluster.workers[0].host.sh(&stop).is_err(), "it has stopped the pods of a running agent");
    cluster.stop_agent(0)?;
    cluster.workers[0].host.sh(&stop)?;
    ensure!(!fs::read_to_string("/proc/mounts")?.contains(&dir), "a mount is left");
    sh(&replace)?;
    cluster.start_agent(0)?;
    journal.check(&cluster, "a")?;
    wait_for_starts(&cluster, 2)?;
    assert_eq!(exec(&cluster, "gallery", "cat /t/log")?, "preStop\nTERM");

    // Without `minik8s stop`, the subPath survives too, and the pod gets the new directories.
    cluster.stop_agent(0)?;
    ensure!(sh(&replace).is_err(), "the pods' tokens are not mounted");
    cluster.start_agent(0)?;
    wait_for_starts(&cluster, 3)
}
