//! Clusters whose machines all get new addresses at once. No flag names a machine's own address.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    api::items,
    cluster::condition,
    host::{Host, Running},
    wait::seconds,
};
use serde_json::Value;

const IPV6_FLAGS: &str = "--cluster-cidr fd00:10:244::/56 --service-cidr fd00:10:96::/112";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Server,
    ServerWithNode,
    Agent,
}

struct Machine {
    /// Names its host, node, data directory and log.
    name: &'static str,
    role: Role,
    host: Host,
    /// `--join` and `--token`, for its next start.
    join_flags: String,
    process: Option<Running>,
}

/// The machines of one cluster. The first is a server.
struct Site {
    machines: Vec<Machine>,
    is_ipv6: bool,
    /// Only provides the network and a directory.
    cluster: Cluster,
}

impl Site {
    /// Starts the machines at 10.77.0.21 and the following addresses.
    fn start(test: &str, is_ipv6: bool, machines: &[(&'static str, Role)]) -> Result<Site> {
        let mut cluster = Cluster::start(test, &[])?;
        cluster.kill_server()?;
        let mut site = Site { machines: Vec::new(), is_ipv6, cluster };
        for (index, &(name, role)) in machines.iter().enumerate() {
            let host = site.cluster.network.host(test, name, &format!("10.77.0.{}", 21 + index))?;
            if is_ipv6 {
                host.enable_v6()?;
            }
            let mut join_flags = String::new();
            if let Some(first) = site.machines.first() {
                let file = if role == Role::Agent { "token" } else { "server-token" };
                let token = fs::read_to_string(site.cluster.path(first.name).join(file))?;
                join_flags = format!("--join {} --token {token}", site.url(first));
            }
            site.machines.push(Machine { name, role, host, join_flags, process: None });
            site.boot(index)?;
            site.wait_until_converged()?;
        }
        site.wait_for_hints()?;
        Ok(site)
    }

    /// Starts a machine's process, with an empty log.
    fn boot(&mut self, index: usize) -> Result<()> {
        let Machine { name, role, host, join_flags, .. } = &self.machines[index];
        let dir = self.cluster.path(name).display().to_string();
        let node = format!("--node-name {name} --run-dir {dir}-run");
        let networks = if self.is_ipv6 { IPV6_FLAGS } else { "" };
        let command = match role {
            Role::Server => format!("server {networks}"),
            Role::ServerWithNode => format!("server {networks} --node {node}"),
            Role::Agent => format!("agent {node}"),
        };
        let line = format!("{command} --data-dir {dir} {join_flags}");
        fs::write(format!("{dir}.log"), "")?;
        let process = self.cluster.spawn(host, name, &Vec::from_iter(line.split_whitespace()))?;
        self.machines[index].process = Some(Running(process));
        Ok(())
    }

    fn boot_all(&mut self) -> Result<()> {
        (0..self.machines.len()).try_for_each(|index| self.boot(index))
    }

    fn cut_power(&mut self) {
        for machine in &mut self.machines {
            machine.process = None;
        }
    }

    fn renumber(&mut self, addresses: &[&str]) -> Result<()> {
        for (machine, address) in self.machines.iter_mut().zip(addresses) {
            self.cluster.network.move_host(machine.name, &mut machine.host, address)?;
            if self.is_ipv6 {
                machine.host.enable_v6()?;
            }
        }
        Ok(())
    }

    fn ip(&self, machine: &Machine) -> String {
        if self.is_ipv6 { machine.host.address_v6() } else { machine.host.address.clone() }
    }

    fn url(&self, machine: &Machine) -> String {
        let ip = self.ip(machine);
        if self.is_ipv6 { format!("https://[{ip}]:6443") } else { format!("https://{ip}:6443") }
    }

    fn servers(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.role != Role::Agent)
    }

    fn nodes(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.role != Role::Server)
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.cluster.path(&format!("{name}.log"))).unwrap_or_default()
    }

    /// Requests a path on a server's host, with the kubeconfig in the data directory `name`.
    fn get_raw(&self, host: &Host, name: &str, path: &str) -> Result<String> {
        let dir = self.cluster.path(name).display().to_string();
        host.sh(&format!(
            "HOME={dir}-home kubectl --kubeconfig {dir}/kubeconfig.yaml --request-timeout=5s get --raw {path}"
        ))
    }

    fn get(&self, path: &str) -> Result<Value> {
        let first = &self.machines[0];
        Ok(serde_json::from_str(&self.get_raw(&first.host, first.name, path)?)?)
    }

    fn wait(&self, description: &str, check: impl Fn() -> Result<()>) -> Result<()> {
        e2e::wait(description, seconds(90), || check().map(Some)).inspect_err(|_| {
            for machine in &self.machines {
                eprintln!("---- {}.log\n{}", machine.name, self.log(machine.name));
            }
        })
    }

    /// Waits until each agent has stored how to find every server.
    fn wait_for_hints(&self) -> Result<()> {
        self.wait("hints", || {
            for agent in self.machines.iter().filter(|machine| machine.role == Role::Agent) {
                let hints = fs::read_to_string(self.cluster.path(agent.name).join("agent/server-hints"))?;
                ensure!(hints.split(',').count() == self.servers().count(), "{hints}");
            }
            Ok(())
        })
    }

    /// Waits until the members, the API's endpoints and the Nodes have the machines' addresses, and respond there.
    fn wait_until_converged(&self) -> Result<()> {
        self.wait("cluster at its addresses", || {
            for server in self.servers() {
                self.check_members(server)?;
            }
            let slice = self.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes")?;
            let endpoints = texts(items(&slice["endpoints"]).iter().map(|endpoint| &endpoint["addresses"][0]));
            ensure!(endpoints == BTreeSet::from_iter(self.servers().map(|server| self.ip(server))), "{slice}");
            for machine in self.nodes() {
                let path = format!("/api/v1/nodes/{}", machine.name);
                let node = self.get(&path)?;
                let has_ip = node["status"]["addresses"][0]["address"] == self.ip(machine);
                ensure!(has_ip && condition(&node, "Ready") == "True", "{node}");
                self.get_raw(&self.machines[0].host, self.machines[0].name, &format!("{path}/proxy/healthz"))?;
            }
            Ok(())
        })
    }

    fn check_members(&self, server: &Machine) -> Result<()> {
        let status: Value = serde_json::from_str(&self.get_raw(&server.host, server.name, "/minik8s/v1/status")?)?;
        let members = items(&status["members"]);
        let is_settled =
            |member: &Value| member["voter"] == true && member["reachable"] == true && member["storedURL"].is_null();
        let expected = BTreeSet::from_iter(self.servers().map(|server| self.url(server)));
        ensure!(
            status["ready"] == true && members.len() == expected.len() && members.iter().all(is_settled),
            "{status}"
        );
        ensure!(texts(members.iter().map(|member| &member["url"])) == expected, "{status}");
        Ok(())
    }

    /// Waits until each node routes the pods of the others to their addresses.
    fn wait_for_pod_routes(&self) -> Result<()> {
        self.wait("pod routes", || {
            for to in self.nodes() {
                let node = self.get(&format!("/api/v1/nodes/{}", to.name))?;
                let cidr = node["spec"]["podCIDR"].as_str().context("the node has no pod CIDR")?;
                for from in self.nodes().filter(|from| from.name != to.name) {
                    let route = from.host.sh(&format!("ip route get {}", cidr.replace(".0/24", ".9")))?;
                    ensure!(route.contains(&format!("via {} ", to.host.address)), "{}: {route}", from.name);
                }
            }
            Ok(())
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.cut_power();
        let binary = self.cluster.binary.display();
        for machine in self.nodes() {
            let dir = self.cluster.path(machine.name);
            let _ = machine.host.sh(&format!("{binary} uninstall --yes --force --data-dir {}", dir.display()));
        }
    }
}

fn texts<'a>(values: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
    values.filter_map(Value::as_str).map(str::to_owned).collect()
}

const THREE_SERVERS_AND_AN_AGENT: [(&str, Role); 4] =
    [("s1", Role::Server), ("s2", Role::Server), ("s3", Role::Server), ("a", Role::Agent)];

#[test]
fn cluster_returns_after_all_machines_get_new_addresses() -> Result<()> {
    let mut site = Site::start("renumber", false, &THREE_SERVERS_AND_AN_AGENT)?;
    site.cut_power();
    site.renumber(&["10.78.0.31", "10.78.0.32", "10.78.0.33", "10.78.0.34"])?;
    site.boot_all()?;
    site.wait_until_converged()
}

/// The second tier.
mod long {
    use super::*;

    #[test]
    fn servers_with_nodes_swap_addresses_and_move_while_they_run() -> Result<()> {
        let server = Role::ServerWithNode;
        let mut site =
            Site::start("swap", false, &[("s1", server), ("s2", server), ("s3", server), ("a", Role::Agent)])?;
        site.cut_power();
        site.renumber(&["10.77.0.22", "10.77.0.21", "10.77.0.24", "10.77.0.23"])?;
        site.boot_all()?;
        site.wait_until_converged()?;
        site.wait_for_pod_routes()?;

        site.renumber(&["10.77.0.31", "10.77.0.32", "10.77.0.33", "10.77.0.34"])?;
        site.wait_until_converged()?;
        site.wait_for_pod_routes()
    }

    #[test]
    fn join_address_without_a_token_connects_separate_networks() -> Result<()> {
        let mut site = Site::start("apart", false, &THREE_SERVERS_AND_AN_AGENT)?;
        site.cluster.network.route()?;
        site.cut_power();
        site.renumber(&["10.77.0.31", "10.78.0.32", "10.77.0.33", "10.78.0.34"])?;
        let join_flags = format!("--join {}", site.url(&site.machines[1]));
        for machine in &mut site.machines {
            // The test has only two subnets.
            let chain = "chain in { type filter hook input priority 0; udp dport 6443 drop; }";
            machine.host.sh(&format!("nft 'table inet apart {{ {chain}; }}'"))?;
            machine.join_flags.clone_from(&join_flags);
        }
        site.boot_all()?;
        site.wait_until_converged()
    }

    #[test]
    fn agent_follows_its_only_server_over_ipv6() -> Result<()> {
        let mut site = Site::start("renumber6", true, &[("s1", Role::Server), ("a", Role::Agent)])?;
        site.renumber(&["10.77.0.31"])?;
        site.wait_until_converged()?;
        // The Node changes only if the agent has found the server.
        site.renumber(&["10.77.0.41", "10.77.0.42"])?;
        site.wait_until_converged()
    }

    #[test]
    fn clone_of_the_only_server_attracts_no_agent() -> Result<()> {
        let mut site = Site::start("lan-clone", false, &[("s1", Role::Server), ("a", Role::Agent)])?;
        site.cut_power();
        let clone = site.cluster.network.host("lan-clone", "clone", "10.77.0.50")?;
        let dir = site.cluster.path("clone").display().to_string();
        clone.sh(&format!("cp -a {} {dir}", site.cluster.path("s1").display()))?;
        let _clone = Running(site.cluster.spawn(&clone, "clone", &["server", "--data-dir", &dir])?);
        site.wait("ready clone", || site.get_raw(&clone, "clone", "/readyz").map(drop))?;

        site.renumber(&["10.77.0.31", "10.77.0.32"])?;
        site.boot(1)?;
        site.wait("search of the agent", || {
            ensure!(site.log("a").contains("failed to join the cluster"));
            Ok(())
        })?;
        site.boot(0)?;
        site.wait_until_converged()?;
        let node = site.get_raw(&clone, "clone", "/api/v1/nodes/a")?;
        ensure!(!node.contains("10.77.0.32") && !site.log("a").contains("10.77.0.50"), "{node}");
        Ok(())
    }

    #[test]
    fn server_rejoins_one_that_was_recovered_at_a_new_address() -> Result<()> {
        let mut site = Site::start("rejoin", false, &[("s1", Role::Server), ("s2", Role::Server)])?;
        site.cut_power();
        site.renumber(&["10.77.0.31", "10.77.0.32"])?;
        let recover = format!("{} server recover --force", site.cluster.binary.display());
        let output =
            site.machines[0].host.sh(&format!("{recover} --data-dir {}", site.cluster.path("s1").display()))?;
        ensure!(output.contains("install --join"), "{output}");
        site.machines[1].join_flags = format!("--join {}", site.url(&site.machines[0]));
        site.boot_all()?;
        site.wait_until_converged()
    }
}
