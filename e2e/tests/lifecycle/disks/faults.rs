//! A bad disk is reported, keeps no application down, and gives up the data that it can still read.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, servers::Server};

use super::small_disk::SmallDisk;
use crate::{
    backup::Backups,
    volume_move::{
        fixture::{DEADLINE, Journal, fails, minik8s, run, storage_dir, volume_dir},
        stepper::{Step, Stepper},
    },
};

#[test]
fn read_only_disk_is_backed_up_and_drained() -> Result<()> {
    let cluster = &Cluster::start("read-only", &["a", "b"])?;
    let disk = SmallDisk::mount(cluster, storage_dir(cluster, "a"))?;
    let journal = Journal::create(cluster, "db", "a")?;
    cluster.wait("a moment without a writer", DEADLINE, || disk.make_read_only().map(Some))?;
    wait_for_fault(cluster, "a", "DiskPressure", "is read-only")?;
    let backups = Backups::in_directory(cluster)?;
    backups.run(cluster, "create")?;
    run(cluster, "drain a --leave-hostpath-data")?;
    journal.check(cluster, "b")?;

    backups.run(cluster, "restore -n default --claim db --to-claim copy --map-node a=b")?;
    let copy = cluster.get("pv")?.into_iter().find(|volume| volume["spec"]["claimRef"]["name"] == "copy");
    let restored = fs::read(volume_dir(cluster, &copy.unwrap_or_default(), "b").join("journal"))?;
    ensure!(restored == fs::read(journal.dir(cluster, "a")?.join("journal"))?, "the backup differs");
    Ok(())
}

#[test]
fn node_whose_only_disk_turns_read_only_is_backed_up_and_drained() -> Result<()> {
    let cluster = &mut Cluster::start("all-read-only", &["a", "b"])?;
    cluster.stop_agent(0)?;
    let disk = SmallDisk::with_size(cluster, cluster.path("a"), 2 << 30)?;
    cluster.start_agent(0)?;
    let journal = Journal::create(cluster, "db", "a")?;
    disk.report_error()?;
    wait_for_fault(cluster, "a", "Ready", "is read-only")?;
    Backups::in_directory(cluster)?.run(cluster, "create")?;
    run(cluster, "drain a --leave-hostpath-data")?;
    journal.check(cluster, "b")
}

#[test]
fn node_whose_disk_fails_is_not_ready() -> Result<()> {
    let cluster = &Cluster::start("failed-disk", &["a"])?;
    SmallDisk::mount(cluster, cluster.path("a/containers"))?.fail()?;
    wait_for_fault(cluster, "a", "Ready", "returns I/O errors")?;
    cluster.wait("the doctor's finding", DEADLINE, || fails(cluster, "doctor", "returns I/O errors").map(Some))
}

#[test]
fn move_to_a_hung_disk_gives_up_and_frees_its_pod() -> Result<()> {
    let cluster = &Cluster::start("hung-target", &["a", "b"])?;
    let disk = SmallDisk::mount(cluster, storage_dir(cluster, "b"))?;
    let journal = Journal::create(cluster, "db", "a")?;
    let mut command = Stepper::spawn(minik8s(cluster, "volume move db --to b"))?;
    command.advance_to(Step::StopPods)?;
    disk.freeze()?;
    let error = command.finish()?.unwrap_or_default();
    ensure!(error.contains("does not respond"), "{error}");
    journal.check(cluster, "a")?;
    run(cluster, "volume move db --abort --force")?;

    drop(disk);
    cluster.wait("a move", DEADLINE, || run(cluster, "volume move db --to b").map(Some))?;
    journal.check(cluster, "b")
}

#[test]
fn server_whose_disk_hangs_is_not_ready() -> Result<()> {
    let mut cluster = Cluster::start("hung-store", &[])?;
    let disk = SmallDisk::mount(&cluster, cluster.path("s2"))?;
    let _healthy = Server::join(&mut cluster, "s1", "10.77.0.101")?;
    let hung = Server::join(&mut cluster, "s2", "10.77.0.102")?;
    // Moved, so that it is thawed before its server is killed.
    let frozen = disk;
    frozen.freeze()?;
    cluster.kubectl(&["create", "configmap", "after"])?;
    let readyz = format!("curl -sk {}/readyz?verbose", hung.url());
    cluster.wait("a failed check", DEADLINE, || Ok(hung.host.sh(&readyz)?.contains("[-]etcd").then_some(())))?;
    drop(frozen);
    cluster.wait("a ready server", DEADLINE, || hung.get_raw(&cluster, "/readyz").map(Some)).map(drop)
}

#[test]
fn single_server_whose_disk_hangs_is_not_ready() -> Result<()> {
    let mut cluster = Cluster::start("hung-single", &[])?;
    cluster.stop_server()?;
    let disk = SmallDisk::with_size(&cluster, cluster.path("m/store"), 1 << 30)?;
    cluster.start_server()?;
    disk.freeze()?;
    ensure!(cluster.kubectl(&["--request-timeout=5s", "create", "configmap", "late"]).is_err());
    let readyz = || cluster.kubectl(&["--request-timeout=20s", "get", "--raw", "/readyz?verbose"]);
    cluster.wait("a failed check", DEADLINE, || Ok(readyz().err().filter(|it| it.to_string().contains("[-]etcd"))))?;
    drop(disk);
    cluster.wait("a ready server", DEADLINE, || readyz().map(Some)).map(drop)
}

fn wait_for_fault(cluster: &Cluster, node: &str, condition: &str, text: &str) -> Result<()> {
    let message = format!("jsonpath={{.status.conditions[?(@.type=='{condition}')].message}}");
    cluster.wait(text, DEADLINE, || {
        Ok(cluster.kubectl(&["get", "node", node, "-o", &message])?.contains(text).then_some(()))
    })
}
