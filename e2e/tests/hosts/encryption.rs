//! Encryption at rest: the store's files do not reveal Secrets without the keys.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{binary, stdout_of},
    wait::seconds,
};

const SECRET: &str = "the-hidden--marker";
/// `SECRET` in base64, as it appears in JSON.
const SECRET_BASE64: &str = "dGhlLWhpZGRlbi0tbWFya2Vy";
/// Stored in a ConfigMap, to show that the search finds unencrypted data.
const UNENCRYPTED_MARKER: &str = "the-visible-marker";

fn encryption(cluster: &Cluster, action: &str) -> Result<String> {
    let data = cluster.path("m").display().to_string();
    let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    stdout_of(command.args(["encryption", action, "--data-dir", &data]).output()?, action)
}

/// Lists the files in the server's data directory that contain any of `texts`.
fn files_with(cluster: &Cluster, texts: &[&str]) -> Result<String> {
    let data = cluster.path("m").display().to_string();
    cluster.server_host.sh(&format!("grep -rlaF -e {} {data} || test $? = 1", texts.join(" -e ")))
}

/// Checks that no file in the data directory contains the Secret.
fn ensure_not_on_disk(cluster: &Cluster) -> Result<()> {
    let found = files_with(cluster, &[SECRET, SECRET_BASE64])?;
    ensure!(found.is_empty(), "the secret is in {found}");
    Ok(())
}

#[test]
fn secrets_are_encrypted_on_disk() -> Result<()> {
    let mut cluster = Cluster::start("enc", &[])?;
    let value = |cluster: &Cluster| cluster.kubectl(&["get", "secret", "s", "-o", "jsonpath={.data.k}"]);
    let literal = format!("--from-literal=k={SECRET}");
    cluster.kubectl(&["create", "secret", "generic", "s", &literal])?;
    cluster.kubectl(&["create", "configmap", "m", &format!("--from-literal=k={UNENCRYPTED_MARKER}")])?;
    for i in 0..50 {
        cluster.kubectl(&["create", "secret", "generic", &format!("s{i}"), &literal])?;
    }
    ensure!(
        !files_with(&cluster, &[UNENCRYPTED_MARKER])?.is_empty(),
        "the search did not find the unencrypted ConfigMap"
    );
    ensure_not_on_disk(&cluster)?;

    // Kill the server during re-encryption.
    let status = encryption(&cluster, "rotate")?;
    ensure!(status.contains("key 2: in use"), "{status}");
    cluster.kill_server()?;
    cluster.start_server()?;
    cluster.wait("completed re-encryption", seconds(30), || {
        let status = encryption(&cluster, "status")?;
        Ok((status.contains("key 2: in use") && status.contains("all values are re-encrypted")).then_some(()))
    })?;
    ensure!(value(&cluster)? == SECRET_BASE64);
    ensure_not_on_disk(&cluster)?;

    // Without its key file the server fails, and does not generate a new key.
    cluster.stop_server()?;
    let (file, backup) = (cluster.path("m/tls/encryption.key"), cluster.path("aside"));
    fs::rename(&file, &backup)?;
    let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let data = cluster.path("m").display().to_string();
    let output = command.args(["server", "--data-dir", &data]).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1) && error.contains("tls/encryption.key is missing"), "{error}");
    ensure!(!file.exists());
    fs::rename(&backup, &file)?;
    cluster.start_server()?;
    ensure!(value(&cluster)? == SECRET_BASE64);
    Ok(())
}
