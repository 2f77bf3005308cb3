//! A cluster under load in which each machine has its own copy of the binary, and the command that upgrades it.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::pod_identity,
    host::{Host, Running, binary, sh},
    objects::{ingress, web_server},
    servers::Server,
    traffic::Traffic,
    wait::{seconds, wait},
};
use serde_json::{Value, json};

use super::releases::{BINARY, KEY, NEW, OLD, Releases};

pub const SERVERS: [&str; 3] = ["m", "s1", "s2"];
pub const AGENTS: [&str; 2] = ["a", "b"];
pub const MACHINES: [&str; 5] = ["m", "s1", "s2", "a", "b"];
/// Enough for a whole upgrade of an unoptimized build on two busy cores.
pub const DEADLINE: Duration = seconds(420);
/// The rate of each client. One run of curl sends this many requests, each on a new connection.
const REQUESTS_PER_SECOND: usize = 20;
/// How much of each machine's log a failed test prints.
const LOG_LINES: usize = 60;

pub struct Fixture {
    joined: Vec<Server>,
    pub cluster: Cluster,
    pub releases: Releases,
}

/// A running `minik8s upgrade`. Dropping it sends SIGKILL.
pub struct UpgradeCommand {
    process: Running,
    log: PathBuf,
}

/// A machine that has just started another binary, and the command that ordered it.
pub struct Restart {
    pub machine: &'static str,
    pub command: UpgradeCommand,
}

impl Fixture {
    /// Runs `steps` on a new cluster. Fails if a request to its application fails, or a container restarts.
    pub fn under_load(test: &str, steps: impl FnOnce(&mut Fixture) -> Result<()>) -> Result<()> {
        Fixture::under_load_from(&binary()?, test, steps)
    }

    /// The same on a cluster that the binary `old` has created.
    pub fn under_load_from(old: &Path, test: &str, steps: impl FnOnce(&mut Fixture) -> Result<()>) -> Result<()> {
        let mut fixture = Fixture::new(test, old)?;
        let clients = fixture.deploy()?;
        let before = fixture.containers()?;
        let traffic = clients.map(|(host, url)| Traffic::start(&host, url));
        let outcome = steps(&mut fixture);
        let counts = traffic.map(Traffic::finish);
        outcome.inspect_err(|_| fixture.print_logs())?;
        for count in counts {
            let (batches, failed) = count?;
            ensure!(batches > 0 && failed == 0, "{failed} of {batches} batches of requests failed");
            println!("{} requests succeeded", batches * REQUESTS_PER_SECOND);
        }
        let after = fixture.containers()?;
        ensure!(after == before, "containers changed:\n{before}\n{after}");
        // The agents must still be able to run their own binary, which the upgrade has moved.
        AGENTS.iter().try_for_each(|node| fixture.run_pod(&format!("later-{node}"), node))?;
        fixture.cluster.pods_ready("app", 2 * AGENTS.len(), DEADLINE).map(drop)
    }

    /// Starts `minik8s upgrade` on the client's host, in the cluster's directory.
    pub fn upgrade(&self, args: &str) -> Result<UpgradeCommand> {
        println!("$ minik8s upgrade {args}");
        let log = self.cluster.path("upgrade.log");
        let file = fs::File::create(&log)?;
        let installed = if args == "--rollback" { NEW } else { OLD };
        let mut command = self.cluster.client_host.command(&format!("{installed}/{BINARY}"));
        command.arg("upgrade").args(args.split(' ')).arg("--kubeconfig").arg(self.cluster.kubeconfig());
        if !args.starts_with("--") {
            command.arg(format!("--release-key={KEY}.pub"));
        }
        command.current_dir(self.cluster.dir.path()).env("NO_PROXY", "*").stdout(file.try_clone()?).stderr(file);
        Ok(UpgradeCommand { process: Running(command.spawn()?), log })
    }

    /// Starts a stopped machine from its installed binary.
    pub fn start(&mut self, machine: &str) -> Result<()> {
        self.cluster.binary = self.installed(machine);
        if let Some(server) = self.joined.iter_mut().find(|server| server.name == machine) {
            return server.start(&self.cluster);
        }
        match AGENTS.iter().position(|agent| *agent == machine) {
            Some(index) => self.cluster.start_agent(index),
            None => self.cluster.start_server(),
        }
    }

    /// Waits until one of `machines` runs a release's binary. Fails as soon as the command exits.
    pub fn wait_for_first(
        &self,
        mut command: UpgradeCommand,
        machines: &[&'static str],
        release: &str,
    ) -> Result<Restart> {
        let found = wait(&format!("restart of one of {machines:?}"), DEADLINE, || {
            let found = machines.iter().find(|machine| self.check_running(machine, release).is_ok());
            Ok((found.is_some() || command.process.0.try_wait()?.is_some()).then_some(found))
        })?;
        Ok(Restart { machine: found.context("the command exited early")?, command })
    }

    pub fn wait_installed(&self, machine: &str, release: &str) -> Result<()> {
        wait("installed release", DEADLINE, || self.check_installed(&[machine], release).map(Some))
    }

    /// Checks that the machines run a release's binary, and would start it after a reboot.
    pub fn check_installed(&self, machines: &[&str], release: &str) -> Result<()> {
        for machine in machines {
            let installed = self.compare(&self.installed(machine).to_string_lossy(), release);
            installed.with_context(|| format!("{machine} does not have the release {release} installed"))?;
            self.check_running(machine, release)?;
        }
        Ok(())
    }

    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.cluster.kubectl(&["get", "--raw", "/minik8s/v1/status"])?)?)
    }

    pub fn check_phase(&self, phase: &str) -> Result<()> {
        let status = self.status()?;
        ensure!(status["upgrade"]["phase"] == phase, "the upgrade is not {phase}: {}", status["upgrade"]);
        Ok(())
    }

    pub fn leader(&self) -> Result<&'static str> {
        let status = self.status()?;
        let mut members = status["members"].as_array().into_iter().flatten();
        let leader = members.find(|member| member["id"] == status["leader"]).context("no leader")?;
        let is_leader = |server: &&str| leader["url"] == format!("https://{}:6443", self.host(server).address);
        SERVERS.into_iter().find(is_leader).with_context(|| format!("unknown leader {leader}"))
    }

    pub fn pids(&self) -> Result<Vec<u32>> {
        MACHINES.iter().map(|machine| self.pid(machine)).collect()
    }

    /// Finds a machine's server or agent, which after a failed upgrade is no longer the test's child.
    pub fn pid(&self, machine: &str) -> Result<u32> {
        let host = self.host(machine);
        let is_daemon = |pid: &u32| {
            let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            matches!(arguments.split('\0').nth(1), Some("server" | "agent"))
        };
        let pids = host.sh(&format!("ip netns pids {}", host.netns))?;
        pids.lines().filter_map(|pid| pid.parse().ok()).find(is_daemon).with_context(|| format!("{machine} is down"))
    }

    fn new(test: &str, old: &Path) -> Result<Fixture> {
        // The first start runs the built binary itself, which nothing may replace.
        let mut cluster = Cluster::start_binary(test, &[], old.to_owned(), &["--disable-upgrade"])?;
        cluster.stop_server()?;
        let releases = Releases::create(cluster.dir.path(), old)?;
        let key_flag: &str = format!("--release-key={}.pub", cluster.path(KEY).display()).leak();
        cluster.server_flags = vec![key_flag];
        let mut fixture = Fixture { joined: Vec::new(), cluster, releases };
        for (index, machine) in MACHINES.into_iter().enumerate() {
            fixture.cluster.binary = fixture.installed(machine);
            let cluster = &mut fixture.cluster;
            sh(&format!("install -D {} {}", cluster.path(OLD).join(BINARY).display(), cluster.binary.display()))?;
            let address = format!("10.77.0.{}", 100 + index);
            if index == 0 {
                cluster.start_server()?;
            } else if SERVERS.contains(&machine) {
                fixture.joined.push(Server::join(cluster, machine, &address)?);
            } else {
                let host = cluster.network.host(test, machine, &address)?;
                cluster.join(&format!("{machine} {key_flag}"), host)?;
            }
        }
        fixture.cluster.wait_nodes_ready()?;
        Ok(fixture)
    }

    /// Runs nginx on `a` and an idle pod on `b`. Returns the hosts and curl arguments of two clients: an external
    /// one of the Ingress, and one of the Service on the other node.
    fn deploy(&self) -> Result<[(Host, String); 2]> {
        let cluster = &self.cluster;
        cluster.create(&web_server("a"))?;
        cluster.create(&[ingress("web", "/", json!({}))])?;
        self.run_pod("idle", "b")?;
        let service = cluster.kubectl(&["get", "service", "web", "-o", "jsonpath={.spec.clusterIP}"])?;
        let flags = format!("-m 10 --fail-early --rate {REQUESTS_PER_SECOND}/s -H Host:web.test -H Connection:close");
        let url = |address: &str| format!("{flags} 'http://{address}/?[1-{REQUESTS_PER_SECOND}]'");
        let clients =
            [(cluster.client_host.clone(), url(&self.host("a").address)), (self.host("b").clone(), url(&service))];
        for (host, url) in &clients {
            cluster.wait("response of the application", DEADLINE, || host.curl(url).map(Some))?;
        }
        Ok(clients)
    }

    /// The pod tolerates every taint, so that it stays while its agent is off.
    fn run_pod(&self, name: &str, node: &str) -> Result<()> {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "tolerations": [{"operator": "Exists"}],
                "containers": [{"name": "c", "image": "busybox:latest", "command": ["sleep", "1000000"]}]}});
        self.cluster.create(&[pod]).map(drop)
    }

    fn containers(&self) -> Result<String> {
        Ok(self.cluster.pods_ready("app", AGENTS.len(), DEADLINE)?.iter().map(pod_identity).collect())
    }

    fn check_running(&self, machine: &str, release: &str) -> Result<()> {
        let running = self.compare(&format!("/proc/{}/exe", self.pid(machine)?), release);
        running.with_context(|| format!("{machine} does not run the release {release}"))
    }

    fn compare(&self, file: &str, release: &str) -> Result<()> {
        sh(&format!("cmp --silent {file} {}", self.cluster.path(release).join(BINARY).display()))
    }

    fn installed(&self, machine: &str) -> PathBuf {
        self.cluster.path(&format!("{machine}-bin/minik8s"))
    }

    fn host(&self, machine: &str) -> &Host {
        let server = self.joined.iter().find(|server| server.name == machine).map(|server| &server.host);
        let agent = self.cluster.workers.iter().find(|worker| worker.name == machine).map(|worker| &worker.host);
        server.or(agent).unwrap_or(&self.cluster.server_host)
    }

    fn print_logs(&self) {
        let line = format!("tail -n {LOG_LINES} {}/*.log", self.cluster.dir.path().display());
        eprintln!("{}", self.cluster.client_host.sh(&line).unwrap_or_default());
    }
}

impl UpgradeCommand {
    pub fn succeeds(self) -> Result<()> {
        self.exits_with(0).map(drop)
    }

    /// Returns what the command printed, if it succeeds.
    pub fn output(self) -> Result<String> {
        self.exits_with(0)
    }

    pub fn fails_with(self, expected: &str) -> Result<()> {
        ensure!(self.exits_with(1)?.contains(expected), "the command did not print {expected:?}");
        Ok(())
    }

    fn exits_with(mut self, code: i32) -> Result<String> {
        let status = wait("exit of the command", DEADLINE, || Ok(self.process.0.try_wait()?))?;
        let output = fs::read_to_string(&self.log)?;
        println!("{output}");
        ensure!(status.code() == Some(code), "the command ended with {status}, not {code}");
        Ok(output)
    }
}
