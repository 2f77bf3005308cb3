//! `minik8s drain`.

use anyhow::{Result, ensure};
use e2e::Cluster;
use serde_json::{Value, json};

use crate::{
    backup::Backups,
    volume_move::{
        fixture::{DEADLINE, Journal, claim_on, fails, minik8s, node_of, run, volume_dir, wait_for_cleanup},
        stepper::{Step, Stepper},
    },
};

#[test]
fn drain_moves_volumes_and_respects_budgets() -> Result<()> {
    let cluster = &Cluster::start("drain", &["a", "b"])?;
    let kubectl = |line: &str| cluster.kubectl(&Vec::from_iter(line.split(' ')));
    let container = json!({"name": "c", "image": "busybox", "command": ["sleep", "9999"]});
    let bare = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare", "labels": {"app": "bare"}},
        "spec": {"nodeName": "a", "terminationGracePeriodSeconds": 1, "containers": [container]}});
    cluster.create(&[claim_on("unused", "a"), bare])?;
    let journal = Journal::create(cluster, "db", "a")?;
    for app in ["db", "bare"] {
        cluster.pods_ready(&format!("app={app}"), 1, DEADLINE)?;
        kubectl(&format!("create pdb {app} --selector=app={app} --min-available=1"))?;
    }

    fails(cluster, "drain a", "pod default/bare has no controller")?;
    fails(cluster, "drain a --force", "add --leave-hostpath-data")?;
    kubectl("cordon b")?;
    fails(cluster, "drain a --force --leave-hostpath-data", "cannot move default/db")?;
    kubectl("uncordon b")?;
    ensure!(
        run(cluster, "drain a --force --leave-hostpath-data --dry-run")?.contains("default/unused will move to node b")
    );
    ensure!(cluster.get("node a")?[0]["spec"]["unschedulable"] != true, "the node is cordoned");

    for app in ["db", "bare"] {
        fails(
            cluster,
            &format!("drain a --force --leave-hostpath-data --pod-selector app={app} --timeout 5s"),
            "--timeout",
        )?;
    }
    journal.check(cluster, "a")?;
    cluster.pods_ready("app=bare", 1, DEADLINE)?;

    kubectl("delete pdb --all")?;
    run(cluster, "drain a --force --leave-hostpath-data")?;
    ensure!(cluster.get("pods --field-selector=spec.nodeName=a")?.is_empty(), "a pod is left");
    assert_eq!(Vec::from_iter(cluster.get("pv")?.iter().map(node_of)), ["b", "b"]);
    journal.check(cluster, "b")?;
    run(cluster, "drain node/a")?;
    wait_for_cleanup(cluster)
}

#[test]
fn drain_moves_volumes_without_a_claim() -> Result<()> {
    let cluster = &Cluster::start("drain-retained", &["a", "b"])?;
    cluster.create(&["available", "released", "trashed"].map(|name| claim_on(name, "a")))?;
    let mut volumes = cluster.wait("the volumes' directories", DEADLINE, || {
        let volumes = cluster.get("pv")?;
        let is_created = volumes.len() == 3 && volumes.iter().all(|it| volume_dir(cluster, it, "a").exists());
        Ok(is_created.then_some(volumes))
    })?;
    let patch = |volume: &Value, spec: Value| {
        let name = volume["metadata"]["name"].as_str().unwrap_or_default();
        cluster.kubectl(&["patch", "pv", name, "--type=merge", "-p", &json!({"spec": spec}).to_string()])
    };
    for volume in &volumes {
        std::fs::write(volume_dir(cluster, volume, "a").join("file"), "data")?;
    }
    volumes.retain(|volume| volume["spec"]["claimRef"]["name"] != "trashed");
    for volume in &volumes {
        patch(volume, json!({"persistentVolumeReclaimPolicy": "Retain"}))?;
    }
    cluster.kubectl(&["delete", "pvc", "--all"])?;
    patch(&volumes[0], json!({"claimRef": null}))?;
    cluster.wait("the deletion of a volume", DEADLINE, || Ok((cluster.get("pv")?.len() == 2).then_some(())))?;

    let printed = run(cluster, "drain a")?;
    ensure!(printed.contains("1 deleted volume in the trash"), "{printed}");
    assert_eq!(Vec::from_iter(cluster.get("pv")?.iter().map(node_of)), ["b", "b"]);
    for volume in &volumes {
        ensure!(std::fs::read(volume_dir(cluster, volume, "b").join("file"))? == b"data");
        ensure!(!volume_dir(cluster, volume, "a").exists(), "the source is left");
    }
    Ok(())
}

#[test]
fn drain_restore_and_move_of_one_volume_exclude_each_other() -> Result<()> {
    let cluster = &Cluster::start("drain-overlap", &["a", "b"])?;
    let journal = Journal::create(cluster, "db", "a")?;
    let backups = Backups::in_directory(cluster)?;
    backups.run(cluster, "create")?;
    let mut command = Stepper::spawn(minik8s(cluster, "volume move db --to b"))?;
    command.advance_to(Step::StopPods)?;
    cluster.kubectl(&["cordon", "b"])?;
    fails(cluster, "drain b", "default/db is being moved to this node")?;
    backups.fails(cluster, "restore -n default --claim db --overwrite", "being moved to node b")?;
    ensure!(command.finish()?.is_some(), "the volume has moved to a cordoned node");
    journal.check(cluster, "a")
}

#[test]
fn restore_keeps_the_data_that_has_moved_since_the_backup() -> Result<()> {
    let mut cluster = Cluster::start("drain-restore", &["a", "b"])?;
    let journal = Journal::create(&cluster, "db", "a")?;
    let backups = Backups::in_directory(&cluster)?;
    backups.run(&cluster, "create")?;
    run(&cluster, "drain a --leave-hostpath-data")?;
    journal.check(&cluster, "b")?;

    cluster.kill_server()?;
    std::fs::remove_dir_all(cluster.path("m"))?;
    backups.run(&cluster, "restore")?;
    cluster.start_server()?;
    for path in ["/api/v1/nodes/a/proxy/healthz", "/api/v1/nodes/b/proxy/healthz"] {
        cluster.wait(path, DEADLINE, || cluster.kubectl(&["get", "--raw", path]).map(Some))?;
    }
    backups.run(&cluster, "restore --volumes")?;
    journal.check(&cluster, "b")
}
