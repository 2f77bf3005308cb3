//! Snapshot save, restore and scheduling. A restored snapshot is the same cluster to all clients and nodes.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::{Command, Output},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::binary,
    wait::{seconds, wait},
};

use crate::single_node::SingleNode;

fn snapshot(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    let mut command: Command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    Ok(command.arg("snapshot").args(args).env_remove("KUBECONFIG").output()?)
}

fn succeeded(output: Output) -> Result<String> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {error}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn assert_refused(output: Output, fragments: &[&str]) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "{}: {error}", output.status);
    fragments.iter().try_for_each(|part| {
        ensure!(error.contains(part), "no {part:?} in {error}");
        Ok(())
    })
}

#[test]
fn restored_snapshot_is_the_same_cluster() -> Result<()> {
    let mut cluster = Cluster::start("snap", &["a"])?;
    let (data, file) = (cluster.path("m").display().to_string(), cluster.path("cluster.snapshot"));
    let name = file.display().to_string();
    cluster.kubectl(&["create", "configmap", "before", "--from-literal=k=v"])?;
    // One token signed by the initial key, which is a file, and one by a rotated key, which is only in the store.
    let mut tokens = vec![cluster.kubectl(&["create", "token", "default"])?];
    let mut rotate: Command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let stdout = succeeded(rotate.args(["signing", "rotate", "--data-dir", &data]).output()?)?;
    ensure!(stdout.lines().count() == 2, "{stdout}");
    tokens.push(cluster.kubectl(&["create", "token", "default"])?);
    let uid = cluster.kubectl(&["get", "configmap", "before", "-o", "jsonpath={.metadata.uid}"])?;

    let stdout = succeeded(snapshot(&cluster, &["save", "--data-dir", &data, &name])?)?;
    ensure!(stdout.contains("keys") && stdout.contains(&name), "{stdout}");
    ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);
    assert_refused(snapshot(&cluster, &["save", "--data-dir", &data, &name])?, &[&name, "already exists"])?;
    let (passphrase_file, wrong_passphrase_file) = (cluster.path("passphrase"), cluster.path("another"));
    fs::write(&passphrase_file, "correct horse battery\n")?;
    fs::write(&wrong_passphrase_file, "incorrect horse battery\n")?;
    let (passphrase_file, wrong_passphrase_file) =
        (passphrase_file.display().to_string(), wrong_passphrase_file.display().to_string());
    let encrypted = cluster.path("sealed").display().to_string();
    succeeded(snapshot(&cluster, &["save", "--data-dir", &data, "--passphrase-file", &passphrase_file, &encrypted])?)?;
    // A plain tar archive would show this NUL-padded file name in a header.
    for file in [&name, &encrypted] {
        ensure!(!fs::read(file)?.windows(14).any(|part| part == b"tls/ca.key\0\0\0\0"), "{file} shows its files");
    }
    assert_refused(snapshot(&cluster, &["restore", "--data-dir", &data, &name])?, &["m/store", "--in-place"])?;
    // Pipe a snapshot straight into a restore, as between two machines.
    let (run, copy) = (format!("{} snapshot", binary()?.display()), cluster.path("copy").display().to_string());
    let stdout = cluster.server_host.sh(&format!(
        "{run} save --data-dir {data} - | {run} restore --data-dir {copy} --token-file {data}/server-token -"
    ))?;
    ensure!(stdout.starts_with("restored"), "{stdout}");
    cluster.kubectl(&["create", "configmap", "after"])?;

    // Lose the server's data, leaving only the snapshot.
    cluster.kill_server()?;
    fs::rename(cluster.path("m"), cluster.path("lost"))?;
    let mut truncated = fs::read(&file)?;
    truncated.truncate(truncated.len() / 2);
    fs::write(cluster.path("half"), truncated)?;
    let truncated = cluster.path("half").display().to_string();
    let token_file = cluster.path("lost/server-token").display().to_string();
    assert_refused(
        snapshot(&cluster, &["restore", "--data-dir", &data, "--token-file", &token_file, &truncated])?,
        &[&truncated, "truncated"],
    )?;
    assert_refused(snapshot(&cluster, &["restore", "--data-dir", &data, &name])?, &["is encrypted", "server-token"])?;
    assert_refused(snapshot(&cluster, &["save", "--data-dir", &data, "x"])?, &["no server found", &data])?;
    assert_refused(
        snapshot(&cluster, &["restore", "--data-dir", &data, &encrypted])?,
        &[&encrypted, "--passphrase-file"],
    )?;
    let wrong_passphrase_args =
        ["restore", "--data-dir", &data, "--passphrase-file", &wrong_passphrase_file, &encrypted];
    assert_refused(snapshot(&cluster, &wrong_passphrase_args)?, &[&encrypted, "wrong passphrase"])?;
    let stdout = succeeded(snapshot(
        &cluster,
        &["restore", "--data-dir", &data, "--passphrase-file", &passphrase_file, &encrypted],
    )?)?;
    ensure!(stdout.contains("restored") && stdout.contains("minik8s server --node --data-dir"), "{stdout}");
    cluster.start_server()?;

    ensure!(cluster.kubectl(&["get", "configmap", "before", "-o", "jsonpath={.metadata.uid}"])? == uid);
    let names = cluster.kubectl(&["get", "configmaps", "-o", "name"])?;
    ensure!(!names.contains("configmap/after"), "{names}");
    // The old tokens still authenticate: the response is 403, not 401.
    let url = format!("https://{}:6443/api/v1/namespaces/default/pods", cluster.server_host.address);
    for token in &tokens {
        let header = format!("Authorization: Bearer {}", token.trim());
        ensure!(
            cluster.server_host.sh(&format!("curl -sk -o /dev/null -w '%{{http_code}}' -H '{header}' {url}"))?.trim()
                == "403"
        );
    }
    // The agent kept running, and works with the restored server using its existing certificate.
    cluster.kubectl(&["create", "deployment", "web", "--image=nginx:latest"])?;
    cluster.pods_ready("app=web", 1, seconds(60))?;
    Ok(())
}

#[test]
fn restore_in_place_keeps_the_node_and_its_volumes() -> Result<()> {
    let mut cluster = Cluster::start("inplace", &[])?;
    let host = cluster.network.host("inplace", "single", "10.77.0.50")?;
    let mut node = SingleNode::start(&cluster, host, cluster.path("single"))?;
    let [own_snapshot, foreign, damaged, other_server] =
        ["own", "foreign", "damaged", "m"].map(|name| cluster.path(name).display().to_string());
    node.kubectl(&["exec", "writer", "--", "sh", "-c", "echo kept >/data/file"])?;
    succeeded(node.minik8s(&["snapshot", "save", &own_snapshot])?)?;
    succeeded(snapshot(&cluster, &["save", "--data-dir", &other_server, &foreign])?)?;
    let mut bytes = fs::read(&own_snapshot)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes)?;
    node.kubectl(&["create", "configmap", "after"])?;
    succeeded(node.minik8s(&["token", "rotate"])?)?;

    assert_refused(node.minik8s(&["snapshot", "restore", &own_snapshot])?, &["--in-place"])?;
    assert_refused(node.minik8s(&["snapshot", "restore", "--in-place", &own_snapshot])?, &["is running"])?;
    node.stop_server()?;
    let before = fs::read_dir(&node.data_dir)?.count();
    assert_refused(node.minik8s(&["snapshot", "restore", "--in-place", &foreign])?, &["on this machine opens it"])?;
    let foreign_token = format!("--token-file={other_server}/server-token");
    assert_refused(
        node.minik8s(&["snapshot", "restore", "--in-place", &foreign_token, &foreign])?,
        &["another cluster"],
    )?;
    assert_refused(node.minik8s(&["snapshot", "restore", "--in-place", &damaged])?, &[&damaged])?;
    ensure!(fs::read_dir(&node.data_dir)?.count() == before, "a refused restore has left files");
    let output = succeeded(node.minik8s(&["snapshot", "restore", "--in-place", &own_snapshot])?)?;
    let replaced = output.split([' ', ':']).find(|word| word.contains("store.before-")).context(output.clone())?;
    ensure!(fs::exists(format!("{replaced}/log"))?, "{output}");

    node.start_server()?;
    let names = node.kubectl(&["get", "configmaps", "-o", "name"])?;
    ensure!(!names.contains("configmap/after"), "{names}");
    let read = || node.kubectl(&["exec", "writer", "--", "cat", "/data/file"]).map(Some);
    ensure!(wait("file in the volume", seconds(60), read)? == "kept\n");
    Ok(())
}

#[test]
fn replaced_token_opens_no_snapshot_and_a_new_one_follows() -> Result<()> {
    let cluster = Cluster::start("reseal", &[])?;
    let run = |script: &str| e2e::compat::shell::run(&cluster, script);
    run("cp m/server-token old-token; mkdir -p m/snapshots empty; $MINIK8S snapshot save m/snapshots/mine.snapshot")?;
    let output = run("$MINIK8S certificate rotate-ca 2>&1")?;
    ensure!(output.contains("server-token"), "{output}");
    let list = "ln -sfT ../m/snapshots empty/snapshots; $MINIK8S snapshot ls --data-dir empty --token-file";
    cluster.wait("snapshots that only the new token opens", seconds(120), || {
        let (with_old, with_new) = (run(&format!("{list} old-token"))?, run(&format!("{list} m/server-token"))?);
        ensure!(with_old.lines().all(|line| line.ends_with("\tencrypted")), "{with_old}");
        ensure!(with_new.lines().all(|line| line.contains("\trevision")), "{with_new}");
        Ok(with_new.contains("-credentials.snapshot").then_some(()))
    })
}

/// Scheduled snapshots are pruned to `--snapshot-keep`.
#[test]
fn snapshots_are_taken_on_a_schedule() -> Result<()> {
    let cluster = Cluster::start("sched", &[])?;
    let data = cluster.path("other").display().to_string();
    let mut command: Command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let server = ["server", "--data-dir", &data, "--bind", "127.0.0.1:7443", "--snapshot-interval", "1s"];
    let mut child = command.args(server).args(["--snapshot-keep", "2"]).spawn()?;
    let result = wait("two scheduled snapshots", seconds(30), || {
        let mut names: Vec<_> = match fs::read_dir(cluster.path("other/snapshots")) {
            Ok(entries) => entries.filter_map(|entry| Some(entry.ok()?.file_name())).collect(),
            Err(_) => return Ok(None),
        };
        names.retain(|name| name.to_string_lossy().ends_with(".snapshot"));
        names.sort();
        Ok(Some(names).filter(|names| names.len() == 2))
    })
    .and_then(|first| {
        wait("pruning of the first snapshots", seconds(30), || {
            let are_pruned = first.iter().all(|name| !cluster.path("other/snapshots").join(name).exists());
            let listed = succeeded(snapshot(&cluster, &["ls", "--data-dir", &data])?)?;
            ensure!(!listed.contains("damaged"), "{listed}");
            Ok((are_pruned && listed.lines().all(|line| line.contains("revision"))).then_some(()))
        })
    });
    child.kill()?;
    child.wait()?;
    result
}
