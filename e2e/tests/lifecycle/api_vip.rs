//! `--api-vip`: kubectl keeps working through the virtual IP, however its holder is lost.

use std::{fs, time::Instant};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Host, Running, sh},
    wait::{seconds, wait},
};

const VIP: &str = "10.77.0.100";
const URL: &str = "https://10.77.0.100:6443";

/// Three servers without nodes, as a cluster of their own on the hosts' subnet.
struct Servers {
    processes: [Option<Running>; 3],
    hosts: Vec<Host>,
    vip: &'static str,
    flags: &'static str,
    cluster: Cluster,
}

impl Servers {
    fn start(test: &str, vip: &'static str, url: &str, flags: &'static str) -> Result<Servers> {
        let mut cluster = Cluster::start(test, &[])?;
        cluster.stop_server()?;
        let hosts = (0..3).map(|i| cluster.network.host(test, &format!("s{i}"), &format!("10.77.0.2{i}")));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        hosts.iter().chain([&cluster.client_host]).try_for_each(Host::enable_v6)?;
        let mut servers = Servers { processes: Default::default(), hosts, vip, flags, cluster };
        servers.spawn(0, "")?;
        servers.wait_for_voters(1)?;
        let join = format!("--join {url} --token-file {}", servers.cluster.path("s0/server-token").display());
        for index in [1, 2] {
            servers.spawn(index, &join)?;
            servers.wait_for_voters(index + 1)?;
        }
        let kubeconfig = minik8s(&servers.cluster, &servers.hosts[0], "kubeconfig --data-dir s0")?;
        ensure!(kubeconfig.contains(url), "the printed kubeconfig lacks {url}");
        fs::write(servers.cluster.kubeconfig(), kubeconfig)?;
        Ok(servers)
    }

    fn spawn(&mut self, index: usize, join: &str) -> Result<()> {
        let name = format!("s{index}");
        let data = self.cluster.path(&name);
        let line = format!("server --data-dir {} --api-vip {} {} {join}", data.display(), self.vip, self.flags);
        let args: Vec<&str> = line.split_whitespace().collect();
        self.processes[index] = Some(Running(self.cluster.spawn(&self.hosts[index], &name, &args)?));
        Ok(())
    }

    /// Waits until that many servers vote and are candidates, and checks that none advertises the virtual IP.
    fn wait_for_voters(&self, count: usize) -> Result<()> {
        wait(&format!("{count} voters"), seconds(90), || {
            let status = minik8s(&self.cluster, &self.hosts[0], "status --json --data-dir s0")?;
            let status: serde_json::Value = serde_json::from_str(&status)?;
            let members = status["members"].as_array().context("no members")?;
            ensure!(members.iter().all(|member| !member["url"].to_string().contains(self.vip)), "{status}");
            let voters = members.iter().filter(|it| it["voter"] == true && it["apiVIPs"][0]["ip"] == self.vip);
            ensure!(voters.count() == count, "{status}");
            Ok(Some(()))
        })
    }

    /// Waits until exactly one host has the address, and not `former`.
    fn holder_other_than(&self, former: Option<usize>) -> Result<usize> {
        wait("single holder", seconds(30), || {
            let holders = self.holders()?;
            ensure!(holders.len() == 1 && Some(holders[0]) != former, "held by {holders:?}");
            Ok(Some(holders[0]))
        })
    }

    fn holders(&self) -> Result<Vec<usize>> {
        let addresses = self.hosts.iter().map(|host| host.sh("ip -o address")).collect::<Result<Vec<_>>>()?;
        Ok((0..3).filter(|index| addresses[*index].contains(&format!(" {}/", self.vip))).collect())
    }

    fn signal(&self, index: usize, signal: &str) -> Result<()> {
        sh(&format!("kill -{signal} {}", self.processes[index].as_ref().context("not running")?.0.id()))
    }

    /// Waits until a linearizable read succeeds through the virtual IP.
    fn wait_for_kubectl(&self) -> Result<()> {
        wait("response through the virtual IP", seconds(60), || {
            self.cluster.kubectl(&["--request-timeout=1s", "get", "namespace", "default"]).map(|_| Some(()))
        })
    }

    /// Applies a fault to the holder, and returns that server once another has taken over.
    fn fail_over(&self, name: &str, fault: impl Fn(usize) -> Result<()>) -> Result<usize> {
        self.wait_for_voters(3)?;
        self.wait_for_kubectl()?;
        let holder = self.holder_other_than(None)?;
        let start = Instant::now();
        fault(holder)?;
        self.wait_for_kubectl()?;
        println!("{}, {name}: kubectl works after {:.1?}", self.vip, start.elapsed());
        self.holder_other_than(Some(holder))?;
        // A new client must not be drawn to the former holder either.
        self.cluster.client_host.sh("ip neighbour flush dev eth0")?;
        self.wait_for_kubectl().map(|()| holder)
    }
}

/// Runs a command in the cluster's directory.
fn minik8s(cluster: &Cluster, host: &Host, args: &str) -> Result<String> {
    host.sh(&format!("cd {} && timeout 60 {} {args}", cluster.dir.path().display(), cluster.binary.display()))
}

fn survives_every_loss_of_the_holder(mut servers: Servers) -> Result<()> {
    // The first holder is also the Raft leader, which is the slowest case.
    for signal in ["KILL", "KILL", "TERM"] {
        let lost = servers.fail_over(&format!("SIG{signal}"), |holder| servers.signal(holder, signal))?;
        let mut process = servers.processes[lost].take().context("not running")?;
        let exit = wait("exit", seconds(30), || Ok(process.0.try_wait()?))?;
        ensure!(exit.success() == (signal == "TERM"), "{exit} after SIG{signal}");
        servers.spawn(lost, "")?;
    }
    let stopped = servers.fail_over("SIGSTOP", |holder| servers.signal(holder, "STOP"))?;
    servers.signal(stopped, "CONT")?;

    // The holder still reaches the client and takes part in the election, but cannot replicate.
    let rules = "ip saddr 10.77.0.20-10.77.0.22 iifname eth0 drop; ip6 saddr fd77::20-fd77::22 iifname eth0 drop";
    let isolate = format!("nft 'table inet cut {{ chain in {{ type filter hook input priority 0; {rules}; }}; }}'");
    let isolated = servers.fail_over("no quorum", |holder| servers.hosts[holder].sh(&isolate).map(drop))?;

    let holder = servers.holder_other_than(Some(isolated))?;
    servers.processes[(0..3).find(|index| ![isolated, holder].contains(index)).context("a third server")?] = None;
    wait("release by a cluster without quorum", seconds(30), || Ok(servers.holders()?.is_empty().then_some(())))?;
    servers.hosts[isolated].sh("nft delete table inet cut")?;
    servers.wait_for_kubectl()
}

#[test]
fn kubectl_fails_over_with_ipv4() -> Result<()> {
    survives_every_loss_of_the_holder(Servers::start("vip-4", VIP, URL, "")?)
}

#[test]
fn kubectl_fails_over_with_ipv6() -> Result<()> {
    let flags = "--cluster-cidr fd00:10:244::/56 --service-cidr fd00:10:96::/112";
    survives_every_loss_of_the_holder(Servers::start("vip-6", "fd77::100", "https://[fd77::100]:6443", flags)?)
}

#[test]
fn agent_on_the_holder_joins_through_the_address_without_adopting_it() -> Result<()> {
    let mut cluster = Cluster::start_with_server_flags("vip-node", &[], &["--api-vip", VIP])?;
    let host = cluster.server_host.clone();
    let status = cluster.wait("holder", seconds(30), || {
        let status = minik8s(&cluster, &host, "status --data-dir m")?;
        Ok(status.contains(" at https://10.77.0.1:6443").then_some(status))
    })?;
    ensure!(status.contains(&format!("minik8s server --join {URL} ")), "{status}");
    let command = minik8s(&cluster, &host, "token create --print-join-command --data-dir m")?;
    ensure!(command.starts_with(&format!("minik8s agent --join {URL} ")), "the join command lacks {URL}");

    // Registers the worker for cleanup. The agent that follows has no `--node-ip`.
    cluster.join("a", host.clone())?;
    cluster.kill_agent(0)?;
    let dir = cluster.dir.path().display();
    let line = format!("{command} --node-name a --data-dir {dir}/a --run-dir {dir}/a-run");
    let _agent = Running(cluster.spawn(&host, "a", &line.split_whitespace().skip(1).collect::<Vec<_>>())?);
    cluster.wait_nodes_ready()?;
    let addresses = cluster.get("node a")?[0]["status"]["addresses"].to_string();
    ensure!(addresses.contains("\"10.77.0.1\"") && !addresses.contains(VIP), "{addresses}");
    Ok(())
}

#[test]
fn unusable_address_is_refused_before_anything_is_created() -> Result<()> {
    let cluster = Cluster::start("vip-flags", &[])?;
    for (vip, expected) in [
        ("10.77.0.200", "already an address of this machine"),
        ("10.77.0.255", "broadcast address"),
        ("10.78.0.100", "not in the subnet"),
        ("10.77.0.100 --advertise-address 10.77.0.100", "moves between servers"),
        ("10.77.0.100,10.77.0.101", "invalid value"),
    ] {
        let result = minik8s(&cluster, &cluster.client_host, &format!("server --data-dir new --api-vip {vip}"));
        let error = result.err().context("the server started")?.to_string();
        ensure!(error.contains(expected) && !cluster.path("new").exists(), "{error}");
    }
    Ok(())
}
