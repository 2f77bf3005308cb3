//! The address that a server advertises, on machines with several networks.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    host::{Host, Running},
    wait::seconds,
};

/// Vagrant gives every machine this address, and the default route with it.
const ADD_NAT: &str = "ip link add nat0 up type veth peer name nat1; ip link set nat1 up
    ip addr add 10.0.2.15/24 dev nat0; ip route replace default via 10.0.2.2";
const ADD_VPN: &str = "ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up
    ip addr add 100.64.0.5/32 dev vpn0; ip route add default dev vpn0 table 52; ip rule add pref 5270 lookup 52";
const ADDRESSES: &str = "kubectl get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[0]}; echo
    kubectl get node own -o jsonpath={.status.addresses[0].address}";

/// A `server --node` that is a cluster of its own. `cluster` only provides the network.
struct Machine {
    server: Option<Running>,
    host: Host,
    cluster: Cluster,
}

impl Machine {
    fn new(test: &str) -> Result<Machine> {
        let mut cluster = Cluster::start(test, &[])?;
        cluster.kill_server()?;
        Ok(Machine { server: None, host: cluster.network.host(test, "own", "10.77.0.50")?, cluster })
    }

    /// Starts or restarts the server, and waits for its node.
    fn start(&mut self, flags: &str) -> Result<()> {
        self.server = None;
        let log = self.cluster.path("own.log");
        fs::write(&log, "")?;
        let dir = self.cluster.dir.path().display();
        let line = format!("server --node --node-name own --data-dir {dir}/own --run-dir {dir}/own-run {flags}");
        self.server = Some(Running(self.cluster.spawn(&self.host, "own", &Vec::from_iter(line.split_whitespace()))?));
        self.cluster.wait("a Ready node", seconds(90), || {
            let log = fs::read_to_string(&log)?;
            ensure!(log.contains("node own is Ready"), "{log}");
            Ok(Some(()))
        })
    }

    fn sh(&self, line: &str) -> Result<String> {
        let dir = self.cluster.dir.path().display();
        self.host.sh(&format!("set -ef; cd {dir}; export HOME=$PWD KUBECONFIG=own/kubeconfig.yaml; {line}"))
    }

    /// Waits for the endpoint of the API and the node IP.
    fn wait_for(&self, expected: &str) -> Result<()> {
        self.cluster.wait(expected, seconds(60), || {
            let found = self.sh(ADDRESSES)?.replace('\n', " ");
            ensure!(found == expected, "{found}");
            Ok(Some(()))
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.server = None;
        let _ = self.sh(&format!("{} uninstall --yes --force --data-dir own", self.cluster.binary.display()));
    }
}

#[test]
fn address_follows_the_node_flags_unless_the_cluster_had_another() -> Result<()> {
    let mut machine = Machine::new("nodeip")?;
    machine.sh(ADD_NAT)?;
    machine.start("--node-ip 10.77.0.50")?;
    machine.wait_for("10.77.0.50 10.77.0.50")?;

    // A data directory may lack the record of its address.
    machine.sh("rm own/address.json")?;
    machine.start("--node-ip 10.77.0.50")?;
    machine.wait_for("10.0.2.15 10.77.0.50")?;

    machine.start("--node-ip 10.77.0.50 --node-external-ip 198.51.100.7")?;
    machine.wait_for("198.51.100.7 10.77.0.50")?;
    machine.sh("kubectl --tls-server-name 198.51.100.7 get --raw /readyz").map(drop)
}

#[test]
fn restart_beside_a_vpn_keeps_the_address() -> Result<()> {
    let mut machine = Machine::new("vpnip")?;
    machine.start("")?;
    machine.sh(ADD_VPN)?;
    machine.start("")?;
    let log = fs::read_to_string(machine.cluster.path("own.log"))?;
    ensure!(log.contains("--join https://10.77.0.50:6443"), "{log}");
    machine.sh("ss -Hltn src 10.77.0.50:10250 | grep .")?;
    machine.wait_for("10.77.0.50 10.77.0.50")
}

#[test]
fn doctor_names_a_node_whose_pods_cannot_reach_the_api() -> Result<()> {
    let mut cluster = Cluster::start("noapi", &["a"])?;
    cluster.workers[0].host.sh("nft 'table ip wall { chain out { type filter hook output priority 0;
        ct original ip daddr 10.96.0.1 reject; }; }'")?;
    // A new agent probes at once.
    cluster.stop_agent(0)?;
    cluster.start_agent(0)?;
    let doctor = format!("{} doctor --kubeconfig {} || true", cluster.binary.display(), cluster.kubeconfig().display());
    let wait_for_finding = |is_expected: bool| {
        cluster.wait("the doctor", seconds(90), || {
            let report = cluster.client_host.sh(&doctor)?;
            ensure!(report.contains("the Service kubernetes at 10.96.0.1:443 fails") == is_expected, "{report}");
            Ok(Some(()))
        })
    };
    wait_for_finding(true)?;
    cluster.workers[0].host.sh("nft delete table ip wall")?;
    wait_for_finding(false)
}
