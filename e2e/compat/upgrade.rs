//! Upgrades a running cluster as the manual describes it: one server at a time, then the agents.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::pod_identity,
    compat::objects,
    host::{Host, Running, sh},
    wait::seconds,
};
use serde_json::json;

use crate::{csi, serves};

pub const DEADLINE: Duration = seconds(120);
const FILE_CONTENT: &str = "written before the upgrade";

/// One of the two servers that join the cluster's first one.
struct JoinedServer {
    name: &'static str,
    host: Host,
    process: Option<Running>,
}

pub fn run(from: PathBuf, to: PathBuf, csi_programs: &Path, revert: bool) -> Result<()> {
    println!("upgrading from {} to {}", from.display(), to.display());
    let mut cluster = Cluster::start_binary("upgrade", &["a", "b"], from.clone(), &[])?;
    let mut servers = Vec::new();
    for (name, address) in [("s2", "10.77.0.102"), ("s3", "10.77.0.103")] {
        let mut server = JoinedServer { name, host: cluster.network.host("upgrade", name, address)?, process: None };
        server.restart(&cluster)?;
        servers.push(server);
    }
    let has_claims = serves(&cluster, "PersistentVolumeClaim")?;
    deploy(&cluster, has_claims)?;
    let has_csi = serves(&cluster, "VolumeAttachment")?;
    if has_csi {
        csi::deploy(&cluster, csi_programs)?;
    }
    let (containers_before, objects_before) = (containers(&cluster)?, objects::list_all(&cluster)?);

    cluster.binary = to;
    let mut markers = Vec::new();
    for server in &mut servers {
        server.restart(&cluster)?;
        markers.push(check_available(&cluster, server.name)?);
    }
    cluster.stop_server()?;
    cluster.start_server()?;
    markers.push(check_available(&cluster, "s1")?);
    for index in 0..cluster.workers.len() {
        cluster.stop_agent(index)?;
        cluster.start_agent(index)?;
        markers.push(check_available(&cluster, &cluster.workers[index].name)?);
    }

    let containers_after = containers(&cluster)?;
    ensure!(containers_after == containers_before, "containers changed:\n{containers_before}\n{containers_after}");
    let differences = objects::differences(&objects_before, &objects::list(&cluster, objects_before.keys())?);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    for server in &servers {
        for marker in &markers {
            cluster.kubectl(&["--server", &server.url(), "get", "configmap", marker])?;
        }
    }
    check_new_pods(&cluster, has_claims)?;
    if has_csi {
        csi::check(&cluster)?;
    }
    if revert {
        revert_agents(&mut cluster, from)?;
    }
    let count = objects_before.values().flatten().count();
    println!("ok: {count} objects, the running containers and the volume's data are unchanged");
    Ok(())
}

/// Checks that the earlier release adopts and replaces the pods of the new one.
fn revert_agents(cluster: &mut Cluster, binary: PathBuf) -> Result<()> {
    let writer = |cluster: &Cluster| cluster.get("pod writer -n shop").map(|pods| pod_identity(&pods[0]));
    let before = writer(cluster)?;
    cluster.binary = binary;
    for index in 0..cluster.workers.len() {
        cluster.stop_agent(index)?;
        cluster.start_agent(index)?;
    }
    check_available(cluster, "reverted")?;
    ensure!(writer(cluster)? == before, "the earlier release restarted a container");
    check_new_pods(cluster, true)
}

impl JoinedServer {
    fn url(&self) -> String {
        format!("https://{}:6443", self.host.address)
    }

    /// Stops the server if it runs, starts it with the cluster's current binary, and waits until it is ready.
    fn restart(&mut self, cluster: &Cluster) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            sh(&format!("kill -TERM {}", process.0.id()))?;
            let status = cluster.wait("exit after SIGTERM", DEADLINE, || Ok(process.0.try_wait()?))?;
            ensure!(status.success(), "server {} exited with {status}", self.name);
        }
        // `m` is the first server's data directory.
        let token = fs::read_to_string(cluster.path("m/server-token"))?;
        let mut command = self.host.command(cluster.binary.to_str().context("a path in UTF-8")?);
        command.args([
            "server",
            "--join",
            &format!("https://{}:6443", cluster.server_host.address),
            "--token",
            token.trim(),
        ]);
        command.args(["--advertise-address", &self.host.address, "--data-dir"]).arg(cluster.path(self.name));
        self.process = Some(Running(command.stdout(Stdio::null()).spawn()?));
        cluster.wait(&format!("ready server {}", self.name), DEADLINE, || {
            Ok((cluster.kubectl(&["--server", &self.url(), "get", "--raw", "/readyz"])? == "ok").then_some(()))
        })
    }
}

/// Starts two web servers behind a Service, and a pod that has written a file to its volume.
fn deploy(cluster: &Cluster, with_claim: bool) -> Result<()> {
    cluster.kubectl(&["create", "namespace", "shop"])?;
    cluster.kubectl(&["-n", "shop", "create", "secret", "generic", "password", "--from-literal=password=test"])?;
    cluster.kubectl(&["-n", "shop", "create", "deployment", "web", "--image=nginx:latest", "--replicas=2"])?;
    cluster.kubectl(&["-n", "shop", "expose", "deployment", "web", "--port=80"])?;
    if with_claim {
        create_claim(cluster)?;
    }
    start_writer(cluster, with_claim)?;
    exec(cluster, &format!("echo {FILE_CONTENT} >/data/file"))?;
    cluster.pods_ready_in("shop", "app=web", 2, DEADLINE).map(drop)
}

pub fn create_claim(cluster: &Cluster) -> Result<()> {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop", "name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}},
    });
    cluster.create(&[claim]).map(drop)
}

pub fn start_writer(cluster: &Cluster, with_claim: bool) -> Result<()> {
    let volume = if with_claim {
        json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
    } else {
        json!({"name": "data", "emptyDir": {}})
    };
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": "shop", "name": "writer", "labels": {"app": "writer"}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "volumes": [volume, {"name": "password", "secret": {"secretName": "password"}}],
            "containers": [{
                "name": "main", "image": "busybox:latest", "command": ["sleep", "1000000"],
                "volumeMounts": [
                    {"name": "data", "mountPath": "/data", "subPath": "part"},
                    {"name": "password", "mountPath": "/secret"},
                ],
            }],
        },
    });
    cluster.wait("created pod", DEADLINE, || cluster.apply(&pod.to_string()).map(Some))?;
    cluster.pods_ready_in("shop", "app=writer", 1, DEADLINE).map(drop)
}

/// Checks that the cluster takes a write, and that exec, volumes, DNS and the Service work. Returns the name of the
/// ConfigMap that it wrote.
fn check_available(cluster: &Cluster, upgraded: &str) -> Result<String> {
    let name = format!("after-{upgraded}");
    let marker = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    cluster.wait("accepted write", DEADLINE, || cluster.apply(&marker.to_string()).map(Some))?;
    cluster.wait_nodes_ready()?;
    let files = cluster.wait("working exec, DNS and Service", DEADLINE, || {
        exec(cluster, "timeout 5 wget -qO /dev/null http://web && cat /data/file /secret/password").map(Some)
    })?;
    ensure!(files == format!("{FILE_CONTENT}\ntest"), "the pod's files hold {files:?}");
    println!("upgraded {upgraded}");
    Ok(name)
}

/// Checks that the new release stops pods that the old one started, and that a new pod finds a claim's data.
fn check_new_pods(cluster: &Cluster, has_claim: bool) -> Result<()> {
    cluster.kubectl(&["-n", "shop", "rollout", "restart", "deployment", "web"])?;
    cluster.kubectl(&["-n", "shop", "rollout", "status", "deployment", "web", "--timeout=120s"])?;
    if !has_claim {
        // The old release had no claims, so the upgraded cluster gets its first one now.
        cluster.kubectl(&["-n", "shop", "delete", "pod", "writer", "--timeout=120s"])?;
        create_claim(cluster)?;
        start_writer(cluster, true)?;
        exec(cluster, &format!("echo {FILE_CONTENT} >/data/file"))?;
    }
    cluster.kubectl(&["-n", "shop", "delete", "pod", "writer", "--timeout=120s"])?;
    start_writer(cluster, true)?;
    let file = exec(cluster, "cat /data/file")?;
    ensure!(file.trim() == FILE_CONTENT, "a new pod reads {file:?} from the claim");
    Ok(())
}

fn containers(cluster: &Cluster) -> Result<String> {
    Ok(cluster.get("pods -n shop")?.iter().map(pod_identity).collect())
}

pub fn exec(cluster: &Cluster, script: &str) -> Result<String> {
    cluster.kubectl(&["-n", "shop", "exec", "writer", "--", "sh", "-c", script])
}
