//! Scheduled backups, and scheduled snapshots in S3.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result, ensure};
use e2e::{servers::Server, wait::seconds};

use super::fixture::{Fixture, fails_with, random};
use crate::s3::{ACCESS_KEY, S3, SECRET_KEY};

#[test]
fn scheduled_backups_expire_and_report_failures() -> Result<()> {
    let mut fixture = Fixture::start("repo-sched", &["a"])?;
    let file = fixture.volume()?.join("file");
    let mut s3 = S3::start(&fixture.s3_host)?;
    let repository = format!("s3://backups/scheduled {}", s3.flags());
    fixture.backup("create", &repository)?;
    let flags = format!(
        "--backup-repository {repository} --backup-interval 5s --backup-keep 2 --backup-passphrase-file {}",
        fixture.cluster.path("passphrase").display()
    );
    fs::write(&file, random(0, 4 << 20))?;
    restart_server(&mut fixture, flags)?;
    wait_for_event(&fixture, "BackupSucceeded")?;
    wait_for_event(&fixture, "BackupRehearsed")?;
    // The prune must move what remains of the file out of a mostly unused pack.
    fs::write(&file, random(0, 200_000))?;
    fixture.cluster.wait("expiry of a scheduled backup", seconds(300), || {
        let backups = fixture.backups(&repository)?;
        let are_small = backups.iter().all(|backup| backup["bytes"].as_u64() < Some(4 << 20));
        let scheduled = Vec::from_iter(backups.iter().map(|backup| backup["scheduled"] == true));
        Ok((are_small && scheduled == [false, true, true]).then_some(()))
    })?;
    let keys = format!("AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={SECRET_KEY}");
    let restic = format!("{keys} {}", fixture.restic(&format!("s3:{}/backups/scheduled", s3.endpoint))?);
    fixture.cluster.wait("index without the file's 256 chunks", seconds(300), || {
        Ok((fixture.sh(&format!("{restic} --no-lock list blobs"))?.lines().count() < 256).then_some(()))
    })?;

    s3.kill();
    wait_for_metric(&fixture, "minik8s_backup_overdue{schedule=\"backup\"} 1")?;
    wait_for_event(&fixture, "BackupFailed")?;
    wait_for_event(&fixture, "BackupOverdue")?;
    let report = fails_with(fixture.minik8s("", "doctor"), "The scheduled backup is overdue")?;
    ensure!(report.contains("cannot reach the S3 endpoint"), "{report}");

    s3.resume()?;
    wait_for_metric(&fixture, "minik8s_backup_consecutive_failures{schedule=\"backup\"} 0")?;
    ensure!(!fixture.minik8s("", "doctor")?.contains("[backup-"));
    fixture.cluster.stop_server()?;
    fixture.backup("verify", &repository)?;
    // The server may have been stopped during a backup.
    fixture.sh(&format!("{restic} unlock --remove-all && {restic} check --read-data && {restic} prune"))?;
    fixture.backup("verify", &repository).map(drop)
}

#[test]
fn servers_share_one_schedule_of_s3_snapshots() -> Result<()> {
    const INTERVAL: usize = 5;
    let mut fixture = Fixture::start("repo-snap", &[])?;
    let s3 = S3::start(&fixture.s3_host)?;
    fixture.cluster.kubectl(&["create", "configmap", "before"])?;
    let client_flags = format!("{} --passphrase-file passphrase", s3.flags());
    let save = format!("snapshot save s3://backups/etcd/manual.snapshot {client_flags}");
    fixture.minik8s("", &save)?;
    fails_with(fixture.minik8s("", &save), "already exists")?;
    let flags = format!(
        "--etcd-s3 --etcd-s3-bucket backups --etcd-s3-folder etcd --etcd-s3-retention 2 --etcd-s3-insecure \
         --etcd-s3-endpoint {}:9000 --etcd-s3-access-key {ACCESS_KEY} --etcd-s3-secret-key {SECRET_KEY} \
         --snapshot-interval {INTERVAL}s --snapshot-passphrase-file {}",
        fixture.s3_host.address,
        fixture.cluster.path("passphrase").display()
    );
    restart_server(&mut fixture, flags)?;
    ensure!(!fs::read_to_string(format!("/proc/{}/cmdline", fixture.cluster.server_pid()?))?.contains(SECRET_KEY));
    let cluster = &mut fixture.cluster;
    let others = [Server::join(cluster, "s1", "10.77.0.101")?, Server::join(cluster, "s2", "10.77.0.102")?];
    let list = |fixture: &Fixture| -> Result<Vec<String>> {
        let listed = fixture.minik8s("", &format!("snapshot ls s3://backups/etcd {client_flags}"))?;
        ensure!(listed.contains("manual.snapshot"), "{listed}");
        let urls = listed.lines().filter_map(|line| line.split('\t').next());
        Ok(urls.filter(|url| !url.contains("manual")).map(str::to_owned).collect())
    };
    let wait_for_new = |fixture: &Fixture, count: usize| -> Result<()> {
        let mut seen = BTreeSet::from_iter(list(fixture)?);
        let wanted = seen.len() + count;
        fixture.cluster.wait("new snapshots", seconds(300), || {
            let urls = list(fixture)?;
            seen.extend(urls.iter().cloned());
            Ok((seen.len() >= wanted && urls.len() == 2).then_some(()))
        })
    };
    let started = std::time::Instant::now();
    wait_for_new(&fixture, 6)?;
    ensure!(started.elapsed().as_secs() as usize >= 3 * INTERVAL, "more than one snapshot per interval");
    fixture.cluster.kill_server()?;
    wait_for_new(&fixture, 2)?;

    drop(others);
    fs::remove_dir_all(fixture.cluster.path("m"))?;
    let latest = list(&fixture)?.pop().context("a snapshot")?;
    fails_with(fixture.minik8s("", &format!("snapshot restore {latest} {}", s3.flags())), "is encrypted")?;
    fixture.minik8s("", &format!("snapshot restore {latest} {client_flags}"))?;
    fixture.cluster.start_server()?;
    fixture.cluster.kubectl(&["get", "configmap", "before"]).map(drop)
}

fn restart_server(fixture: &mut Fixture, flags: String) -> Result<()> {
    fixture.cluster.stop_server()?;
    fixture.cluster.server_flags = flags.leak().split_whitespace().collect();
    fixture.cluster.start_server()
}

fn wait_for_event(Fixture { cluster, .. }: &Fixture, reason: &str) -> Result<()> {
    let query = format!("events -n kube-system --field-selector=involvedObject.name=minik8s-backup,reason={reason}");
    // A request is retried for four minutes before its backup fails.
    cluster.wait(reason, seconds(420), || Ok(cluster.get(&query)?.pop())).map(drop)
}

fn wait_for_metric(Fixture { cluster, .. }: &Fixture, sample: &str) -> Result<()> {
    cluster.wait(sample, seconds(300), || {
        Ok(cluster.kubectl(&["get", "--raw", "/metrics"])?.lines().any(|line| line == sample).then_some(()))
    })
}
