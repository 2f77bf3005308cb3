//! Records the data directory that `minik8s upgrade` hands over to a new binary.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    compat::{TRIAL_ARCHIVE, objects, shell},
    wait::seconds,
};

use super::Release;

/// Signs the file `binary` as a release of the running version, and upgrades to it.
const UPGRADE: &str = r#"rm -rf release; mkdir release; cd release
    mv ../binary "minik8s-linux-$(jq -r '.machines[0].report.architecture' ../status.json)"
    jq '.machines[0].report | (.version | split("+")) as [$version, $commit] | {name: "minik8s", $version, $commit,
        upgradesFrom: $version, kubernetes: (.kubernetes | split("+")[0]), dataFormat}' ../status.json >release.json
    sha256sum minik8s-linux-* release.json >SHA256SUMS
    minisign -S -s ../release.key -m SHA256SUMS
    $MINIK8S upgrade . --yes --release-key ../release.pub --snapshot before.snapshot"#;

pub fn record(release: &Release) -> Result<()> {
    let mut cluster = release.start_cluster("record-trial")?;
    cluster.stop_server()?;
    // An upgrade replaces the binary, so the server runs a copy.
    shell::run(&cluster, "cp $MINIK8S minik8s; minisign -G -W -s release.key -p release.pub")?;
    cluster.binary = cluster.path("minik8s");
    cluster.server_flags.push(format!("--release-key={}", cluster.path("release.pub").display()).leak());
    cluster.start_server()?;
    save_status(&cluster)?;

    // A completed upgrade gives the journal an outcome and a replacement.
    shell::run(&cluster, &format!("cp minik8s binary; echo appended >>binary; {UPGRADE}"))?;

    // The second release copies what it finds, and returns to the installed binary, which fails the upgrade.
    let dir = cluster.dir.path().display();
    let script = format!("#!/bin/sh\nmkdir {dir}/trial\ncp -a {dir}/m {dir}/trial\nexec {dir}/minik8s \"$@\"\n");
    fs::write(cluster.path("binary"), script)?;
    let outcome = shell::run(&cluster, UPGRADE);
    ensure!(cluster.path("trial/m").exists(), "the second upgrade began no trial: {outcome:?}");
    save_status(&cluster)?;
    let members = "--exclude=upgrade-binaries --exclude=snapshots --exclude=history status.json -C trial m";
    release.pack(&cluster, TRIAL_ARCHIVE, members)?;
    println!("recorded an upgrade's trial");
    Ok(())
}

fn save_status(cluster: &Cluster) -> Result<()> {
    let status = cluster.wait("server's report", seconds(60), || {
        let status = objects::get(cluster, "/minik8s/v1/upgrade")?;
        Ok(status["machines"][0]["report"]["keys"][0].is_string().then_some(status))
    })?;
    Ok(fs::write(cluster.path("status.json"), status.to_string())?)
}
