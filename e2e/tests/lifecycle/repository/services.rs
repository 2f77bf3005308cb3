//! Backups and snapshots with real S3 services, through a faulty proxy, in both addressing styles.

use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use super::fixture::{Fixture, fails_with, random};
use crate::s3::{self, DOMAIN, PORT, S3, garage, proxy::Proxy};

const FOLDER: &str = "s3://backups/ a b+c%41&é#[~]";

#[test]
fn minio_works_through_a_faulty_proxy() -> Result<()> {
    let mut fixture = Fixture::start("repo-minio", &["a"])?;
    let _minio = S3::start(&fixture.s3_host)?;
    save_and_restore(&mut fixture, Styles { write: "dns", read: "path" })
}

#[test]
fn garage_works_through_a_faulty_proxy() -> Result<()> {
    let mut fixture = Fixture::start("repo-garage", &["a"])?;
    let _garage = garage::start(&fixture.s3_host, &fixture.cluster.path("garage"))?;
    save_and_restore(&mut fixture, Styles { write: "path", read: "dns" })?;
    let flags = format!("--s3-endpoint http://{}:{PORT} --s3-credentials-file credentials", fixture.s3_host.address);
    let elsewhere = fixture.backup("ls", &format!("s3://backups {flags} --s3-region elsewhere"));
    fails_with(elsewhere, "the bucket is in the region us-east-1").map(drop)
}

#[derive(Clone, Copy)]
struct Styles {
    write: &'static str,
    read: &'static str,
}

fn save_and_restore(fixture: &mut Fixture, styles: Styles) -> Result<()> {
    fs::write(fixture.cluster.path("credentials"), s3::credentials())?;
    fixture.cluster.kubectl(&["create", "configmap", "before"])?;
    // Side by side, so that their outages overlap.
    thread::scope(|scope| {
        let snapshots = scope.spawn(|| snapshots(fixture, styles));
        backups(fixture, styles)?;
        snapshots.join().ok().context("the snapshots' thread panicked")?
    })?;
    fixture.cluster.stop_server()?;
    fixture.sh("mv m original && mv restored m")?;
    fixture.cluster.start_server()?;
    fixture.cluster.kubectl(&["get", "configmap", "before"]).map(drop)
}

fn backups(fixture: &Fixture, styles: Styles) -> Result<()> {
    const PROXY_PORT: u16 = 9001;
    let proxy = Proxy::start(&fixture.cluster.server_host, PROXY_PORT, &fixture.s3_host)?;
    let repository = |style| format!("'{FOLDER}/repository' {}", flags(PROXY_PORT, style));
    let volume = fixture.volume()?;
    // More than the packs that can wait in memory, so that the outage also stalls the node.
    let content = random(0, 160 << 20);
    fs::write(volume.join("file"), &content)?;
    proxy.with_outage_after(8 << 20, || fixture.backup("create", &repository(styles.write)))?;
    fixture.backup("create", &repository(styles.write))?;

    let repository = repository(styles.read);
    ensure!(fixture.backups(&repository)?.len() == 2);
    fixture.backup("verify", &repository)?;
    proxy
        .with_outage_after(8 << 20, || fixture.backup("restore -n default --claim app --to-claim copy", &repository))?;
    let claims = fixture.cluster.get("pvc copy")?;
    let copy = volume.with_file_name(claims[0]["spec"]["volumeName"].as_str().context("a volume")?);
    ensure!(fs::read(copy.join("file"))? == content, "the restored file differs");
    proxy.check()
}

/// Restores into the directory `restored`.
fn snapshots(fixture: &Fixture, styles: Styles) -> Result<()> {
    const PROXY_PORT: u16 = 9002;
    let proxy = Proxy::start(&fixture.cluster.server_host, PROXY_PORT, &fixture.s3_host)?;
    let snapshot = |action: &str, url: &str, style| {
        fixture.minik8s("", &format!("snapshot {action} '{url}' {}", flags(PROXY_PORT, style)))
    };
    let urls = ["first", "second"].map(|name| format!("{FOLDER}/etcd/{name}.snapshot"));
    snapshot("save", &urls[0], styles.write)?;
    proxy.with_outage_after(6 << 10, || snapshot("save", &urls[1], styles.write))?;
    let listed = snapshot("ls", &format!("{FOLDER}/etcd"), styles.read)?;
    ensure!(Vec::from_iter(listed.lines().filter_map(|line| line.split('\t').next())) == urls, "{listed}");
    // The original cluster is still running.
    let restore = "restore --force --data-dir restored --token-file m/server-token";
    proxy.with_outage_after(2 << 10, || snapshot(restore, &urls[1], styles.read))?;
    proxy.check()
}

fn flags(port: u16, style: &str) -> String {
    format!("--s3-endpoint http://{DOMAIN}:{port} --s3-bucket-lookup-type {style} --s3-credentials-file credentials")
}
