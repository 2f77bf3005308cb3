//! `minik8s backup recover-node`, and the return of that node.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::Cluster;

use super::{Backups, exec, stateful_set, volume_dir};
use crate::volume_move::fixture::{DEADLINE, claim_on, minik8s, node_of, run};

const READ: &str = "cat /data/file /log/file";

#[test]
fn claims_of_a_lost_node_are_recovered_and_its_old_copy_is_kept() -> Result<()> {
    let mut cluster = Cluster::start("lost-node", &["a", "b"])?;
    let backups = Backups::in_directory(&cluster)?;
    let set = stateful_set("db", &["data", "log"], "sleep 9999");
    cluster.create(&[claim_on("data-db-0", "b"), claim_on("log-db-0", "b"), set])?;
    exec(&cluster, "db-0", "echo saved | tee /data/file /log/file")?;
    backups.run(&cluster, "create")?;
    cluster.create(&[claim_on("unsaved", "a")])?;
    run(&cluster, "volume move data-db-0 --to a")?;
    exec(&cluster, "db-0", "echo newer >/data/file")?;
    cluster.wait("directories", DEADLINE, || {
        Ok((cluster.kubectl(&["get", "pv", "-o", "yaml"])?.matches("directory: created").count() == 3).then_some(()))
    })?;
    let old_dir = volume_dir(&cluster, "data-db-0")?;
    backups.fails(&cluster, "recover-node a --yes", "node a is running")?;

    cluster.kill_agent(0)?;
    wait_for_finding(&cluster, "minik8s backup recover-node a")?;
    backups.fails(&cluster, "recover-node a", "add --yes")?;
    backups.fails(&cluster, "recover-node a --yes", "no backup has claim default/unsaved")?;
    assert_eq!(exec(&cluster, "db-0", READ)?, "saved\nsaved");
    cluster.kubectl(&["delete", "node", "a"])?;
    backups.fails(&cluster, "recover-node a --yes", "1 claim of node a")?;

    cluster.start_agent(0)?;
    wait_for_finding(&cluster, "the old copy of claim default/data-db-0")?;
    run(&cluster, "volume move data-db-0 --to a")?;
    assert_eq!(exec(&cluster, "db-0", READ)?, "saved\nsaved");
    assert_eq!(fs::read_to_string(old_dir.join("file"))?, "newer\n");
    backups.run(&cluster, "create")?;

    let volumes = cluster.get("pv")?;
    ensure!(volumes.iter().all(|volume| node_of(volume) == "a"), "{volumes:?}");
    for copy in volumes.iter().filter(|volume| volume["status"]["phase"] == "Released") {
        let name = copy["metadata"]["name"].as_str().context("a name")?;
        cluster.kubectl(&["patch", "pv", name, "-p", r#"{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#])?;
    }
    cluster.wait("deleted old copy", DEADLINE, || Ok((!old_dir.exists()).then_some(())))?;
    assert_eq!(exec(&cluster, "db-0", READ)?, "saved\nsaved");
    Ok(())
}

fn wait_for_finding(cluster: &Cluster, text: &str) -> Result<()> {
    cluster.wait(text, DEADLINE, || {
        let report = minik8s(cluster, "doctor -o json").output()?.stdout;
        Ok(String::from_utf8_lossy(&report).contains(text).then_some(()))
    })
}
