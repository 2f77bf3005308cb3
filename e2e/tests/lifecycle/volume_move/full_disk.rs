//! Moves that meet a full disk.

use std::fs;

use anyhow::{Result, ensure};
use e2e::Cluster;

use super::{
    fixture::{Journal, fails, minik8s, run, storage_dir, wait_for_cleanup, write_random},
    slow_link::{FILE_BYTES, SlowLink},
    stepper::{Step, Stepper},
};
use crate::disks::small_disk::SmallDisk;

const MOVE: &str = "volume move app --to b";

#[test]
fn full_target_leaves_the_volume_on_its_source() -> Result<()> {
    let cluster = &Cluster::start("move-full-to", &["a", "b"])?;
    let disk = SmallDisk::mount(cluster, storage_dir(cluster, "b"))?;
    let journal = Journal::create(cluster, "app", "a")?;
    let file = journal.dir(cluster, "a")?.join("file");
    let mut content = write_random(&file, FILE_BYTES)?;
    let pod_uid = || cluster.kubectl(&["get", "pod", "app-0", "-o", "jsonpath={.metadata.uid}"]);
    let first_pod = pod_uid()?;

    disk.fill()?;
    fails(cluster, MOVE, "does not fit on node b")?;
    wait_for_cleanup(cluster)?;
    disk.free()?;

    for step in [Step::Copy, Step::FinalCopy] {
        ensure!(pod_uid()? == first_pod, "a move that failed early has stopped the pod");
        let mut command = Stepper::spawn(minik8s(cluster, MOVE))?;
        if step == Step::FinalCopy {
            command.advance_to(Step::StopPods)?;
            content = write_random(&file, 2 * FILE_BYTES)?;
        }
        let link = SlowLink::to(cluster, "b")?;
        command.advance_to(step)?;
        link.wait_for_transfer()?;
        disk.fill()?;
        drop(link);
        let error = command.finish()?.unwrap_or_default();
        ensure!(error.contains("space") && error.contains("node b"), "{step:?}: {error:?}");
        journal.check(cluster, "a")?;
        wait_for_cleanup(cluster)?;
        disk.free()?;
    }

    run(cluster, MOVE)?;
    journal.check(cluster, "b")?;
    ensure!(fs::read(journal.dir(cluster, "b")?.join("file"))? == content, "the large file differs");
    wait_for_cleanup(cluster)
}

#[test]
fn volume_moves_off_a_full_source() -> Result<()> {
    let cluster = &Cluster::start("move-full-from", &["a", "b"])?;
    let disk = SmallDisk::mount(cluster, storage_dir(cluster, "a"))?;
    let journal = Journal::create(cluster, "app", "a")?;
    let content = write_random(&journal.dir(cluster, "a")?.join("file"), FILE_BYTES)?;
    disk.fill()?;
    run(cluster, MOVE)?;
    journal.check(cluster, "b")?;
    ensure!(fs::read(journal.dir(cluster, "b")?.join("file"))? == content, "the large file differs");
    wait_for_cleanup(cluster)
}
