//! Hollow (simulated) nodes look like real nodes to the rest of the cluster.

use std::{
    fs::{self, Permissions},
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{Running, binary, sh},
    wait::seconds,
};

const NODES: usize = 20;
const HOLLOW_NODES: &str = "nodes -l minik8s.io/hollow=test";

const MANIFEST: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: many}
spec:
  replicas: 60
  selector: {matchLabels: {app: many}}
  template:
    metadata: {labels: {app: many}}
    spec: {containers: [{name: c, image: nowhere.example.org/none, resources: {requests: {cpu: 500m}}}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: done}
spec:
  completions: 5
  parallelism: 2
  template:
    metadata: {annotations: {minik8s.io/hollow-exit-code: "0"}}
    spec: {restartPolicy: Never, containers: [{name: c, image: nowhere.example.org/none}]}
"#;

#[test]
fn hollow_nodes_behave_like_real_nodes() -> Result<()> {
    let cluster = Cluster::start("hollow", &[])?;
    let data = tempfile::tempdir()?;
    sh(&format!("chown 65534:65534 {}", data.path().display()))?;
    let token = fs::read_to_string(cluster.path("m/token")).context("read the join token")?;
    let log = fs::File::create(cluster.path("hollow.log"))?;
    let mut command = cluster.client_host.command("setpriv");
    command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]).arg(binary()?);
    command.args(["agent", "--join", "https://10.77.0.1:6443", "--token", token.trim(), "--node-name", "test"]);
    command.args(["--hollow", &NODES.to_string(), "--data-dir"]).arg(data.path());
    // Act as systemd does for a unit with `Type=notify`.
    let socket = data.path().join("notify");
    let supervisor = UnixDatagram::bind(&socket)?;
    supervisor.set_read_timeout(Some(seconds(30)))?;
    fs::set_permissions(&socket, Permissions::from_mode(0o666))?;
    command.env("NOTIFY_SOCKET", &socket);
    let agent = Running(command.stdout(log.try_clone()?).stderr(log).spawn().context("start the agent")?);
    let mut notification = [0; 16];
    let length = supervisor.recv(&mut notification).context("receive the readiness notification")?;
    ensure!(&notification[..length] == b"READY=1", "{notification:?}");

    let ready = |count: usize| {
        cluster.wait("Ready hollow nodes", seconds(30), || {
            let nodes = cluster.get(HOLLOW_NODES)?;
            let all_ready = nodes.len() == count && nodes.iter().all(|node| condition(node, "Ready") == "True");
            Ok(all_ready.then_some(nodes))
        })
    };
    let nodes = ready(NODES)?;
    // Hollow nodes must not use up the pod CIDRs that real nodes need.
    ensure!(nodes.iter().all(|node| node["spec"]["podCIDR"].is_null()), "{nodes:?}");
    let leases = cluster.get("leases -n kube-node-lease")?;
    ensure!(leases.len() == NODES && leases.iter().all(|lease| lease["spec"]["renewTime"].is_string()), "{leases:?}");

    cluster.apply(MANIFEST)?;
    cluster.pods_ready("app=many", 60, seconds(30))?;
    cluster.kubectl(&["wait", "--for=condition=Complete", "job/done", "--timeout=30s"])?;
    cluster.kubectl(&["delete", "deployment/many", "job/done"])?;
    cluster.wait("deletion of all pods", seconds(30), || Ok(cluster.get("pods")?.is_empty().then_some(())))?;

    // Like any node, a deleted hollow node is re-registered by its agent.
    cluster.kubectl(&["delete", "node", "hollow-7.test"])?;
    ready(NODES)?;
    drop(agent);
    Ok(())
}
