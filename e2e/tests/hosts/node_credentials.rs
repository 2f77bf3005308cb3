//! The limits of what node credentials, the join token and a pod's access to its host allow.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{binary, stdout_of},
    wait::{seconds, wait},
};
use serde_json::Value;

/// Reads a worker's node credentials.
fn identity(cluster: &Cluster, worker: &str) -> Result<Value> {
    Ok(serde_json::from_str(&fs::read_to_string(cluster.path(worker).join("agent/identity.json"))?)?)
}

/// Builds a kubectl command with a worker's node credentials.
fn kubectl_as(cluster: &Cluster, worker: &str) -> Result<Command> {
    let identity = identity(cluster, worker)?;
    let mut command = cluster.client_host.command("kubectl");
    command.env("HOME", cluster.dir.path()).args(["--kubeconfig", "/dev/null"]);
    command.arg("--server").arg(format!("https://{}:6443", cluster.server_host.address));
    for (flag, field) in
        [("--certificate-authority", "ca"), ("--client-certificate", "certificate"), ("--client-key", "key")]
    {
        let file = cluster.path(&format!("{worker}.{field}"));
        fs::write(&file, identity[field].as_str().context("a text")?)?;
        command.arg(flag).arg(file);
    }
    Ok(command)
}

fn assert_refused(mut command: Command, fragment: &str) -> Result<()> {
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && stderr.contains(fragment), "{command:?}: {stderr}");
    Ok(())
}

#[test]
fn node_credentials_grant_access_only_to_own_objects() -> Result<()> {
    let mut cluster = Cluster::start("trust", &["a", "b"])?;
    // `m` is the server's data directory.
    let token = fs::read_to_string(cluster.path("m/token"))?.trim().to_owned();
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", cluster.agent_pid(0)?))?;
    ensure!(arguments.contains("--token") && !arguments.contains(&token), "{arguments}");
    let ports = cluster.workers[0].host.command("ss").args(["-Hltn", "sport = :10255"]).output()?;
    ensure!(ports.status.success() && ports.stdout.is_empty(), "the kubelet read-only port is open");
    // The node's users must not be able to run setuid programs that containers write.
    for dir in ["a/agent/pods", "a/containers"] {
        let mode = fs::metadata(cluster.path(dir))?.permissions().mode();
        ensure!(mode & 0o777 == 0o700, "{dir}: {mode:o}");
    }

    cluster.kubectl(&["create", "secret", "generic", "foreign", "--from-literal=pw=topsecret"])?;
    cluster.kubectl(&["create", "secret", "generic", "own", "--from-literal=pw=a"])?;
    let web = |name: &str, node: &str| {
        format!(
            r#"{{"apiVersion": "v1", "kind": "Pod", "metadata": {{"name": "{name}", "labels": {{"app": "web"}}}}, "spec": {{"nodeName": "{node}",
            "containers": [{{"name": "c", "image": "busybox", "command": ["sh", "-c", "echo $PW; sleep 1000"],
            "env": [{{"name": "PW", "valueFrom": {{"secretKeyRef": {{"name": "own", "key": "pw"}}}}}}]}}]}}}}"#
        )
    };
    cluster.apply(&web("on-a", "a"))?;
    cluster.pods_ready("app=web", 1, seconds(60))?;
    ensure!(cluster.kubectl(&["logs", "on-a"])?.trim() == "a", "the node cannot read its pod's Secret");
    ensure!(cluster.kubectl(&["exec", "on-a", "--", "echo", "through"])?.trim() == "through");

    let kubectl_as_node = |args: &[&str]| -> Result<Command> {
        let mut command = kubectl_as(&cluster, "a")?;
        command.args(args);
        Ok(command)
    };
    ensure!(kubectl_as_node(&["get", "secret", "own"])?.output()?.status.success());
    assert_refused(
        kubectl_as_node(&["get", "secret", "foreign"])?,
        "no relationship found between node 'a' and this object",
    )?;
    assert_refused(kubectl_as_node(&["get", "secrets", "-A"])?, "forbidden")?;
    assert_refused(kubectl_as_node(&["get", "pods", "-A"])?, "spec.nodeName field selector")?;
    assert_refused(
        kubectl_as_node(&["label", "node", "a", "node-role.kubernetes.io/control-plane="])?,
        "is not allowed to modify",
    )?;
    assert_refused(kubectl_as_node(&["label", "node", "b", "x=y"])?, "forbidden")?;

    let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let printed_token =
        stdout_of(command.args(["token", "--data-dir"]).arg(cluster.path("m")).output()?, "minik8s token")?;
    ensure!(printed_token.trim() != token, "the non-expiring token was printed");
    name_takeover_is_rejected(&cluster, &printed_token)?;

    // The original machine authenticates with its node secret, and gets a lost certificate reissued.
    cluster.stop_agent(1)?;
    let mut without_certificate = identity(&cluster, "b")?;
    let before = without_certificate["servingCertificate"].take();
    fs::write(cluster.path("b/agent/identity.json"), without_certificate.to_string())?;
    cluster.start_agent(1)?;
    cluster.wait("new serving certificate", seconds(30), || {
        let current = &identity(&cluster, "b")?["servingCertificate"];
        Ok((current.is_string() && *current != before).then_some(()))
    })?;
    cluster.apply(&web("on-b", "b"))?;
    cluster.pods_ready("app=web", 2, seconds(60))?;
    cluster.wait("the logs of a pod on b", seconds(30), || {
        Ok((cluster.kubectl(&["logs", "on-b"])?.trim() == "a").then_some(()))
    })?;
    removal_ends_the_credentials(&cluster)
}

/// Removes the running node `b`, which has a pod.
fn removal_ends_the_credentials(cluster: &Cluster) -> Result<()> {
    let remove = |flags: &[&str]| -> Result<Command> {
        let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.args(["remove", "b", "--data-dir"]).arg(cluster.path("m")).args(flags);
        Ok(command)
    };
    assert_refused(remove(&[])?, "`minik8s drain b`")?;
    stdout_of(remove(&["--force"])?.output()?, "minik8s remove")?;
    let mut as_node = kubectl_as(cluster, "b")?;
    as_node.args(["get", "--raw", "/api"]);
    assert_refused(as_node, "You must be logged in")?;
    ensure!(cluster.get("nodes")?.iter().all(|node| node["metadata"]["name"] != "b"), "the Node is back");
    assert_refused(remove(&[])?, "cannot remove b")
}

/// Lists abstract Unix sockets, which any process in the same network namespace can connect to.
fn abstract_sockets(cluster: &Cluster) -> Result<Vec<String>> {
    let sockets = cluster.workers[0].host.sh("cat /proc/net/unix")?;
    Ok(sockets.lines().filter_map(|line| line.split_once(" @")).map(|(_, name)| name.to_owned()).collect())
}

#[test]
fn pods_cannot_reach_abstract_sockets_of_others() -> Result<()> {
    let cluster = Cluster::start("sockets", &["a"])?;
    let pod = |name: &str, extra_spec: &str| {
        format!(
            r#"{{"apiVersion": "v1", "kind": "Pod", "metadata": {{"name": "{name}", "labels": {{"app": "x"}}}}, "spec": {{{extra_spec}
            "containers": [{{"name": "c", "image": "busybox", "command": ["sleep", "1000"]}}]}}}}"#
        )
    };
    for (name, extra_spec) in [("one", ""), ("two", ""), ("host-network", r#""hostNetwork": true,"#)] {
        cluster.apply(&pod(name, extra_spec))?;
    }
    cluster.pods_ready("app=x", 3, seconds(60))?;
    ensure!(abstract_sockets(&cluster)?.is_empty(), "the node exposes an abstract socket to hostNetwork pods");

    let listen =
        r#"socket(S, PF_UNIX, SOCK_STREAM, 0); bind(S, pack_sockaddr_un("\0door")) && listen(S, 1) && sleep 1000"#;
    let mut listener = cluster.workers[0].host.command("perl").args(["-MSocket", "-e", listen]).spawn()?;
    let listening = cluster.wait("abstract socket on the host", seconds(10), || {
        Ok((abstract_sockets(&cluster)? == ["door"]).then_some(()))
    });
    let unix_sockets = |name: &str| cluster.kubectl(&["exec", name, "--", "cat", "/proc/net/unix"]);
    let unix_sockets = listening.and_then(|()| Ok([unix_sockets("one")?, unix_sockets("host-network")?]));
    listener.kill()?;
    listener.wait()?;
    let [isolated_pod, host_network_pod] = unix_sockets?;
    ensure!(!isolated_pod.contains("@door") && host_network_pod.contains("@door"), "{isolated_pod}{host_network_pod}");
    let network = |name: &str| cluster.kubectl(&["exec", name, "--", "readlink", "/proc/self/ns/net"]);
    ensure!(network("one")? != network("two")?, "the pods share a network namespace");
    Ok(())
}

/// Another machine with a valid token cannot take the name of a live node.
fn name_takeover_is_rejected(cluster: &Cluster, token: &str) -> Result<()> {
    let file = cluster.path("the-token");
    fs::write(&file, token)?;
    let path = |path: &Path| path.display().to_string();
    let mut command = cluster.client_host.command(binary()?.to_str().context("a path in UTF-8")?);
    command.args(["agent", "--join", &format!("https://{}:6443", cluster.server_host.address), "--node-name", "b"]);
    command.args(["--token-file", &path(&file), "--node-ip", &cluster.client_host.address]);
    command.args(["--data-dir", &path(&cluster.path("thief")), "--run-dir", &path(&cluster.path("thief-run"))]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let exit = wait("exit of the rejected agent", seconds(30), || Ok(child.try_wait()?));
    if exit.is_err() {
        child.kill()?;
    }
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(exit.is_ok() && output.status.code() == Some(1) && stderr.contains("`kubectl delete node b`"), "{stderr}");
    ensure!(!cluster.path("thief/agent/identity.json").exists(), "the rejected agent got a certificate");
    Ok(())
}

#[test]
fn fresh_cluster_fails_only_the_audit_log_checks() -> Result<()> {
    let cluster = Cluster::start("check", &["a"])?;
    let worker = &cluster.workers[0].host;
    // The IDs are those of the CIS Kubernetes Benchmark. 1.2.16 and 3.2.1 require audit logging, which is off.
    for (host, name, expected_failures) in [(&cluster.server_host, "m", &["1.2.16", "3.2.1"][..]), (worker, "a", &[])] {
        let mut command = host.command(binary()?.to_str().context("a path in UTF-8")?);
        let output = command.args(["check", "-o", "json", "--data-dir"]).arg(cluster.path(name)).output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        let ids_with_result = |result: &str| -> Vec<&str> {
            let checks = report["checks"].as_array().into_iter().flatten().filter(|check| check["result"] == result);
            checks.filter_map(|check| check["id"].as_str()).collect()
        };
        ensure!(
            ids_with_result("FAIL") == expected_failures && output.status.success() == expected_failures.is_empty(),
            "{name}: {report:#}"
        );
        // The checks that probe a live endpoint have passed.
        let live_checks =
            if name == "m" { ["1.1.21", "1.2.1", "1.2.28", "1.2.29"] } else { ["4.1.5", "4.2.1", "4.2.2", "4.2.12"] };
        ensure!(live_checks.iter().all(|id| ids_with_result("PASS").contains(id)), "{name}: {report:#}");
    }
    Ok(())
}
