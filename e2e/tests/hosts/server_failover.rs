//! Agents fail over between servers: nodes stay Ready, and exec and logs keep working, however a server is lost.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Child, Command},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{Host, binary, sh, stdout_of},
    wait::{seconds, wait},
};
use serde_json::Value;

mod history;

const WEB_APP: &str = include_str!("../../manifests/web-app.yaml");

fn string_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// One server. The first is the one that `Cluster` started.
struct Server {
    name: String,
    host: Host,
    /// `None` for the first server, whose process `Cluster` owns.
    child: Option<Child>,
}

/// The current servers, and the addresses that clients may use.
struct ServerGroup {
    cluster: Cluster,
    servers: Vec<Server>,
    live_addresses: Vec<String>,
    /// How many servers were ever added. Determines the name and address of the next one.
    added: usize,
}

impl ServerGroup {
    fn start(test: &str, nodes: &[&str]) -> Result<ServerGroup> {
        let cluster = Cluster::start(test, nodes)?;
        let first = Server { name: "m".to_owned(), host: cluster.server_host.clone(), child: None };
        let live_addresses = vec![first.host.address.clone()];
        let mut group = ServerGroup { cluster, servers: vec![first], live_addresses, added: 0 };
        group.add()?;
        group.add()?;
        Ok(group)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    fn live_servers(&self) -> Vec<String> {
        self.live_addresses.clone()
    }

    fn set_live(&mut self, address: &str, is_live: bool) {
        self.live_addresses.retain(|other| other != address);
        if is_live {
            self.live_addresses.push(address.to_owned());
        }
    }

    /// Adds a server at a new address.
    fn add(&mut self) -> Result<()> {
        self.added += 1;
        let name = format!("s{}", self.added);
        let host = self.cluster.network.host(&self.cluster.test, &name, &format!("10.77.0.{}", 100 + self.added))?;
        self.servers.push(Server { name, host, child: None });
        self.start_server(self.servers.len() - 1)?;
        self.wait_voters()
    }

    fn start_server(&mut self, index: usize) -> Result<()> {
        let join: Vec<String> = self.live_servers().iter().map(|address| format!("https://{address}:6443")).collect();
        let server = &self.servers[index];
        if server.name == "m" {
            self.cluster.start_server()?;
        } else {
            let token = fs::read_to_string(self.path("m/server-token")).context("read the servers' token")?;
            let log =
                fs::OpenOptions::new().create(true).append(true).open(self.path(&format!("{}.log", server.name)))?;
            let mut command = server.host.command(binary()?.to_str().context("a path in UTF-8")?);
            command.args(["server", "--join", &join.join(","), "--token", token.trim(), "--data-dir"]);
            command.arg(self.path(&server.name)).args(["--advertise-address", &server.host.address]);
            let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
            self.servers[index].child = Some(child);
        }
        let address = self.servers[index].host.address.clone();
        wait(&format!("ready server {address}"), seconds(30), || {
            Ok((self.kubectl(&address, &["get", "--raw", "/readyz"])? == "ok").then_some(()))
        })?;
        self.set_live(&address, true);
        Ok(())
    }

    fn kubectl(&self, server: &str, args: &[&str]) -> Result<String> {
        stdout_of(
            kubectl(&self.cluster.client_host, self.cluster.kubeconfig(), server).args(args).output()?,
            &args.join(" "),
        )
    }

    /// Takes a server out of the clients' list, then stops it with a signal.
    fn stop_server(&mut self, index: usize, signal: &str) -> Result<()> {
        let address = self.servers[index].host.address.clone();
        self.set_live(&address, false);
        match (&mut self.servers[index].child, signal) {
            (Some(child), _) => {
                sh(&format!("kill -{signal} {}", child.id()))?;
                wait("exit of a server", seconds(20), || Ok(child.try_wait()?)).map(drop)
            }
            (None, "TERM") => self.cluster.stop_server(),
            (None, _) => self.cluster.kill_server(),
        }
    }

    /// Waits until exactly the current servers are members, and all are voters.
    fn wait_voters(&self) -> Result<()> {
        let mut expected: Vec<String> = self.servers.iter().map(|s| s.host.address.clone()).collect();
        expected.sort();
        self.cluster.wait("all servers to be voters", seconds(40), || {
            let server = self.live_servers().pop().context("no live server")?;
            let status: Value = serde_json::from_str(&self.kubectl(&server, &["get", "--raw", "/minik8s/v1/status"])?)?;
            let members = status["members"].as_array().cloned().unwrap_or_default();
            ensure!(members.iter().all(|member| member["voter"] == true), "{members:?}");
            let mut actual: Vec<String> = members.iter().map(|member| host(string_at(member, "/url"))).collect();
            actual.sort();
            ensure!(actual == expected, "{actual:?}, not {expected:?}");
            Ok(Some(()))
        })
    }

    /// Waits until each agent has persisted exactly the current servers.
    fn wait_agents_know_servers(&self) -> Result<()> {
        let mut expected: Vec<String> =
            self.servers.iter().map(|s| format!("https://{}:6443", s.host.address)).collect();
        expected.sort();
        for node in ["a", "b"] {
            let file = self.path(&format!("{node}/agent/servers.json"));
            self.cluster.wait(&format!("list of servers of {node}"), seconds(20), || {
                let persisted: Vec<String> = serde_json::from_slice(&fs::read(&file)?)?;
                ensure!(persisted == expected, "{persisted:?}, not {expected:?}");
                Ok(Some(()))
            })?;
            let mode = fs::metadata(&file)?.permissions().mode();
            ensure!(mode & 0o777 == 0o600, "{node} lets others read its list: {mode:o}");
        }
        Ok(())
    }

    fn count_in_log(&self, node: &str, message: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.path(&format!("{node}.log")))?.matches(message).count())
    }

    /// Restarts an agent with its original `--join` URL, even if that server is gone.
    fn restart_agent(&mut self, index: usize) -> Result<()> {
        let node = self.cluster.workers[index].node.clone();
        let ready = format!("node {node} is Ready");
        let before = self.count_in_log(&node, &ready)?;
        self.cluster.kill_agent(index)?;
        self.cluster.start_agent(index)?;
        self.cluster.wait(&format!("{node} to rejoin"), seconds(15), || {
            Ok((self.count_in_log(&node, &ready)? > before).then_some(()))
        })
    }

    /// Removes a server and adds one at another address.
    fn replace(&mut self, index: usize) -> Result<()> {
        let removed = self.servers.remove(index);
        let survivor = self.servers.last().context("no live server")?;
        let mut command = survivor.host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.args(["remove", &removed.host.address, "--data-dir"]).arg(self.path(&survivor.name));
        stdout_of(command.output()?, "minik8s remove")?;
        // The removed server's kubeconfig has ended with it.
        fs::copy(self.path(&survivor.name).join("kubeconfig.yaml"), self.cluster.kubeconfig())?;
        self.wait_voters()?;
        self.add()
    }

    /// Prints the log tails of the added servers. `Cluster` prints the others.
    fn dump(&self) {
        for added in 1..=self.added {
            let log = fs::read_to_string(self.path(&format!("s{added}.log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("---- the end of s{added}.log\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
}

impl Drop for ServerGroup {
    fn drop(&mut self) {
        for child in self.servers.iter_mut().filter_map(|server| server.child.as_mut()) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn host(url: &str) -> String {
    url.trim_start_matches("https://").split(':').next().unwrap_or_default().to_owned()
}

fn kubectl(from: &Host, kubeconfig: PathBuf, server: &str) -> Command {
    let mut command = from.command("kubectl");
    command.arg("--kubeconfig").arg(kubeconfig).args(["--request-timeout=5s", "--server"]);
    command.arg(format!("https://{server}:6443"));
    command
}

/// Waits until each live server shows both nodes as Ready, and serves exec and logs for each pod.
fn wait_pods_reachable(group: &ServerGroup, pods: &[Value]) -> Result<()> {
    for server in group.live_servers() {
        wait(&format!("exec and logs through {server}"), seconds(30), || {
            group.kubectl(&server, &["wait", "--for=condition=Ready", "--timeout=0", "node/a", "node/b"])?;
            for pod in pods.iter().map(|pod| string_at(pod, "/metadata/name")) {
                group.kubectl(&server, &["exec", pod, "--", "true"])?;
                group.kubectl(&server, &["logs", pod, "--tail=1"])?;
            }
            Ok(Some(()))
        })?;
    }
    Ok(())
}

fn ready_since(group: &ServerGroup, node: &str) -> Result<String> {
    let server = group.live_servers().pop().context("no live server")?;
    let node: Value = serde_json::from_str(&group.kubectl(&server, &["get", "node", node, "-o", "json"])?)?;
    let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let ready = conditions.iter().find(|condition| condition["type"] == "Ready").context("a condition")?;
    Ok(format!("{} since {}", string_at(ready, "/status"), string_at(ready, "/lastTransitionTime")))
}

#[test]
fn nodes_survive_replacement_of_every_server() -> Result<()> {
    let mut group = ServerGroup::start("group", &["a", "b"])?;
    replace_all_servers(&mut group).inspect_err(|_| {
        group.dump();
        group.cluster.dump();
    })
}

fn replace_all_servers(group: &mut ServerGroup) -> Result<()> {
    group.cluster.apply(WEB_APP)?;
    let pods = group.cluster.pods_ready("app=web-app", 2, seconds(60))?;
    group.wait_agents_know_servers()?;
    // This agent is never restarted and cannot be dialed, so it must open a tunnel to each new server.
    group.cluster.workers[1].host.block_kubelet_port()?;
    let before = ready_since(group, "b")?;
    let original_servers: Vec<String> = group.live_servers();

    for round in 0..3 {
        // Index 0 is always the oldest remaining server.
        group.stop_server(0, "TERM")?;
        wait_pods_reachable(group, &pods)?;
        if round == 0 {
            group.restart_agent(0)?;
        }
        group.start_server(0)?;
        group.wait_voters()?;
        group.stop_server(0, "KILL")?;
        wait_pods_reachable(group, &pods)?;
        group.replace(0)?;
        group.wait_agents_know_servers()?;
        group.restart_agent(0)?;
        wait_pods_reachable(group, &pods)?;
    }
    ensure!(
        group.live_servers().iter().all(|address| !original_servers.contains(address)),
        "{original_servers:?} {:?}",
        group.live_servers()
    );

    // A paused server accepts connections but never responds.
    let paused = group.servers.remove(2);
    let pid = paused.child.as_ref().context("the server is not running")?.id();
    group.set_live(&paused.host.address, false);
    sh(&format!("kill -STOP {pid}"))?;
    group.servers.push(paused);
    wait_pods_reachable(group, &pods)?;
    let server = group.live_servers().pop().context("no live server")?;
    group.kubectl(&server, &["scale", "deployment/web-app", "--replicas=4"])?;
    group.cluster.wait("pods on both nodes without the paused server", seconds(40), || {
        let server = group.live_servers().pop().context("no live server")?;
        let ready =
            group.kubectl(&server, &["get", "deployment", "web-app", "-o", "jsonpath={.status.readyReplicas}"])?;
        Ok((ready == "4").then_some(()))
    })?;
    sh(&format!("kill -CONT {pid}"))?;

    ensure!(ready_since(group, "b")? == before, "b was not Ready all the time: {before}");
    for node in ["a", "b"] {
        ensure!(
            group.count_in_log(node, "lost connection to API server https://")? > 0,
            "{node} did not log the lost connection"
        );
        ensure!(group.count_in_log(node, "failed over to API server https://")? > 0, "{node} did not log the failover");
    }

    for server in group.live_servers() {
        let listed = group.kubectl(&server, &["get", "--raw", "/api/v1/nodes/b/proxy/pods"])?;
        ensure!(listed.contains("PodList"), "{server}: {listed}");
    }

    // The endpoints of the `kubernetes` Service follow the servers too.
    let addresses: Vec<String> = group.servers.iter().map(|s| s.host.address.clone()).collect();
    group.cluster.wait("endpoints of the service kubernetes", seconds(20), || {
        let ips = group
            .kubectl(&server, &["get", "endpoints", "kubernetes", "-o", "jsonpath={.subsets[0].addresses[*].ip}"])?;
        let mut ips: Vec<&str> = ips.split(' ').collect();
        ips.sort_unstable();
        let mut expected: Vec<&str> = addresses.iter().map(String::as_str).collect();
        expected.sort_unstable();
        ensure!(ips == expected, "{ips:?}, not {expected:?}");
        Ok(Some(()))
    })?;
    let pod = string_at(&pods[0], "/metadata/name");
    let response =
        group.kubectl(&server, &["exec", pod, "--", "curl", "-sk", "-m", "3", "https://10.96.0.1/readyz"])?;
    ensure!(response == "ok", "{response}");
    Ok(())
}

/// A node that is deleted while its agent runs re-registers with its pod CIDR, even though a lower one is free.
#[test]
fn deleted_node_keeps_its_pod_cidr() -> Result<()> {
    let mut cluster = Cluster::start("deleted", &["a", "b"])?;
    cluster.apply(WEB_APP)?;
    cluster.pods_ready("app=web-app", 2, seconds(60))?;
    let range = |cluster: &Cluster, node: &str| -> Result<String> {
        Ok(string_at(&cluster.get(&format!("node {node}"))?[0], "/spec/podCIDR").to_owned())
    };
    // `lower` and `upper` are the nodes with the lower and the higher pod CIDR.
    let mut ranges = [("a", range(&cluster, "a")?), ("b", range(&cluster, "b")?)];
    ranges.sort_by_key(|(_, range)| range.clone());
    let [(lower, _), (upper, original_cidr)] = ranges;
    cluster.stop_agent(usize::from(lower == "b"))?;
    cluster.kubectl(&["delete", "node", lower])?;
    let field = format!("spec.nodeName={lower}");
    cluster.kubectl(&["delete", "pods", "--force", "--grace-period=0", "--field-selector", &field])?;
    let pods = cluster.pods_ready("app=web-app", 2, seconds(60))?;

    let uid = string_at(&cluster.get(&format!("node {upper}"))?[0], "/metadata/uid").to_owned();
    cluster.kubectl(&["delete", "node", upper])?;
    cluster.wait("re-registered node", seconds(20), || {
        let node = cluster.get(&format!("node {upper}"))?;
        let is_recreated = string_at(&node[0], "/metadata/uid") != uid && condition(&node[0], "Ready") == "True";
        Ok(is_recreated.then_some(()))
    })?;
    ensure!(
        range(&cluster, upper)? == original_cidr,
        "{upper} has {} and had {original_cidr}",
        range(&cluster, upper)?
    );
    let after = cluster.pods_ready("app=web-app", 2, seconds(30))?;
    for (before, after) in pods.iter().zip(&after) {
        for pointer in ["/metadata/uid", "/status/podIP"] {
            ensure!(string_at(before, pointer) == string_at(after, pointer), "{pointer} changed: {before} {after}");
        }
        cluster.workers[usize::from(upper == "b")]
            .host
            .curl(&format!("http://{}/", string_at(after, "/status/podIP")))?;
    }

    // Without a server the agent immediately logs which address it tries and why that fails.
    let is_logged = |cluster: &Cluster, message: &str| -> Result<bool> {
        Ok(fs::read_to_string(cluster.path(&format!("{upper}.log")))?.contains(message))
    };
    cluster.kill_server()?;
    let disconnected_message = "failed to reach any API server; retrying: https://10.77.0.1:6443 (Connection refused)";
    cluster.wait("log line about the lost server", seconds(5), || {
        Ok(is_logged(&cluster, disconnected_message)?.then_some(()))
    })?;
    cluster.start_server()?;
    let connected_message = "connected to API server https://10.77.0.1:6443";
    cluster
        .wait("log line about the reconnect", seconds(5), || Ok(is_logged(&cluster, connected_message)?.then_some(())))
}
