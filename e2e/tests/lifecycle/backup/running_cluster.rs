//! Restores of a namespace and of a claim into a running cluster.

use std::fs;

use anyhow::{Result, ensure};
use e2e::Cluster;

use super::{Backups, exec, stateful_set, volume_dir};

const POD: &str = "-n shop files-0";
const CLAIM: &str = "restore -n shop --claim data-files-0";

#[test]
fn namespace_and_claim_are_restored_without_losing_newer_data() -> Result<()> {
    let cluster = &Cluster::start("backup-ns", &["a"])?;
    let backups = Backups::in_directory(cluster)?;
    let kubectl = |line: &str| cluster.kubectl(&line.split(' ').collect::<Vec<_>>());
    let in_volume = |claim: &str, script: &str| {
        let dir = volume_dir(cluster, &format!("-n shop {claim}"))?;
        cluster.server_host.sh(&format!("set -e; cd {}; {script}", dir.display()))
    };
    let describe = |claim| {
        let list =
            r"find . -printf '%p %y %m %U:%G %n %T@ %l\n' | sort; getfattr -d -m - d d/file; cksum sparse d/file";
        in_volume(claim, list)
    };
    kubectl("create namespace shop")?;
    kubectl("-n shop create secret generic password --from-literal=key=value")?;
    let set = stateful_set("files", &["data", "cache"], "sleep 9999");
    cluster.kubectl_with_input(&["-n", "shop", "create"], &set.to_string())?;
    exec(cluster, POD, "cd /data; mkdir d; echo first >d/file; ln d/file link; ln -s ../.. out; touch /cache/x")?;
    in_volume("data-files-0", r"chown -R 7:8 d; chmod 4750 link; setfattr -n user.a -v b d link; mkfifo fifo")?;
    in_volume("data-files-0", r"truncate -s 9M sparse; touch -d 1960-01-01T00:00:00.5 $(printf 'a\377\\b')")?;
    kubectl("-n shop annotate pvc cache-files-0 backup.minik8s.io/exclude=true")?;
    backups.run(cluster, "create")?;
    exec(cluster, POD, "echo latest >/data/link")?;
    backups.run(cluster, "create")?;
    let saved = describe("data-files-0")?;

    exec(cluster, POD, "echo newer >/data/link; touch /data/extra")?;
    backups.fails(cluster, "restore -n other", "has no namespace other")?;
    backups.fails(cluster, CLAIM, "--overwrite")?;
    backups.fails(cluster, &format!("{CLAIM} --overwrite"), "pod shop/files-0")?;
    ensure!(backups.run(cluster, "restore -n shop")?.contains("not restored"));
    backups.run(cluster, &format!("{CLAIM} --to-claim copy"))?;
    assert_eq!(describe("copy")?, saved);
    assert_eq!(exec(cluster, POD, "cat /data/link")?, "newer");

    kubectl("-n shop delete statefulset files --cascade=foreground")?;
    backups.run(cluster, "restore -n shop --overwrite")?;
    assert_eq!(exec(cluster, POD, "cat /data/link; ls /cache")?, "latest\nx");
    assert_eq!(describe("data-files-0")?, saved);

    kubectl("delete namespace shop")?;
    backups.run(cluster, "restore -n shop")?;
    assert_eq!(exec(cluster, POD, "cat /data/link; ls /cache")?, "latest");
    assert_eq!(describe("data-files-0")?, saved);
    assert_eq!(cluster.get("-n shop secret password")?[0]["data"]["key"], "dmFsdWU=");
    backups.run(cluster, "restore -n shop")?;

    // The manifests are applied again, so the claim has a new volume.
    kubectl("-n shop delete statefulset files --cascade=foreground")?;
    kubectl("-n shop delete pvc data-files-0")?;
    cluster.kubectl_with_input(&["-n", "shop", "create"], &set.to_string())?;
    assert_eq!(exec(cluster, POD, "ls /data")?, "");
    backups.fails(cluster, "restore -n shop --dry-run", "has another volume")?;
    backups.fails(cluster, "restore -n shop", "has another volume")?;
    kubectl("-n shop delete statefulset files --cascade=foreground")?;
    backups.run(cluster, &format!("{CLAIM} --overwrite"))?;
    backups.run(cluster, "restore -n shop")?;
    assert_eq!(exec(cluster, POD, "cat /data/link")?, "latest");

    fs::remove_dir_all(volume_dir(cluster, "-n shop data-files-0")?)?;
    backups.fails(cluster, "create", "its directory is missing")?;
    backups.run(cluster, "restore --volumes")?;
    assert_eq!(describe("data-files-0")?, saved);

    // Only the object with this file's data is that large.
    in_volume("data-files-0", "head -c 3M /dev/urandom >random")?;
    backups.run(cluster, "create")?;
    let damage = "-size +1500k -exec dd if=/dev/zero of={} bs=1k seek=1000 count=1 conv=notrunc ';'";
    cluster.server_host.sh(&format!("find {} {damage}", cluster.path("repository/data").display()))?;
    backups.fails(cluster, &format!("{CLAIM} --to-claim damaged"), "the repository is damaged")?;
    ensure!(!volume_dir(cluster, "-n shop damaged")?.exists(), "a volume is half restored");

    kubectl("create clusterrole proxy --verb=* --resource=nodes/proxy")?;
    kubectl("create clusterrolebinding proxy --clusterrole=proxy --user=monitor")?;
    let denied = kubectl("--as monitor create --raw /api/v1/nodes/a/proxy/volumes/transfer -f /dev/null");
    ensure!(denied.is_err_and(|error| error.to_string().contains("requires cluster-admin")));
    Ok(())
}
