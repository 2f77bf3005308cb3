//! A mistyped repository, a backup disk that is not mounted, and the rehearsal of a restore.

use std::fs;

use anyhow::{Result, ensure};
use e2e::wait::seconds;

use crate::repository::fixture::{Fixture, fails_with, random};

#[test]
fn mistyped_or_unmounted_repository_is_noticed() -> Result<()> {
    let mut fixture = Fixture::start("acc-typo", &[])?;
    fixture.backup("create", "disk")?;
    for action in ["ls", "verify", "verify --restore", "restore --volumes", "restore --data-dir new"] {
        fails_with(fixture.backup(action, "dsik"), "there is no backup repository in dsik")?;
        fixture.sh("test ! -e dsik && test ! -e new")?;
    }
    let output = fixture.backup("create", "dsik 2>&1")?;
    ensure!(output.contains("warning: there is no backup repository in dsik") && output.contains("/disk"), "{output}");

    fixture.backup("create", "disk")?;
    fixture.sh("mv disk unmounted && mkdir disk")?;
    let dir = fixture.cluster.dir.path().display();
    let flags =
        format!("--backup-repository {dir}/disk --backup-passphrase-file {dir}/passphrase --backup-interval 2s");
    fixture.cluster.stop_server()?;
    fixture.cluster.server_flags = flags.leak().split(' ').collect();
    fixture.cluster.start_server()?;
    let event = |reason: &str| {
        let query = format!("events -n kube-system --field-selector=reason={reason}");
        fixture.cluster.wait(reason, seconds(300), || Ok(fixture.cluster.get(&query)?.pop()))
    };
    ensure!(event("BackupFailed")?.to_string().contains("is mounted"));
    fixture.sh("rmdir disk && mv unmounted disk")?;
    event("BackupSucceeded").map(drop)
}

#[test]
fn claim_is_reported_until_it_has_a_backup_on_another_file_system() -> Result<()> {
    let fixture = Fixture::start("acc-nobackup", &["a"])?;
    fixture.volume()?;
    let doctor = || fixture.minik8s("", "doctor || true");
    ensure!(doctor()?.contains("1 claim is in no complete backup: default/app"));

    // The cluster unmounts what is below its directory.
    fixture.sh("mkdir source bound usb && mount --bind source bound && mount -t tmpfs tmpfs usb")?;
    let warning = "on the same file system as the data of server";
    for output in [fixture.backup("create", "bound/backups 2>&1")?, fixture.minik8s("", "status")?, doctor()?] {
        ensure!(output.contains(warning), "{output}");
    }
    ensure!(doctor()?.contains("[no-backup]"));

    ensure!(!fixture.backup("create", "usb/backups 2>&1")?.contains(warning));
    ensure!(!doctor()?.contains("[no-backup]"));
    fixture.backup("create", "bound/backups")?;
    ensure!(!doctor()?.contains("[no-backup]"), "the earlier backup still counts");

    fixture.sh(&format!("{0} forget $({0} list snapshots)", fixture.restic("usb/backups")?))?;
    fixture.backup("ls", "usb/backups")?;
    ensure!(doctor()?.contains("[no-backup]"), "a forgotten backup counts");

    fixture.backup("create", "usb/backups")?;
    fixture.backup("create", "usb/backups")?;
    for (backup, is_last) in fixture.backups("usb/backups")?.iter().rev().zip([false, true]) {
        fixture.backup(&format!("rm --yes {}", backup["id"]), "usb/backups")?;
        let report = doctor()?;
        ensure!(report.contains("[no-backup]") == is_last, "{report}");
        ensure!(report.contains("Last complete backup: none") == is_last, "{report}");
    }
    Ok(())
}

#[test]
fn backup_is_rehearsed_and_read_by_restic_without_its_cluster() -> Result<()> {
    let mut fixture = Fixture::start("acc-drill", &["a"])?;
    let volume = fixture.volume()?;
    // More than one pack, so that the largest one does not hold the list of volumes.
    fs::write(volume.join("large"), random(0, 10 << 20))?;
    fixture.sh(&format!(
        "set -e; cd {}; mkdir empty sub; echo '{{\"nodes\":[]}}' >tree; ln large sub/hard; ln -s gone soft; mkfifo fifo
         chown 7:8 tree; chmod 4750 tree; truncate -s 100G sparse; echo end >>sparse",
        volume.display()
    ))?;
    fixture.cluster.kubectl(&["create", "secret", "generic", "secret", "--from-literal=a=b"])?;
    fixture.backup("create", "disk")?;
    fixture.cluster.stop_server()?;

    let restic = fixture.restic("disk")?;
    fixture.sh(&format!(
        "set -e; {restic} check --read-data; {restic} restore latest -t out --exclude sparse
         mv out/volumes/*/pvc-* moved; cmp moved/large moved/sub/hard"
    ))?;

    // The cluster unmounts what is below its directory.
    fixture.sh("mkdir scratch && mount -t tmpfs -o size=2m tmpfs scratch")?;
    let action = "verify --restore --scratch-dir scratch";
    let ensure_clean = || fixture.sh("! ls -A scratch | grep .").map(drop);
    fails_with(fixture.backup(action, "disk"), "choose another disk")?;
    fixture.sh("mount -o remount,size=500m scratch")?;
    let report = fixture.backup(action, "disk")?;
    ensure!(report.contains("store: ok") && report.contains("claim default/app: ok, 8 files"), "{report}");
    ensure_clean()?;

    // A FIFO in place of a pack is a repository that does not respond.
    let pack = fixture.sh("ls -S disk/data/*/* | head -1")?.trim().to_owned();
    fixture.sh(&format!("rm {pack} && mkfifo {pack}"))?;
    let interrupt = "& timeout 300 sh -c 'until ls scratch | grep -q .; do sleep 0.1; done'; kill $!; wait $!";
    fails_with(fixture.backup(action, &format!("disk {interrupt}")), "interrupted")?;
    ensure_clean()?;

    fixture.sh(&format!("rm {pack}"))?;
    fails_with(fixture.backup(action, "disk"), "cannot restore claim default/app")?;
    ensure_clean()
}
