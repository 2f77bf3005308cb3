//! Invalid input fails with one line that names the problem and the fix, and never hangs.

use std::{
    fs,
    process::{Command, Output, Stdio},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{binary, sh},
    wait::{seconds, wait},
};

/// Runs the binary on the server's host, and fails if it does not exit by itself.
fn run(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let mut child = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let exit = wait(&format!("exit of {args:?}"), seconds(30), || Ok(child.try_wait()?));
    if exit.is_err() {
        child.kill()?;
    }
    let output = child.wait_with_output()?;
    exit.with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok(output)
}

fn assert_fails(cluster: &Cluster, args: &[&str], code: i32, fragments: &[&str]) -> Result<()> {
    let output = run(cluster, args)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code), "{args:?}: {} {error}", output.status);
    for fragment in fragments {
        ensure!(error.contains(fragment), "{args:?}: no {fragment:?} in {error}");
    }
    // Usage errors show usage; everything else is one line.
    ensure!(code == 2 || error.lines().filter(|l| l.starts_with("minik8s:")).count() == 1, "{error}");
    Ok(())
}

#[test]
fn invalid_input_fails_with_a_clear_error() -> Result<()> {
    let cluster = Cluster::start("bad", &["a"])?;
    let token = fs::read_to_string(cluster.path("m/token"))?.trim().to_owned();
    // A token starts with `m8s1.<SHA-256 of the CA certificate>`, and ends with a secret.
    let (head, secret) = token.rsplit_once('.').context("a token with dots")?;
    let server = format!("https://{}:6443", cluster.server_host.address);
    let (data, run_dir) = (cluster.path("bad").display().to_string(), cluster.path("bad-run").display().to_string());
    let agent = |token: &str| {
        let dirs = ["--data-dir", &data, "--run-dir", &run_dir, "--node-name", "bad"];
        assert_fails(&cluster, &[&["agent", "--join", &server, "--token", token], &dirs[..]].concat(), 1, &["token"])
    };
    agent(&format!("{head}.0000"))?;
    agent(&format!("m8s1.{}.{secret}", "0".repeat(64)))?;
    agent("nonsense")?;
    for ips in ["10.77.0.99", "10.77.0.99,fd77::99"] {
        let args = ["agent", "--join", &server, "--token", &token, "--data-dir", &data, "--run-dir", &run_dir];
        let fragments = ["--node-ip", "99 is not an address of this machine", &cluster.server_host.address];
        assert_fails(&cluster, &[&args[..], &["--node-ip", ips]].concat(), 1, &fragments)?;
    }

    let second = cluster.path("second").display().to_string();
    assert_fails(&cluster, &["server", "--data-dir", &second], 1, &["6443", "in use"])?;
    ensure!(!cluster.path("second/store").exists(), "a failed start left a store, which would block a join");
    let (running, missing_dir) = (cluster.path("m").display().to_string(), cluster.path("none").display().to_string());
    let recover = ["server", "recover", "--data-dir"];
    assert_fails(&cluster, &[&recover[..], &[&running]].concat(), 1, &["is running: stop it"])?;
    assert_fails(&cluster, &[&recover[..], &[&running, "--force"]].concat(), 1, &["is running: stop it"])?;
    assert_fails(&cluster, &[&recover[..], &[&missing_dir, "--force"]].concat(), 1, &["no server in", &missing_dir])?;
    assert_fails(&cluster, &[&recover[..], &[&missing_dir]].concat(), 1, &["no server in", &missing_dir])?;
    assert_fails(
        &cluster,
        &["remove", "--data-dir", &running, "x"],
        1,
        &["cannot remove x: ", "\"x\" is not a server"],
    )?;

    let file = cluster.path("file").display().to_string();
    fs::write(&file, "")?;
    assert_fails(
        &cluster,
        &["server", "--data-dir", &format!("{file}/below"), "--bind", "127.0.0.1:7443"],
        1,
        &[&file],
    )?;
    assert_fails(&cluster, &["server", "--no-such-flag"], 2, &["--no-such-flag"])?;
    assert_fails(
        &cluster,
        &["agent", "--join", &server, "--token", &token, "--node-ip", "nonsense"],
        2,
        &["--node-ip"],
    )?;
    check_bad_images(&cluster)
}

#[test]
fn refused_first_start_leaves_nothing_behind() -> Result<()> {
    let cluster = Cluster::start("refused", &[])?;
    let path = |name: &str| cluster.path(name).display().to_string();
    let server_token = fs::read_to_string(cluster.path("m/server-token"))?.trim().to_owned();
    let wrong_token = format!("{server_token}0");
    let (invalid, policy, no_dir) = (path("invalid.yaml"), path("policy.yaml"), path("no-dir/audit.log"));
    fs::write(&invalid, "mirrors: 7\n")?;
    fs::write(&policy, "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n")?;
    let join = format!("--join https://{}:6443", cluster.server_host.address);
    let (bind, node) = ("--bind 0.0.0.0:7443", format!("--node-name refused --run-dir {}", path("new-run")));
    let mut failures = Vec::new();
    for (command, message) in [
        (format!("server {bind} --token {server_token}"), "add --join"),
        (format!("server {bind} --audit-policy-file {invalid}"), "--audit-policy-file"),
        (format!("server {bind} --audit-policy-file {policy} --audit-log-path {no_dir}"), "audit log"),
        (format!("server {bind} --encrypt nothing"), "--encrypt"),
        (format!("server {join} --token {server_token}"), "6443"),
        (format!("server {bind} {join} --token {wrong_token}"), "--token is wrong"),
        (format!("server {bind} --node {node} {join} --token {wrong_token}"), "--token is wrong"),
        (format!("server {bind} --node {node} --registries {invalid}"), "invalid.yaml"),
        (format!("agent {node} {join} --token {wrong_token}"), "token is wrong"),
        (format!("dev {bind} {node} --registries {invalid}"), "invalid.yaml"),
        (format!("dev {bind} {node} --kubelet-port 6443 --image-cache-dir {}", path("cache")), "6443"),
    ] {
        let data_dir = path("new/data");
        let args: Vec<&str> = command.split(' ').chain(["--data-dir", &data_dir]).collect();
        failures.extend(assert_fails(&cluster, &args, 1, &[message]).err().map(|error| format!("{error:#}")));
        for dir in ["new", "new-run"].map(|name| cluster.path(name)).into_iter().filter(|dir| dir.exists()) {
            let leftovers = cluster.server_host.sh(&format!("find {}", dir.display()))?;
            failures.push(format!("{command} has left:\n{leftovers}"));
            fs::remove_dir_all(dir)?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
fn refused_token_does_not_replace_the_join_token() -> Result<()> {
    let mut cluster = Cluster::start("keeptoken", &[])?;
    cluster.stop_server()?;
    let read = |name: &str| fs::read_to_string(cluster.path(name));
    let (before, server_token, data_dir) = (read("m/token")?, read("m/server-token")?, cluster.path("m"));
    let args = ["server", "--data-dir", &data_dir.display().to_string(), "--token", server_token.trim()];
    assert_fails(&cluster, &args, 1, &["--token"])?;
    ensure!(read("m/token")? == before, "the join token has changed");
    Ok(())
}

/// Simulates `minik8s completion bash | true`.
#[test]
fn closed_stdout_is_not_an_error() -> Result<()> {
    let mut command = Command::new(binary()?);
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let output = command.args(["completion", "bash"]).stdout(writer).output()?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    Ok(())
}

/// Pulls an image that does not exist, and one with a layer that does not match its digest.
fn check_bad_images(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["run", "missing", "--image=nowhere:latest"])?;
    cluster.wait("ErrImagePull", seconds(30), || {
        let listed = cluster.kubectl(&["get", "pod", "missing"])?;
        Ok((listed.contains("ErrImagePull") || listed.contains("ImagePullBackOff")).then_some(()))
    })?;
    cluster.wait_for_events("missing", "BackOff")?;
    let described = cluster.kubectl(&["describe", "pod", "missing"])?;
    ensure!(described.lines().all(|line| line.matches("nowhere:latest").count() <= 1), "{described}");
    ensure!(described.contains("nowhere:latest") && described.contains("not found"), "{described}");

    // Corrupt the middle of every large blob in the registry.
    let registry = cluster.path("registry/docker/registry/v2/blobs");
    let out = Command::new("sh")
        .args(["-c", &format!("find {} -name data -size +200k | head -20", registry.display())])
        .output()?;
    let blobs = String::from_utf8(out.stdout)?;
    ensure!(!blobs.is_empty(), "the registry has no layers");
    for blob in blobs.lines() {
        sh(&format!("dd if=/dev/zero of={blob} bs=1 seek=100000 count=64 conv=notrunc status=none"))?;
    }
    cluster.kubectl(&["run", "corrupt", "--image=nginx:latest"])?;
    cluster.wait("event about the corrupt layer", seconds(30), || {
        let described = cluster.kubectl(&["describe", "pod", "corrupt"])?;
        Ok((described.contains("sha256:") && described.contains("Failed")).then_some(()))
    })?;
    cluster.kubectl(&["delete", "pod", "missing", "corrupt", "--timeout=30s"]).map(drop)
}
