//! Accidents that endanger the volumes of nodes.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Host, sh},
    wait::seconds,
};
use serde_json::json;

const OVERWRITE: &str = "restore -n default --claim data --overwrite";
const NOT_CONNECTED: &str = "is not connected to this cluster";

#[test]
fn only_the_cluster_that_a_node_is_connected_to_overwrites_its_volumes() -> Result<()> {
    let mut cluster = Cluster::start("copy", &["a"])?;
    let file = claim(&cluster, "data")?.join("file");
    fs::write(&file, "monday")?;
    backup(&cluster, &cluster.server_host, "m", "create")?;
    fs::write(&file, "friday")?;
    cluster.stop_server()?;
    sh(&format!("cp -a {} {}", cluster.path("m").display(), cluster.path("clone").display()))?;
    cluster.start_server()?;
    let spare = cluster.network.host("copy", "spare", "10.77.0.2")?;
    backup(&cluster, &spare, "restored", "restore")?;

    for copy in ["restored", "clone"] {
        let dir = cluster.path(copy).display().to_string();
        let args = ["server", "--data-dir", &dir, "--advertise-address", &spare.address];
        let mut server = cluster.spawn(&spare, copy, &args)?;
        let ready = format!("curl -skf https://{}:6443/readyz", spare.address);
        let started = cluster.wait("ready copy", seconds(60), || spare.sh(&ready).map(Some));
        let overwritten = started.and_then(|_| backup(&cluster, &spare, copy, OVERWRITE));
        server.kill()?;
        server.wait()?;
        expect_error(overwritten, NOT_CONNECTED)?;
        assert_eq!(fs::read_to_string(&file)?, "friday", "{copy}");
    }

    // The same backup, in the place of the original.
    cluster.kill_server()?;
    fs::remove_dir_all(cluster.path("m"))?;
    backup(&cluster, &cluster.server_host, "m", "restore")?;
    cluster.start_server()?;
    let health = ["get", "--raw", "/api/v1/nodes/a/proxy/healthz"];
    cluster.wait("connected node", seconds(60), || cluster.kubectl(&health).map(Some))?;
    let output = backup(&cluster, &cluster.server_host, "m", OVERWRITE)?;
    ensure!(output.contains("trying to replace its data"), "{output}");
    assert_eq!(fs::read_to_string(&file)?, "monday");
    let kept = output.split(' ').find(|word| word.contains(".replaced/")).context("the previous data is not named")?;
    assert_eq!(fs::read_to_string(format!("{kept}/file"))?, "friday");
    Ok(())
}

#[test]
fn replacing_a_node_names_and_moves_its_volumes_that_are_newer_than_the_backup() -> Result<()> {
    let mut cluster = Cluster::start("map-newer", &["a", "b"])?;
    claim(&cluster, "early")?;
    backup(&cluster, &cluster.server_host, "m", "create")?;
    let late = claim(&cluster, "late")?;
    cluster.stop_agent(0)?;
    // Saves the wait for its Lease.
    cluster.kubectl(&["delete", "node", "a"])?;
    let run = |args| backup(&cluster, &cluster.server_host, "m", args);
    expect_error(run("restore --volumes --map-node a=b"), "cannot restore claim default/late")?;
    sh(&format!("mv {} {}", late.display(), cluster.path("b/agent/storage").display()))?;
    run("restore --volumes")?;
    run("create").map(drop)
}

/// Creates a claim on the node `a`, and returns its directory.
fn claim(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let metadata = json!({"name": name, "annotations": {"volume.kubernetes.io/selected-node": "a"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster
        .create(&[json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})])?;
    cluster.wait("provisioned volume", seconds(60), || {
        let claims = cluster.get(&format!("pvc {name}"))?;
        let volume = claims[0]["spec"]["volumeName"].as_str().context("not bound")?;
        let is_created = cluster.kubectl(&["get", "pv", volume, "-o", "yaml"])?.contains("directory: created");
        Ok(is_created.then(|| cluster.path("a/agent/storage").join(volume)))
    })
}

fn backup(cluster: &Cluster, host: &Host, data_dir: &str, args: &str) -> Result<String> {
    fs::write(cluster.path("passphrase"), "a passphrase for tests\n")?;
    let dir = cluster.dir.path().display();
    let flags = format!("--data-dir {dir}/{data_dir} --repository {dir}/repository --passphrase-file {dir}/passphrase");
    host.sh(&format!("{} backup {args} {flags}", cluster.binary.display()))
}

fn expect_error(result: Result<String>, text: &str) -> Result<()> {
    ensure!(result.as_ref().is_err_and(|error| format!("{error:#}").contains(text)), "expected {text:?}: {result:?}");
    Ok(())
}
