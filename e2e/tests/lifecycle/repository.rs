//! Backup repositories: incremental uploads, restic, faults, schedules and S3 services.

mod faults;
pub mod fixture;
mod schedules;
mod services;

use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    time::Instant,
};

use anyhow::{Result, ensure};
use e2e::host::sh;

use self::fixture::{Fixture, random};
use crate::s3::{ACCESS_KEY, S3, SECRET_KEY};

#[test]
fn second_backup_of_scattered_changes_uploads_under_five_percent() -> Result<()> {
    const SIZE: u64 = 1 << 30;
    /// SQLite's page. Larger pages cost less.
    const PAGE: u64 = 4096;
    let fixture = Fixture::start("repo-size", &["a"])?;
    let (s3, path) = (S3::start(&fixture.s3_host)?, fixture.volume()?.join("table"));
    let mut table = File::create(&path)?;
    (0..SIZE >> 20).try_for_each(|seed| table.write_all(&random(seed, 1 << 20)))?;
    let repository = format!("s3://backups/size {}", s3.flags());
    let upload = || -> Result<u64> {
        let (before, started) = (fixture.bytes_sent_to_s3()?, Instant::now());
        fixture.backup("create", &repository)?;
        let sent = fixture.bytes_sent_to_s3()? - before;
        println!("uploaded {:.2}% in {:.0?}", 100.0 * sent as f64 / SIZE as f64, started.elapsed());
        Ok(sent)
    };
    ensure!(upload()? > SIZE, "the data must not be compressible");
    for offset in (0..SIZE).step_by(100 * PAGE as usize) {
        table.write_all_at(&random(SIZE + offset, PAGE as usize), offset)?;
    }
    ensure!(upload()? < SIZE / 20);
    let restic = format!(
        "AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={SECRET_KEY} {}",
        fixture.restic(&format!("s3:{}/backups/size", s3.endpoint))?
    );
    fixture.sh(&format!("{restic} restore latest -t out && cmp $(find out -name table) {}", path.display())).map(drop)
}

#[test]
fn files_come_out_of_backups_that_restic_has_tagged() -> Result<()> {
    let fixture = Fixture::start("repo-browse", &["a"])?;
    let file = fixture.volume()?.join("day");
    for day in ["monday", "tuesday"] {
        fs::write(&file, day)?;
        fixture.backup("create", "disk")?;
    }
    let first = fixture.backups("disk")?[0]["id"].clone();
    let restic = fixture.restic("disk")?;
    fixture.sh(&format!("{restic} tag --set keep {first}"))?;
    fixture.backup("extract day --claim app --to newest", "disk")?;
    fixture.backup(&format!("extract day --claim app --to oldest --backup {first}"), "disk")?;
    assert_eq!(fixture.sh("cat oldest newest")?.trim(), "mondaytuesday");
    fixture.backup(&format!("rm {first} --yes"), "disk")?;
    assert_eq!(fixture.backups("disk")?.len(), 1);
    fixture.sh(&format!("{restic} check --read-data")).map(drop)
}

#[test]
fn restic_checks_and_restores_backups() -> Result<()> {
    let fixture = Fixture::start("repo-restic", &["a"])?;
    let volume = fixture.volume()?;
    fs::write(volume.join("marker"), random(0, 3_000_000))?;
    let volume = volume.display();
    sh(&format!(
        "set -e; cd {volume}; mkdir a empty; echo 1 >a/x; echo 2 >a.b; : >'q\"\\ é'; ln -s a/x soft
         chown 7:8 a.b; chmod 4750 a.b; chmod 1777 empty"
    ))?;
    fixture.sh(&format!("{} init", fixture.restic("by-restic")?))?;
    for repository in ["by-minik8s", "by-restic"] {
        fixture.backup("create", repository)?;
        fixture.backup("verify", repository)?;
        let restic = fixture.restic(repository)?;
        fixture.sh(&format!(
            "set -e; rm -rf out; {restic} check --read-data; {restic} restore latest -t out
             copy=$(dirname $(find out -name marker)); diff -r $copy {volume}
             list() {{ find $1 -printf '%P %y %m %U:%G %Ts %l\\n' | sort; }}
             list $copy >restored; list {volume} | diff restored -"
        ))?;
    }
    Ok(())
}
