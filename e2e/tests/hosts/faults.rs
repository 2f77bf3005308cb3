//! Recovery from killed servers, agents and containers, and from a partitioned node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, host::sh, traffic::Traffic, wait::seconds};
use serde_json::Value;

const WEB_APP: &str = include_str!("../../manifests/web-app.yaml");

fn string_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Concurrent creates, each on its own connection.
const IN_FLIGHT: usize = 200;
/// More than the server completes before it is killed.
const CREATES: usize = 20_000;

/// A curl process that creates ConfigMaps and reports the status of each request.
struct Creates(std::process::Child);

impl Creates {
    fn start(cluster: &Cluster) -> Result<Creates> {
        let url = format!("https://{}:6443/api/v1/namespaces/default/configmaps", cluster.server_host.address);
        let cert = cluster.client_certificate()?;
        let mut requests = String::new();
        for n in 0..CREATES {
            let body = format!(r#"{{\"metadata\":{{\"name\":\"k{n}\",\"labels\":{{\"kills\":\"yes\"}}}}}}"#);
            requests += &format!(
                "url = {url}\ndata = \"{body}\"\nheader = \"content-type: application/json\"\nhttp1.1\nsilent\n\
                 insecure\ncert = {cert}\noutput = /dev/null\nmax-time = 30\nwrite-out = \"%{{http_code}} k{n}\\n\"\nnext\n",
                cert = cert.display(),
            );
        }
        let file = cluster.path("creates");
        std::fs::write(&file, requests.trim_end_matches("next\n"))?;
        let mut command = cluster.client_host.command("curl");
        command.args(["--parallel", "--parallel-immediate", "--parallel-max", &IN_FLIGHT.to_string(), "--config"]);
        let child = command.arg(&file).stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::null());
        Ok(Creates(child.spawn()?))
    }

    /// Waits for curl to exit, and returns the names that got a 201.
    fn acknowledged(self) -> Result<BTreeSet<String>> {
        let output = self.0.wait_with_output()?;
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        Ok(lines.lines().filter_map(|line| line.strip_prefix("201 ")).map(str::to_owned).collect())
    }
}

/// After SIGKILL every acknowledged object exists exactly once, and Service traffic was never interrupted.
#[test]
fn killed_server_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::start("kills", &["a", "b"])?;
    cluster.apply(WEB_APP)?;
    cluster.pods_ready("app=web-app", 2, seconds(60))?;
    let service = cluster.get("service web-app-service")?;
    let url = format!("http://{}/", string_at(&service[0], "/spec/clusterIP"));
    cluster.wait("response from the service", seconds(20), || cluster.workers[0].host.curl(&url).map(Some))?;
    let traffic = Traffic::start(&cluster.workers[0].host, url);

    let writers = Creates::start(&cluster)?;
    cluster.wait("a part of the creates", seconds(60), || {
        let created = cluster.get("configmaps -l kills=yes")?.len();
        Ok((created >= IN_FLIGHT).then_some(()))
    })?;
    cluster.kill_server()?;
    let created = writers.acknowledged()?;
    eprintln!("{} creates were acknowledged before the server was killed", created.len());
    ensure!(created.len() >= IN_FLIGHT && created.len() < CREATES, "{} were acknowledged", created.len());
    cluster.start_server()?;
    let listed: Vec<String> =
        cluster.get("configmaps -l kills=yes")?.iter().map(|c| string_at(c, "/metadata/name").to_owned()).collect();
    let existing: BTreeSet<&String> = listed.iter().collect();
    ensure!(existing.len() == listed.len(), "an object is listed twice");
    let lost: Vec<_> = created.iter().filter(|name| !existing.contains(name)).collect();
    ensure!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    cluster.wait_nodes_ready()?;
    // The control plane works again: a new pod starts.
    cluster.kubectl(&["scale", "deployment/web-app", "--replicas=3"])?;
    cluster.pods_ready("app=web-app", 3, seconds(60))?;
    let (sent, failed) = traffic.finish()?;
    ensure!(failed == 0 && sent > 0, "{failed} of {sent} requests failed");
    Ok(())
}

/// Containers survive their agent and are adopted. A killed container is restarted with back-off.
#[test]
fn containers_survive_agent_and_restart_with_backoff() -> Result<()> {
    let mut cluster = Cluster::start("agent", &["a"])?;
    cluster.apply(WEB_APP)?;
    let before = cluster.pods_ready("app=web-app", 2, seconds(60))?;
    let pids = cluster.cgroup_pids(0, "pod")?;
    ensure!(pids.len() >= 2, "{pids:?}");
    cluster.kill_agent(0)?;
    ensure!(cluster.cgroup_pids(0, "pod")? == pids, "the containers died with the agent");
    cluster.start_agent(0)?;
    cluster.wait_nodes_ready()?;
    let after = cluster.pods_ready("app=web-app", 2, seconds(30))?;
    let ids = |pods: &[Value]| -> BTreeMap<String, String> {
        pods.iter()
            .map(|p| {
                (
                    string_at(p, "/metadata/uid").to_owned(),
                    string_at(p, "/status/containerStatuses/0/containerID").to_owned(),
                )
            })
            .collect()
    };
    ensure!(ids(&before) == ids(&after) && cluster.cgroup_pids(0, "pod")? == pids, "the containers were replaced");

    let name = string_at(&after[0], "/metadata/name").to_owned();
    let wait_for_restarts = |n: i64| {
        cluster.wait(&format!("restart {n}"), seconds(40), || {
            let pod = cluster.get(&format!("pod {name}"))?;
            let count = pod[0]["status"]["containerStatuses"][0]["restartCount"].as_i64();
            Ok((count == Some(n) && condition(&pod[0], "Ready") == "True").then_some(()))
        })
    };
    // A container's PID 1 ignores unhandled signals from inside, so kill it from the host.
    let kill = || {
        let pids = cluster.cgroup_pids(0, string_at(&after[0], "/metadata/uid"))?;
        // The lowest PID need not be the container's first process, and the others may die with that one.
        let killed = pids.iter().filter(|pid| sh(&format!("kill -KILL {pid}")).is_ok()).count();
        ensure!(killed > 0, "the pod has no process");
        Ok(())
    };
    kill()?;
    wait_for_restarts(1)?;
    let killed = Instant::now();
    kill()?;
    cluster.wait("back-off", seconds(20), || {
        let listed = cluster.kubectl(&["get", "pod", &name])?;
        Ok(listed.contains("CrashLoopBackOff").then_some(()))
    })?;
    wait_for_restarts(2)?;
    ensure!(killed.elapsed() >= seconds(5), "the second restart came after {:?}", killed.elapsed());
    Ok(())
}

/// A partitioned node becomes NotReady, leaves its Services' endpoints and has its pods replaced. It recovers when the
/// partition heals.
#[test]
fn partitioned_node_is_evicted_and_recovers() -> Result<()> {
    let cluster = Cluster::start_with_server_flags("cut", &["a", "b"], &["--node-monitor-grace-period=20s"])?;
    let short_tolerations = "tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      containers:";
    cluster.apply(&WEB_APP.replacen("containers:", short_tolerations, 1))?;
    let pods = cluster.pods_ready("app=web-app", 2, seconds(60))?;
    // This pod's default toleration of 300 s outlasts the partition, so the same pod must become Ready again.
    let run_args = ["run", "stays", "--image=nginx:latest", r#"--overrides={"spec":{"nodeName":"b"}}"#];
    cluster.kubectl(&run_args)?;
    let tolerating_pod = cluster.pods_ready("run=stays", 1, seconds(60))?;
    let on_b = pods.iter().find(|p| string_at(p, "/spec/nodeName") == "b").context("a pod on b")?;
    let (name, ip) = (string_at(on_b, "/metadata/name").to_owned(), string_at(on_b, "/status/podIP").to_owned());

    cluster.network.set_link("b", "down")?;
    cluster.wait("NotReady", seconds(60), || {
        let nodes = cluster.get("node b")?;
        let pod = cluster.get("pod stays")?;
        Ok((condition(&nodes[0], "Ready") == "Unknown" && condition(&pod[0], "Ready") == "False").then_some(()))
    })?;
    cluster.wait("endpoints without b", seconds(20), || {
        let endpoints = cluster.get("endpoints web-app-service")?;
        let ready = endpoints[0]["subsets"][0]["addresses"].as_array().cloned().unwrap_or_default();
        Ok((!ready.is_empty() && ready.iter().all(|a| a["ip"] != ip.as_str())).then_some(()))
    })?;
    cluster.wait("replacement on a", seconds(60), || {
        let pods = cluster.get("pods -l app=web-app")?;
        let on_a =
            pods.iter().filter(|p| string_at(p, "/spec/nodeName") == "a" && condition(p, "Ready") == "True").count();
        Ok((on_a == 2).then_some(()))
    })?;

    cluster.network.set_link("b", "up")?;
    cluster.wait_nodes_ready()?;
    cluster.wait("a second NodeReady event", seconds(30), || {
        Ok((cluster.wait_for_events("b", "NodeReady")?[0]["count"].as_u64() > Some(1)).then_some(()))
    })?;
    cluster.wait("deletion of the old pod", seconds(60), || {
        let pods = cluster.get("pods -l app=web-app")?;
        Ok((pods.len() == 2 && pods.iter().all(|p| string_at(p, "/metadata/name") != name)).then_some(()))
    })?;
    let pod_after = cluster.pods_ready("run=stays", 1, seconds(30))?;
    ensure!(
        string_at(&pod_after[0], "/metadata/uid") == string_at(&tolerating_pod[0], "/metadata/uid"),
        "the pod was replaced"
    );
    let restarts = &pod_after[0]["status"]["containerStatuses"][0]["restartCount"];
    ensure!(restarts == 0, "it was restarted {restarts} times");
    cluster.kubectl(&["delete", "pod", "stays"])?;
    cluster.wait("exit of all processes on b", seconds(30), || {
        Ok(cluster.cgroup_pids(1, "pod")?.is_empty().then_some(()))
    })?;
    let node = cluster.get("node b")?;
    ensure!(node[0]["spec"]["taints"].is_null(), "{}", node[0]["spec"]);
    Ok(())
}
