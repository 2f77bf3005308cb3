//! `minik8s certificate` and `minik8s rotate-credentials`.

mod leak;
mod revocation;
mod rotation;

use std::{fs, process::Command};

use anyhow::{Context, Result, bail, ensure};
use e2e::{
    Cluster,
    host::{Host, stdout_of},
    objects::web_server,
    servers::Server,
    wait::seconds,
};
use serde_json::{Value, json};

const SERVERS: [&str; 3] = ["https://10.77.0.1:6443", "https://10.77.0.101:6443", "https://10.77.0.102:6443"];

fn add_servers(cluster: &mut Cluster) -> Result<[Server; 2]> {
    Ok([Server::join(cluster, "s1", "10.77.0.101")?, Server::join(cluster, "s2", "10.77.0.102")?])
}

/// A shell command in the test's directory, where `$MINIK8S` is the binary and `m` the first server's data directory.
fn command(cluster: &Cluster, host: &Host, line: &str) -> Command {
    let mut command = host.command("sh");
    command.args(["-ec", line]).current_dir(cluster.dir.path());
    command.env("MINIK8S", &cluster.binary).env("HOME", cluster.dir.path()).env("KUBECONFIG", cluster.kubeconfig());
    command
}

fn shell(cluster: &Cluster, line: &str) -> Result<String> {
    stdout_of(command(cluster, &cluster.server_host, line).output()?, line)
}

fn certificate(cluster: &Cluster, args: &str) -> Result<String> {
    shell(cluster, &format!("$MINIK8S certificate {args} --data-dir m"))
}

fn listing(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(&certificate(cluster, "ls -o json")?)?)
}

fn fails_with(result: Result<String>, expected: &str) -> Result<()> {
    match result {
        Ok(output) => bail!("expected an error with {expected:?}, got: {output}"),
        Err(error) => ensure!(format!("{error:#}").contains(expected), "expected {expected:?} in: {error:#}"),
    }
    Ok(())
}

/// Copies the admin's current credentials to `old.yaml`, `old.pem` and `old-ca.crt`.
fn save_credentials(cluster: &Cluster) -> Result<()> {
    let script =
        "cp m/kubeconfig.yaml old.yaml; cp m/tls/ca.crt old-ca.crt; cat m/tls/admin.crt m/tls/admin.key >old.pem";
    shell(cluster, script).map(drop)
}

fn use_old_kubeconfig(cluster: &Cluster, server: &str) -> Result<String> {
    shell(cluster, &format!("kubectl --kubeconfig old.yaml --server {server} get --raw /api/v1/nodes"))
}

fn read(cluster: &Cluster, file: &str) -> Result<String> {
    Ok(fs::read_to_string(cluster.path(file)).with_context(|| format!("read {file}"))?.trim().to_owned())
}

/// Starts the Service `web`, with a pod `web-NODE` on each of the nodes. Returns their [`containers`].
fn start_pods(cluster: &Cluster, nodes: &[&str]) -> Result<Vec<Value>> {
    for node in nodes {
        let [mut pod, service] = web_server(node);
        pod["metadata"]["name"] = format!("web-{node}").into();
        cluster.apply(&format!("{pod}{service}"))?;
    }
    containers(cluster, nodes.len())
}

/// What changes when a pod restarts.
fn containers(cluster: &Cluster, count: usize) -> Result<Vec<Value>> {
    let identify = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        json!([pod["metadata"]["uid"], status["containerID"], status["restartCount"]])
    };
    Ok(cluster.pods_ready("app=web", count, seconds(120))?.iter().map(identify).collect())
}
