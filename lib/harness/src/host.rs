//! Simulated hosts. Each is a network namespace, connected by a veth pair to a bridge in a separate namespace.

use std::{
    fs::File,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use anyhow::{Context, Result, bail};

use crate::tools;

/// The bridge namespace and its hosts. Dropping it deletes them all.
pub struct Network {
    name: String,
    hosts: Vec<String>,
    /// Tests run side by side. This makes a test wait for another that has the same name, as in a second checkout.
    _name_lock: File,
}

impl Network {
    /// Creates the bridges of two subnets in a namespace named after the test.
    pub fn new(name: &str) -> Result<Network> {
        let lock_path = format!("/run/m8s-{name}.lock");
        let name_lock = File::create(&lock_path).with_context(|| format!("create {lock_path}, which needs root"))?;
        name_lock.lock()?;
        let network = Network { name: format!("m8s-{name}-sw"), hosts: Vec::new(), _name_lock: name_lock };
        // An aborted run may have left the namespace behind.
        let _ = delete(&network.name);
        sh(&format!("ip netns add {}", network.name))?;
        // Without a fixed MAC address a bridge uses that of a port, and changes it when the port is removed.
        let bridges = "for n in 77 78; do ip link add br$n address 02:00:00:00:00:$n up type bridge || exit; done";
        network.router().sh(&format!("ip link set lo up && {bridges}"))?;
        Ok(network)
    }

    /// The namespace of the bridges.
    pub fn router(&self) -> Host {
        Host { netns: self.name.clone(), address: "10.77.0.254".to_owned() }
    }

    /// Enables IPv4 and IPv6 routing between the two subnets.
    pub fn route(&self) -> Result<()> {
        let line = "set -e; sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
            for n in 77 78; do ip addr add 10.$n.0.254/24 dev br$n; ip addr add fd$n::fe/64 dev br$n nodad; done";
        self.router().sh(line).map(drop)
    }

    /// Adds a host with an address in 10.77.0.0/24 or 10.78.0.0/24.
    pub fn host(&mut self, test: &str, name: &str, address: &str) -> Result<Host> {
        let mut host = Host { netns: format!("m8s-{test}-{name}"), address: address.to_owned() };
        let _ = delete(&host.netns);
        self.hosts.push(host.netns.clone());
        let port = format!("p-{name}");
        sh(&format!(
            "set -e; n={ns}; s={switch}
             ip netns add $n; ip -n $n link set lo up
             ip -n $s link add {port} type veth peer name eth0 netns $n
             ip -n $n link set eth0 up",
            ns = host.netns,
            switch = self.name,
        ))?;
        self.move_host(name, &mut host, address).map(|()| host)
    }

    /// Replaces a host's addresses with `address`, and attaches it to that subnet's bridge.
    pub fn move_host(&self, name: &str, host: &mut Host, address: &str) -> Result<()> {
        address.clone_into(&mut host.address);
        sh(&format!(
            "set -e; ip -n {switch} link set p-{name} master br{subnet} up; ip -n {ns} addr flush dev eth0 scope global
             ip -n {ns} addr add {address}/24 dev eth0; ip -n {ns} route add default via 10.{subnet}.0.254",
            ns = host.netns,
            switch = self.name,
            subnet = host.subnet(),
        ))
    }

    /// Sets a host's bridge port `up` or `down`.
    pub fn set_link(&self, name: &str, state: &str) -> Result<()> {
        sh(&format!("ip -n {} link set p-{name} {state}", self.name))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for netns in self.hosts.iter().chain([&self.name]) {
            let _ = delete(netns);
        }
    }
}

/// Kills every process in a namespace, then deletes it.
fn delete(netns: &str) -> Result<()> {
    sh(&format!(
        "for p in $(ip netns pids {netns} 2>/dev/null); do kill -KILL $p 2>/dev/null || true; done; ip netns del {netns} 2>/dev/null"
    ))
}

#[derive(Clone, Debug)]
pub struct Host {
    pub netns: String,
    pub address: String,
}

impl Host {
    /// Builds a command that runs on the host. Uses `nsenter`, because `ip netns exec` would hide the cgroups.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/var/run/netns/{}", self.netns)).arg(program);
        command.env("PATH", tools::search_path()).stdin(Stdio::null());
        command
    }

    /// Runs a shell command and returns its output.
    pub fn sh(&self, line: &str) -> Result<String> {
        stdout_of(self.command("sh").args(["-c", line]).output().context("run nsenter")?, line)
    }

    /// Returns the IPv6 address that [`enable_v6`](Host::enable_v6) assigns: `fd77::11` for `10.77.0.11`.
    pub fn address_v6(&self) -> String {
        let number = self.address.rsplit('.').next().unwrap_or_default();
        format!("fd{}::{number}", self.subnet())
    }

    /// The subnet's number: 77 or 78.
    fn subnet(&self) -> &str {
        self.address.split('.').nth(1).unwrap_or_default()
    }

    pub fn enable_v6(&self) -> Result<()> {
        let (address, link) = (self.address_v6(), self.subnet());
        self.sh(&format!("ip addr add {address}/64 dev eth0 nodad && ip -6 route replace default via fd{link}::fe"))
            .map(drop)
    }

    /// Fetches a URL with curl, with a two-second timeout. `url` goes to a shell, so it may include curl flags.
    pub fn curl(&self, url: &str) -> Result<String> {
        self.sh(&format!("curl -sS --fail -m 2 {url}"))
    }

    /// Blocks inbound connections to the kubelet port, as NAT or a firewall would.
    pub fn block_kubelet_port(&self) -> Result<()> {
        let chain = "chain in { type filter hook input priority 0; iifname != lo tcp dport 10250 drop; }";
        self.sh(&format!("nft 'table inet shield {{ {chain}; }}'")).map(drop)
    }
}

pub fn sh(line: &str) -> Result<()> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).env("PATH", tools::search_path()).stdin(Stdio::null());
    stdout_of(command.output().context("run sh")?, line).map(drop)
}

/// Returns a command's standard output, or an error with its output if it failed.
pub fn stdout_of(output: Output, description: &str) -> Result<String> {
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    bail!("{description}: {}\n{}{}", output.status, stdout, String::from_utf8_lossy(&output.stderr))
}

/// A process that is killed on drop, including when its test fails.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Finds the binary under test: `MINIK8S_BIN`, or the one that `cargo build` put next to this test.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("MINIK8S_BIN") {
        return Ok(path.into());
    }
    built("minik8s").context("minik8s binary not found: run `cargo build` first, or set MINIK8S_BIN")
}

/// Finds an example of the workspace that was built together with this test.
pub fn example(name: &str) -> Result<PathBuf> {
    built(&format!("examples/{name}")).with_context(|| format!("example {name} not found: run `make test-build` first"))
}

/// Cargo keeps tests somewhere below the directory of its other outputs.
fn built(output: &str) -> Option<PathBuf> {
    let test_binary = std::env::current_exe().ok()?;
    test_binary.ancestors().map(|dir| dir.join(output)).find(|path| path.is_file())
}
