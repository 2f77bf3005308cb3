//! Upgrades a running cluster as the manual describes it: one server at a time, then the agents. Then rolls the
//! agents back.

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

use crate::csi;

pub const DEADLINE: Duration = seconds(120);
const FILE_CONTENT: &str = "written before the upgrade";
/// Bits of a capability set, from linux/capability.h.
const CAP_SETPCAP: u64 = 1 << 8;
const CAP_SYS_ADMIN: u64 = 1 << 21;

/// One of the two servers that join the cluster's first one.
struct JoinedServer {
    name: &'static str,
    host: Host,
    process: Option<Running>,
}

pub fn run(from: PathBuf, to: PathBuf, csi_programs: &Path) -> Result<()> {
    println!("upgrading from {} to {}", from.display(), to.display());
    let mut cluster = Cluster::start_binary("upgrade", &["a", "b"], from.clone(), &[])?;
    let mut servers = Vec::new();
    for (name, address) in [("s2", "10.77.0.102"), ("s3", "10.77.0.103")] {
        let mut server = JoinedServer { name, host: cluster.network.host("upgrade", name, address)?, process: None };
        server.restart(&cluster)?;
        servers.push(server);
    }
    deploy(&cluster)?;
    csi::deploy(&cluster, csi_programs)?;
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
    check_exec_confinement(&cluster).context("the new agent, in a pod that the previous release started")?;
    check_new_pods(&cluster)?;
    csi::check(&cluster)?;
    revert_agents(&mut cluster, from)?;
    let count = objects_before.values().flatten().count();
    println!("ok: {count} objects, the running containers and the volume's data are unchanged");
    Ok(())
}

/// Checks that the previous release adopts and replaces the pods of the new one.
fn revert_agents(cluster: &mut Cluster, binary: PathBuf) -> Result<()> {
    let writer = |cluster: &Cluster| cluster.get("pod writer -n shop").map(|pods| pod_identity(&pods[0]));
    let before = writer(cluster)?;
    cluster.binary = binary;
    for index in 0..cluster.workers.len() {
        cluster.stop_agent(index)?;
        cluster.start_agent(index)?;
    }
    check_available(cluster, "reverted")?;
    ensure!(writer(cluster)? == before, "the previous release restarted a container");
    check_shim_markers(cluster)?;
    check_exec_confinement(cluster).context("the previous agent, in a pod that the new release started")?;
    check_new_pods(cluster)
}

/// Checks that the writer's shim has left the files by which an agent of 0.3.0 recognizes a current shim. Without them,
/// that agent starts containers without their AppArmor profile or keyring.
fn check_shim_markers(cluster: &Cluster) -> Result<()> {
    let pods = cluster.get("pod writer -n shop")?;
    let node = pods[0]["spec"]["nodeName"].as_str().context("the pod has no node")?;
    let uid = pods[0]["metadata"]["uid"].as_str().context("the pod has no UID")?;
    for marker in ["shim.apparmor", "shim.keyring"] {
        let file = cluster.path(&format!("{node}-run/pods/{uid}/{marker}"));
        ensure!(file.exists(), "the new shim has not written {}", file.display());
    }
    Ok(())
}

/// Checks that a process that is exec'd in the writer has a seccomp filter, and exactly the container's capabilities.
fn check_exec_confinement(cluster: &Cluster) -> Result<()> {
    let confinement = |pid: &str| exec(cluster, &format!("grep -E '^(Cap...|Seccomp|NoNewPrivs):' /proc/{pid}/status"));
    let container = confinement("1")?;
    let process = confinement("self")?;
    ensure!(process == container, "the exec'd process has\n{process}but the container has\n{container}");
    // With no_new_privs, a shim needs no further capability to install the filter, so the check would show nothing.
    ensure!(process.contains("Seccomp:\t2") && process.contains("NoNewPrivs:\t0"), "unexpected status:\n{process}");
    let bounding = process.lines().find_map(|line| line.strip_prefix("CapBnd:")).context("no bounding set")?;
    let bounding = u64::from_str_radix(bounding.trim(), 16)?;
    ensure!(bounding & (CAP_SETPCAP | CAP_SYS_ADMIN) == 0, "CAP_SETPCAP or CAP_SYS_ADMIN is granted:\n{process}");
    Ok(())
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
fn deploy(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["create", "namespace", "shop"])?;
    cluster.kubectl(&["-n", "shop", "create", "secret", "generic", "password", "--from-literal=password=test"])?;
    cluster.kubectl(&["-n", "shop", "create", "deployment", "web", "--image=nginx:latest", "--replicas=2"])?;
    cluster.kubectl(&["-n", "shop", "expose", "deployment", "web", "--port=80"])?;
    create_claim(cluster)?;
    start_writer(cluster)?;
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

pub fn start_writer(cluster: &Cluster) -> Result<()> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": "shop", "name": "writer", "labels": {"app": "writer"}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "password", "secret": {"secretName": "password"}},
            ],
            "containers": [{
                "name": "main", "image": "busybox:latest", "command": ["sleep", "1000000"],
                "securityContext": {
                    "seccompProfile": {"type": "RuntimeDefault"},
                    "capabilities": {"drop": ["SETPCAP"]},
                },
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

/// Checks that the agents stop pods that the other release started, and that a new pod finds a claim's data.
fn check_new_pods(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["-n", "shop", "rollout", "restart", "deployment", "web"])?;
    cluster.kubectl(&["-n", "shop", "rollout", "status", "deployment", "web", "--timeout=120s"])?;
    cluster.kubectl(&["-n", "shop", "delete", "pod", "writer", "--timeout=120s"])?;
    start_writer(cluster)?;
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
