//! `server --node`, and `uninstall` restoring a machine to its previous state.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Output},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{Host, binary, sh, stdout_of},
    wait::{seconds, wait},
};
use serde_json::Value;

/// A server or agent process with a node, in a directory of the test.
pub struct Machine {
    name: &'static str,
    pub host: Host,
    /// The command that started `child`, kept for restarts.
    run: Command,
    child: Child,
    /// Runs on drop, so that a failed test cleans up too.
    uninstall: Command,
}

impl Machine {
    /// Starts `server --node` or `agent`, with address autodetection.
    pub fn start(
        cluster: &Cluster,
        host: Host,
        command: &str,
        name: &'static str,
        extra_args: &[&str],
    ) -> Result<Machine> {
        let log = fs::File::create(cluster.path(&format!("{name}.log")))?;
        let mut run = minik8s(cluster, &host, command, name)?;
        run.arg("--run-dir").arg(cluster.path(&format!("{name}-run")));
        run.arg("--registries").arg(cluster.path("registries.yaml"));
        run.args(["--node-name", name]).args(extra_args);
        let child = run.stdout(log.try_clone()?).stderr(log).spawn()?;
        let mut uninstall = minik8s(cluster, &host, "uninstall", name)?;
        uninstall.args(["--yes", "--force"]);
        let machine = Machine { name, host, run, child, uninstall };
        machine.wait_ready(cluster)?;
        Ok(machine)
    }

    fn wait_ready(&self, cluster: &Cluster) -> Result<()> {
        let ready = format!("node {} is Ready", self.name);
        // A node that takes over a name waits until the previous one is considered gone.
        wait(&ready, seconds(90), || Ok(self.read_log(cluster)?.contains(&ready).then_some(())))
            .inspect_err(|_| eprintln!("{}", self.read_log(cluster).unwrap_or_default()))
    }

    fn stop(&mut self, cluster: &Cluster) -> Result<()> {
        sh(&format!("kill -TERM {}", self.child.id()))?;
        let status = wait("exit after SIGTERM", seconds(20), || Ok(self.child.try_wait()?))?;
        ensure!(status.success(), "{status}: {}", self.read_log(cluster)?);
        Ok(())
    }

    /// Restarts the process with a fresh log.
    fn restart(&mut self, cluster: &Cluster) -> Result<()> {
        let log = fs::File::create(cluster.path(&format!("{}.log", self.name)))?;
        self.child = self.run.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.wait_ready(cluster)
    }

    fn read_log(&self, cluster: &Cluster) -> Result<String> {
        Ok(fs::read_to_string(cluster.path(&format!("{}.log", self.name)))?)
    }

    fn uninstall(&self, cluster: &Cluster, extra_args: &[&str]) -> Result<Output> {
        Ok(minik8s(cluster, &self.host, "uninstall", self.name)?.args(extra_args).output()?)
    }

    fn assert_uninstall_refused(&self, cluster: &Cluster, extra_args: &[&str], fragment: &str) -> Result<()> {
        let output = self.uninstall(cluster, extra_args)?;
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(1) && error.contains(fragment), "{}: {error}", output.status);
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // This fails harmlessly if the test has already uninstalled.
        let _ = self.uninstall.output();
    }
}

fn minik8s(cluster: &Cluster, host: &Host, command: &str, name: &str) -> Result<Command> {
    let mut run = host.command(binary()?.to_str().context("a path in UTF-8")?);
    run.arg(command).arg("--data-dir").arg(cluster.path(name));
    Ok(run)
}

/// Captures all host state that minik8s could leave behind.
fn host_state(cluster: &Cluster, host: &Host, name: &str) -> Result<String> {
    let dir = cluster.dir.path().display();
    host.sh(&format!(
        "ip -o link | sed 's/ qlen.*//'; ip -4 -o addr; ip -4 route; ip neigh show nud permanent; ip rule; nft list tables
         for f in ip_forward conf/all/forwarding conf/all/rp_filter conf/default/rp_filter conf/all/route_localnet; do
           echo $f $(cat /proc/sys/net/ipv4/$f)
         done
         for p in $(grep -alF -e '{dir}/{name}/' -e '{dir}/{name}-run' /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3); do
           [ $p = $$ ] || tr '\\0' ' ' </proc/$p/cmdline 2>/dev/null | grep -v '^sh -c'
         done
         grep -F '{dir}/{name}' /proc/mounts
         find /sys/fs/cgroup -depth -type d -path '*/minik8s/{name}*'
         ls -d {dir}/{name} {dir}/{name}-run 2>/dev/null
         true"
    ))
}

#[test]
fn server_with_node_uninstalls_cleanly() -> Result<()> {
    let mut cluster = Cluster::start("machine", &[])?;
    let status = stdout_of(minik8s(&cluster, &cluster.server_host, "status", "m")?.output()?, "status")?;
    ensure!(status.contains("no node") && status.contains("--node"), "{status}");
    let log = fs::read_to_string(cluster.path("server.log"))?;
    ensure!(log.contains("this server does not run pods") && log.contains("--node"), "{log}");
    let standalone_host = cluster.network.host("machine", "mn", "10.77.0.50")?;
    let joining_host = cluster.network.host("machine", "mo", "10.77.0.51")?;
    join_remove_and_uninstall(&cluster, joining_host)?;
    run_and_uninstall(&cluster, standalone_host)
}

/// Joins a second server with a node. It must be removed from the cluster before it can be uninstalled.
fn join_remove_and_uninstall(cluster: &Cluster, host: Host) -> Result<()> {
    let token = fs::read_to_string(cluster.path("m/server-token"))?;
    let join = format!("https://{}:6443", cluster.server_host.address);
    let (before, address) = (host_state(cluster, &host, "mo")?, host.address.clone());
    let mut joining =
        Machine::start(cluster, host, "server", "mo", &["--node", "--join", &join, "--token", token.trim()])?;
    let node = cluster.get("node mo")?;
    ensure!(condition(&node[0], "Ready") == "True", "{}", node[0]);
    cluster.wait("role of the second server", seconds(20), || {
        Ok(cluster.kubectl(&["get", "node", "mo"])?.contains(" control-plane ").then_some(()))
    })?;
    let status = stdout_of(minik8s(cluster, &cluster.server_host, "status", "m")?.output()?, "status")?;
    ensure!(!status.contains("no node"), "{status}");
    cluster.wait("second voting server", seconds(20), || {
        let status = stdout_of(minik8s(cluster, &cluster.server_host, "status", "m")?.output()?, "status")?;
        Ok(status.contains("with 2 voting servers none can fail").then_some(()))
    })?;
    joining.stop(cluster)?;
    // One of two servers has no quorum, and the error must explain that.
    let mut tokens = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    let refused = tokens.args(["token", "ls", "--data-dir"]).arg(cluster.path("m")).output()?;
    let error = String::from_utf8_lossy(&refused.stderr);
    ensure!(error.contains("more than half of its 2 servers"), "{error}");
    joining.assert_uninstall_refused(cluster, &["--yes"], "minik8s remove")?;
    joining.restart(cluster)?;

    let use_kubeconfig = || {
        let mut kubectl = host_kubectl(&cluster.client_host, &cluster.path("mo/kubeconfig.yaml"));
        stdout_of(kubectl.args(["--server", &join, "get", "--raw", "/api"]).output()?, "kubectl")
    };
    use_kubeconfig()?;
    let output = stdout_of(minik8s(cluster, &cluster.server_host, "remove", "m")?.arg(address).output()?, "remove")?;
    ensure!(output.contains("minik8s rotate-credentials") && output.contains("minik8s remove node/mo"), "{output}");
    wait("the end of its kubeconfig", seconds(20), || Ok(use_kubeconfig().err().map(drop)))?;
    cluster.get("node mo").context("the node stays, for a reset")?;
    wait("exit of the removed server", seconds(20), || Ok(joining.child.try_wait()?))?;
    let output = stdout_of(joining.uninstall(cluster, &["--yes"])?, "uninstall")?;
    ensure!(output.contains("minik8s remove node/mo"), "{output}");
    let after = host_state(cluster, &joining.host, "mo")?;
    ensure!(before == after, "before:\n{before}\nafter:\n{after}");
    Ok(())
}

/// Runs a single-server cluster with a pod, and checks that `uninstall` leaves nothing behind.
fn run_and_uninstall(cluster: &Cluster, host: Host) -> Result<()> {
    let before = host_state(cluster, &host, "mn")?;
    let mut first = Machine::start(cluster, host.clone(), "server", "mn", &["--node"])?;
    let kubeconfig = cluster.path("mn/kubeconfig.yaml");
    let kubectl = |args: &[&str]| {
        let output = host_kubectl(&host, &kubeconfig).args(args).output()?;
        stdout_of(output, &args.join(" "))
    };
    kubectl(&["run", "web", "--image=nginx:latest", "--port=80", "--expose"])?;
    kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"])?;
    let service = kubectl(&["get", "service", "web", "-o", "jsonpath={.spec.clusterIP}"])?;
    wait("response from the service", seconds(20), || host.curl(&format!("http://{service}/")).map(Some))?;
    let pod: Value = serde_json::from_str(&kubectl(&["get", "pod", "web", "-o", "json"])?)?;
    ensure!(pod["spec"]["nodeName"] == "mn", "{pod}");

    ensure!(host_state(cluster, &host, "mn")? != before, "the host state capture misses a running node");
    first.assert_uninstall_refused(cluster, &["--yes"], "is running: stop it first")?;
    first.stop(cluster)?;
    let ip = pod["status"]["podIP"].as_str().unwrap_or_default();
    host.curl(&format!("http://{ip}/")).context("the pod outlives the server")?;
    first.restart(cluster)?;
    first.stop(cluster)?;
    let logged = first.read_log(cluster)?;
    let join_hint = "to get a join command, run:  minik8s token create --print-join-command --data-dir ";
    ensure!(
        logged.contains(join_hint) && !logged.contains("m8s1."),
        "the log must show the command, not the token: {logged}"
    );
    // The message that shims run from an in-memory copy of the binary belongs to the debug level.
    ensure!(!logged.contains("read-only view"), "unexpected warning: {logged}");
    first.assert_uninstall_refused(cluster, &[], "--yes")?;
    ensure!(cluster.path("mn/store").exists(), "uninstall deleted the store without confirmation");
    let output = stdout_of(first.uninstall(cluster, &["--yes"])?, "uninstall")?;
    ensure!(output.contains("removed /") && !output.contains("kubectl"), "{output}");
    let after = host_state(cluster, &host, "mn")?;
    ensure!(before == after, "before:\n{before}\nafter:\n{after}");
    first.assert_uninstall_refused(cluster, &["--yes"], "no minik8s data found")
}

/// While the agent runs, a server's node cannot start on the same host. That server is rejected before it joins, so the
/// cluster does not lose quorum. Once the agent is uninstalled, the server joins under the same node name.
#[test]
fn worker_can_become_a_server() -> Result<()> {
    let mut cluster = Cluster::start("worker", &[])?;
    let host = cluster.network.host("worker", "w", "10.77.0.50")?;
    let join = format!("https://{}:6443", cluster.server_host.address);
    let (agent_token, server_token) =
        (fs::read_to_string(cluster.path("m/token"))?, fs::read_to_string(cluster.path("m/server-token"))?);
    let mut worker =
        Machine::start(&cluster, host.clone(), "agent", "w", &["--join", &join, "--token", agent_token.trim()])?;
    let joining = ["--node", "--join", &join, "--token", server_token.trim()];
    // It conflicts with the running agent even with a separate data directory.
    for (data, message) in [("w", "in use by another agent"), ("w-other", "are in use by node w")] {
        let mut run = minik8s(&cluster, &host, "server", data)?;
        run.arg("--run-dir").arg(cluster.path("w-run"));
        let refused = run.args(["--node-name", "w"]).args(joining).output()?;
        let error = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(refused.status.code() == Some(1) && error.contains(message), "{error}");
    }
    let status = stdout_of(minik8s(&cluster, &cluster.server_host, "status", "m")?.output()?, "status")?;
    ensure!(!status.contains("learner") && !status.contains("voting servers"), "{status}");

    // Uninstalling leaves the Node object but deletes the secret that proves ownership of its name. So the new server
    // must wait for the Node's lease to expire before it takes over the name.
    worker.stop(&cluster)?;
    let output = stdout_of(worker.uninstall(&cluster, &["--yes"])?, "uninstall")?;
    ensure!(output.contains("the node's credentials are revoked"), "{output}");
    let server = Machine::start(&cluster, host, "server", "w", &joining)?;
    let logged = server.read_log(&cluster)?;
    ensure!(logged.matches("not renewed its lease").count() == 1, "{logged}");
    Ok(())
}

#[test]
fn restored_server_reregisters_its_node() -> Result<()> {
    let mut cluster = Cluster::start("restored", &[])?;
    let host = cluster.network.host("restored", "rs", "10.77.0.50")?;
    let mut machine = Machine::start(&cluster, host.clone(), "server", "rs", &["--node"])?;
    let file = cluster.path("rs.tar");
    let token = fs::read_to_string(cluster.path("rs/server-token"))?;
    let snapshot = |verb: &str| {
        let mut run = host.command(binary()?.to_str().context("a path in UTF-8")?);
        run.args(["snapshot", verb, "--data-dir"])
            .arg(cluster.path("rs"))
            .arg(&file)
            .env("MINIK8S_TOKEN", token.trim());
        stdout_of(run.output()?, verb)
    };
    snapshot("save")?;
    machine.stop(&cluster)?;
    stdout_of(machine.uninstall(&cluster, &["--yes"])?, "uninstall")?;
    snapshot("restore")?;
    machine.restart(&cluster)?;
    let logged = machine.read_log(&cluster)?;
    ensure!(logged.matches("not renewed its lease").count() == 1, "{logged}");
    Ok(())
}

/// After an IP change, a node must not wait out the 40-second grace period of its old registration.
#[test]
fn node_is_ready_promptly_after_ip_change() -> Result<()> {
    let cluster = &mut Cluster::start("moves", &[])?;
    let join = format!("https://{}:6443", cluster.server_host.address);
    let token = fs::read_to_string(cluster.path("m/token"))?;
    let machines: [(&str, &str, &[&str], [&str; 3]); 2] = [
        ("server", "sv", &["--node"], ["10.77.0.60", "10.77.0.61", "10.77.0.62"]),
        ("agent", "ag", &["--join", &join, "--token", token.trim()], ["10.77.0.70", "10.77.0.71", "10.77.0.72"]),
    ];
    for (command, name, extra_args, [first, second, third]) in machines {
        let mut host = cluster.network.host("moves", name, first)?;
        let mut machine = Machine::start(cluster, host.clone(), command, name, extra_args)?;
        let kubeconfig = if command == "server" { cluster.path("sv/kubeconfig.yaml") } else { cluster.kubeconfig() };
        let kubectl = |args: &[&str]| {
            let output = host_kubectl(&machine.host, &kubeconfig).args(args).output()?;
            stdout_of(output, &args.join(" "))
        };
        let overrides = format!(r#"{{"spec": {{"nodeName": "{name}"}}}}"#);
        kubectl(&["run", "web", "--image=nginx:latest", "--overrides", &overrides])?;
        kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"])?;
        let wait_at_address = |address: &str| {
            wait(&format!("{name} at {address}, with its pod"), seconds(25), || {
                let node: Value = serde_json::from_str(&kubectl(&["get", "node", name, "-o", "json"])?)?;
                let has_address =
                    node["status"]["addresses"][0]["address"] == address && condition(&node, "Ready") == "True";
                Ok((has_address && kubectl(&["exec", "web", "--", "echo", "through"])?.trim() == "through")
                    .then_some(()))
            })
        };
        cluster.network.move_host(name, &mut host, second)?;
        wait_at_address(second).inspect_err(|_| eprintln!("{}", machine.read_log(cluster).unwrap_or_default()))?;
        let pod: Value = serde_json::from_str(&kubectl(&["get", "pod", "web", "-o", "json"])?)?;
        ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0, "the pod was restarted: {pod}");
        ensure_name_was_kept(&machine.read_log(cluster)?)?;

        machine.stop(cluster)?;
        cluster.network.move_host(name, &mut host, third)?;
        machine.restart(cluster)?;
        ensure_name_was_kept(&machine.read_log(cluster)?)?;
    }
    Ok(())
}

fn ensure_name_was_kept(log: &str) -> Result<()> {
    ensure!(!log.contains("not renewed its lease"), "the node waited to take over its own name: {log}");
    Ok(())
}

fn host_kubectl(host: &Host, kubeconfig: &Path) -> Command {
    let mut command = host.command("kubectl");
    command.arg("--kubeconfig").arg(kubeconfig);
    command
}
