//! Each fault gives a clear error, and leaves earlier backups usable and no pod frozen.

use std::{fs, os::unix::fs::FileExt, thread};

use anyhow::{Context, Result, ensure};
use e2e::wait::{seconds, wait};

use super::fixture::{Fixture, fails_with, random};
use crate::s3::{ACCESS_KEY, S3, SECRET_KEY};

#[test]
fn directory_survives_wrong_passphrase_full_disk_and_damage() -> Result<()> {
    let fixture = Fixture::start("repo-dir", &["a"])?;
    let file = fixture.volume()?.join("file");
    // The cluster unmounts what is below its directory.
    fixture.sh("mkdir disk && mount -t tmpfs -o size=20m tmpfs disk && echo another passphrase >wrong")?;
    fails_with(fixture.backup("ls", "disk"), "there is no backup repository")?;
    fixture.backup("create", "disk")?;
    fails_with(fixture.backup("create", "disk --passphrase-file wrong"), "wrong passphrase")?;

    let files = fixture.sh("find disk -type f | sort")?;
    fs::write(&file, random(1, 80 << 20))?;
    fails_with(fixture.backup("create", "disk"), "no space left in disk")?;
    ensure!(fixture.sh("find disk -type f | sort")? == files, "the failed backup still takes space");
    assert_unharmed(&fixture, "disk", 1)?;

    fs::write(&file, random(2, 4 << 20))?;
    fixture.backup("create", "disk")?;
    let pack = fixture.sh("cd disk && ls -S data/*/* | head -1")?.trim().to_owned();
    let pack_file = fixture.cluster.path("disk").join(&pack);
    fs::OpenOptions::new().write(true).open(&pack_file)?.write_all_at(b"damage", 2 << 20)?;
    let report = fails_with(fixture.backup("verify", "disk"), &pack)?;
    ensure!(intact_backups(&report) == 1, "{report}");
    let backups = fixture.backups("disk")?;
    fixture.backup(&format!("verify {}", backups[0]["id"]), "disk")?;
    fails_with(fixture.backup(&format!("verify {}", backups[1]["id"]), "disk"), &pack)?;

    // The repair that the manual describes.
    fs::remove_file(pack_file)?;
    fails_with(fixture.backup("create", "disk"), "is missing")?;
    let restic = fixture.restic("disk")?;
    fixture.sh(&format!("{restic} rebuild-index && {restic} forget {}", backups[1]["id"]))?;
    fixture.backup("create", "disk")?;
    assert_unharmed(&fixture, "disk", 2)
}

#[test]
fn bucket_survives_wrong_settings_and_a_lasting_outage() -> Result<()> {
    let fixture = Fixture::start("repo-s3", &["a"])?;
    let (mut s3, file) = (S3::start_with_tls(&fixture.s3_host)?, fixture.volume()?.join("file"));
    let (location, ca) = ("'s3://backups/a b+c'", s3.certificate().display().to_string());
    let flags = format!("{} --s3-ca-file {ca}", s3.flags());
    let repository = format!("{location} {flags}");
    fails_with(fixture.backup("create", &format!("{location} {}", s3.flags())), "unknown authority")?;
    fails_with(fixture.backup("create", &format!("s3://absent {flags}")), "the bucket does not exist")?;
    fixture.backup("create", &repository)?;
    fixture.backup("ls", &format!("{location} {} --s3-skip-ssl-verify", s3.flags()))?;

    let variables = format!("AWS_ENDPOINT_URL={} AWS_CA_BUNDLE={ca} AWS_ACCESS_KEY_ID={ACCESS_KEY}", s3.endpoint);
    let list = format!("backup ls --passphrase-file passphrase --repository {location}");
    let with_secret = |secret: &str| fixture.minik8s(&format!("{variables} AWS_SECRET_ACCESS_KEY={secret}"), &list);
    fails_with(with_secret(""), "there are no S3 credentials")?;
    fails_with(with_secret("mistyped"), "check the access key and the secret key")?;
    // These push the backup to the second page of a listing.
    s3.request("PUT", "backups/a%20b%2Bc/snapshots/-[1-1001]")?;
    ensure!(with_secret(SECRET_KEY)?.contains("manual"));

    fs::write(file, random(1, 200 << 20))?;
    let uploading = fixture.bytes_sent_to_s3()? + (10 << 20);
    let interrupted = thread::scope(|scope| {
        let backup = scope.spawn(|| fixture.backup("create", &repository));
        wait("upload", seconds(300), || Ok((fixture.bytes_sent_to_s3()? > uploading).then_some(())))?;
        s3.kill();
        backup.join().ok().context("the backup's thread panicked")
    })?;
    fails_with(interrupted, "cannot reach the S3 endpoint")?;
    fails_with(fixture.backup("create", &repository), "cannot reach the S3 endpoint")?;
    s3.resume()?;
    assert_unharmed(&fixture, &repository, 1)?;
    fixture.backup("create", &repository)?;
    assert_unharmed(&fixture, &repository, 2)
}

fn assert_unharmed(fixture: &Fixture, repository: &str, backups: usize) -> Result<()> {
    let report = fixture.backup("verify", repository)?;
    ensure!(intact_backups(&report) == backups, "{report}");
    fixture.sh("timeout 60 kubectl --kubeconfig m/kubeconfig.yaml --cache-dir cache exec app -- true").map(drop)
}

fn intact_backups(report: &str) -> usize {
    report.lines().filter(|line| line.ends_with("  ok")).count()
}
