//! The pod network across two subnets: `a` and `b` share the server's subnet, and `c` is behind a router.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::IpFamilies, host::Host, wait::seconds};

use super::netns::{Netns, Outcome, cluster_ips, pod, service};

const NODES: [(&str, &str); 3] = [("a", "10.77.0.11"), ("b", "10.77.0.12"), ("c", "10.78.0.13")];

/// The rules of firewalld's default zone, plus the ports and sources that docs/install/requirements.md lists.
const FIREWALLD: &str = "table inet firewalld {
  chain filter_INPUT {
    type filter hook input priority filter + 10; policy accept
    ct state established,related accept; ct status dnat accept; ct state invalid drop; iifname lo accept
    ip saddr 10.244.0.0/16 accept; ip6 saddr fd00:10:244::/56 accept
    meta l4proto { icmp, ipv6-icmp } accept; tcp dport 10250 accept; udp dport 8472 accept
    reject with icmpx admin-prohibited
  }
  chain filter_FORWARD {
    type filter hook forward priority filter + 10; policy accept
    ct state established,related accept; ct status dnat accept; ct state invalid drop
    ip saddr 10.244.0.0/16 accept; ip6 saddr fd00:10:244::/56 accept
    reject with icmpx admin-prohibited
  }
}";

/// A default-drop firewall like that of ufw or Docker, with no rule for pods.
const STRICT: &str = "table inet strict {
  chain input {
    type filter hook input priority filter; policy drop
    ct state established,related accept; iifname lo accept; meta l4proto ipv6-icmp accept; udp dport 8472 accept
  }
  chain forward { type filter hook forward priority filter; policy drop; ip daddr 10.77.0.200 tcp dport 9090 drop; }
}";

/// Makes the router masquerade traffic from the subnet of `c`.
const MASQUERADE: &str = "table inet nat {
  chain out { type nat hook postrouting priority srcnat; iifname br78 masquerade; }
}";

/// One pod per node, named after it, and a Service for each.
struct Mesh {
    pods: Vec<Netns>,
    /// The IPv4 and IPv6 cluster IPs of each pod's Service.
    services: Vec<[IpAddr; 2]>,
    cluster: Cluster,
}

impl Mesh {
    /// `prepare` can configure the router and the hosts before the nodes join.
    fn start(test: &str, prepare: impl FnOnce(&Cluster, &[Host]) -> Result<()>) -> Result<Mesh> {
        let mut cluster = Cluster::start_with(test, &[], IpFamilies::Both)?;
        cluster.network.route()?;
        let hosts: Vec<Host> =
            NODES.iter().map(|(name, address)| cluster.network.host(test, name, address)).collect::<Result<_>>()?;
        hosts.iter().try_for_each(Host::enable_v6)?;
        prepare(&cluster, &hosts)?;
        NODES.iter().zip(hosts).try_for_each(|((name, _), host)| cluster.join(name, host))?;
        cluster.wait_nodes_ready()?;
        let pods = Netns::pods(&cluster, &NODES.map(|(name, _)| pod("default", name, name)))?;
        pods.iter().try_for_each(|pod| pod.serve(8080))?;
        cluster.create(&NODES.map(|(name, _)| service(name, name)))?;
        let services = cluster.get("services a b c")?.iter().map(cluster_ips).collect::<Result<_>>()?;
        let mesh = Mesh { pods, services, cluster };
        mesh.wait_connected().map(|()| mesh)
    }

    /// Waits until each pod reaches every other without SNAT, in both families, directly and through its Service, with
    /// small and large payloads. Also checks DNS and exec.
    fn wait_connected(&self) -> Result<()> {
        for (from, (to, service)) in self.pods.iter().flat_map(|from| self.destinations().map(move |to| (from, to))) {
            for family in [0, 1].into_iter().filter(|_| from.name != to.name) {
                let expected = Outcome::Responded(to.name.clone(), from.ips[family]);
                for address in [SocketAddr::new(to.ips[family], 8080), SocketAddr::new(service[family], 80)] {
                    self.cluster.wait(&format!("response to {} from {address}", from.name), seconds(30), || {
                        let outcomes = ["TCP", "UDP"].map(|protocol| from.probe(protocol, address));
                        ensure!(outcomes.iter().all(|outcome| *outcome == expected), "{outcomes:?}");
                        from.exchange_bulk(address).map(Some)
                    })?;
                }
            }
        }
        self.destinations().try_for_each(|(pod, service)| {
            let name = format!("{}.default.svc.cluster.local", pod.name);
            self.cluster.wait(&format!("address of {name}"), seconds(30), || {
                let output = self.cluster.kubectl(&["exec", &pod.name, "--", "nslookup", "-type=a", &name])?;
                Ok(output.contains(&service[0].to_string()).then_some(()))
            })
        })
    }

    fn destinations(&self) -> impl Iterator<Item = (&Netns, &[IpAddr; 2])> {
        self.pods.iter().zip(&self.services)
    }

    fn host(&self, node: usize) -> &Host {
        &self.cluster.workers[node].host
    }

    /// Whether a node tunnels packets for another node's pod, per IP family. Nodes are indexes into [`NODES`].
    fn is_tunnelled(&self, from: usize, to: usize) -> Result<[bool; 2]> {
        let route = |ip: IpAddr| self.host(from).sh(&format!("ip route get {ip}"));
        let [v4, v6] = self.pods[to].ips.map(route);
        Ok([v4?, v6?].map(|route| !route.contains(" dev eth0 ")))
    }
}

fn nft(host: &Host, rules: &str) -> Result<()> {
    host.sh(&format!("nft '{rules}'")).map(drop)
}

#[test]
fn only_cross_subnet_traffic_is_tunnelled() -> Result<()> {
    let mesh = Mesh::start("links", |_, _| Ok(()))?;
    for (from, to, expected) in [(0, 1, false), (1, 0, false), (0, 2, true), (2, 1, true)] {
        ensure!(mesh.is_tunnelled(from, to)? == [expected; 2], "{}", mesh.host(from).sh("ip route; ip -6 route")?);
    }
    Ok(())
}

#[test]
fn node_behind_nat_is_fully_connected() -> Result<()> {
    let mesh = Mesh::start("nat", |cluster, hosts| {
        nft(&cluster.network.router(), MASQUERADE)?;
        hosts[2].block_kubelet_port()
    })?;
    let external = Netns::host("x", &mesh.cluster.client_host)?;
    external.serve(8080)?;
    let outcome = mesh.pods[2].probe_with_long_timeout((external.ips[0], 8080).into());
    ensure!(
        outcome == Outcome::Responded("x".to_owned(), [10, 77, 0, 254].into()),
        "expected the router's address: {outcome:?}"
    );
    Ok(())
}

/// On a link with an MTU of 1280, subtracting the tunnel overhead would give pods less than 1280, at which the kernel
/// disables IPv6. So pods must still get 1280.
#[test]
fn pod_network_works_with_mtu_1280() -> Result<()> {
    let mesh = Mesh::start("mtu", |cluster, hosts| {
        let set_mtu = "for link in $(ip -o link | sed -En 's/^[0-9]+: (eth0|p-[a-z]+|br[0-9]+)[@:].*/\\1/p'); do
                        ip link set $link mtu 1280 || exit; done";
        let others = [&cluster.server_host, &cluster.client_host, cluster.registry.host(), &cluster.network.router()];
        hosts.iter().chain(others).try_for_each(|host| host.sh(set_mtu).map(drop))
    })?;
    let mtu = mesh.cluster.kubectl(&["exec", "c", "--", "cat", "/sys/class/net/eth0/mtu"])?;
    ensure!(mtu.trim() == "1280", "{mtu}");
    Ok(())
}

/// The node moves within its subnet, then behind the router, without an agent restart.
#[test]
fn pods_stay_reachable_when_node_ip_changes() -> Result<()> {
    let mut mesh = Mesh::start("moved", |_, _| Ok(()))?;
    for (address, is_behind_router) in [("10.77.0.22", false), ("10.78.0.22", true)] {
        let Cluster { network, workers, .. } = &mut mesh.cluster;
        network.move_host("b", &mut workers[1].host, address)?;
        workers[1].host.enable_v6()?;
        let expected = format!("{address} {} b", mesh.host(1).address_v6());
        mesh.cluster.wait(&format!("node at {expected}"), seconds(30), || {
            let actual = mesh.cluster.kubectl(&["get", "node", "b", "-o=jsonpath={.status.addresses[*].address}"])?;
            ensure!(actual == expected, "the addresses are {actual}");
            Ok(Some(()))
        })?;
        mesh.wait_connected()?;
        ensure!(
            (mesh.is_tunnelled(0, 1)?, mesh.is_tunnelled(2, 1)?) == ([is_behind_router; 2], [!is_behind_router; 2]),
            "at {address}"
        );
    }
    Ok(())
}

#[test]
fn rules_are_restored_after_flush() -> Result<()> {
    let mesh = Mesh::start("flushed", |_, _| Ok(()))?;
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: one-port},
        spec: {podSelector: {}, ingress: [{ports: [{port: 8080}, {port: 8080, protocol: UDP}]}]}}";
    mesh.cluster.apply(&format!("---\n{policy}"))?;
    mesh.pods[2].serve(9090)?;
    // The first pass flushes nothing: it waits for the policy to take effect.
    for line in ["true", "nft flush ruleset", "nft flush ruleset"] {
        (0..NODES.len()).try_for_each(|node| mesh.host(node).sh(line).map(drop))?;
        // The timeout is well below the node's periodic resync.
        mesh.cluster.wait("services and the policy", seconds(10), || {
            let reaches_service =
                |from: &Netns| matches!(from.probe("TCP", (mesh.services[2][0], 80).into()), Outcome::Responded(..));
            let times_out = |ip: &IpAddr| mesh.pods[0].probe("TCP", (*ip, 9090).into()) == Outcome::TimedOut;
            Ok((mesh.pods.iter().all(reaches_service) && mesh.pods[2].ips.iter().all(times_out)).then_some(()))
        })?;
        mesh.wait_connected()?;
    }
    Ok(())
}

#[test]
fn host_firewalls_pass_pod_traffic_and_keep_their_rules() -> Result<()> {
    let mesh = Mesh::start("firewalls", |_, hosts| {
        hosts.iter().zip([STRICT, FIREWALLD, STRICT]).try_for_each(|(host, rules)| nft(host, rules))?;
        nft(&hosts[2], FIREWALLD)
    })?;
    let external = Netns::host("x", &mesh.cluster.client_host)?;
    external.serve(9090)?;
    let address = (external.ips[0], 9090).into();
    // Only the `STRICT` firewall of `a` has a rule that drops traffic to this address and port.
    let outcomes = [mesh.pods[0].probe("TCP", address), mesh.pods[1].probe_with_long_timeout(address)];
    ensure!(matches!(outcomes, [Outcome::TimedOut, Outcome::Responded(..)]), "{outcomes:?}");
    Ok(())
}

#[test]
fn pod_traffic_recovers_from_address_conflict() -> Result<()> {
    let mesh = Mesh::start("conflict", |_, _| Ok(()))?;
    let (client_host, [a, b, _]) = (&mesh.cluster.client_host, [0, 1, 2].map(|node| mesh.host(node)));
    let external = Netns::host("x", client_host)?;
    external.serve(8080)?;
    // A gratuitous ARP gets no reply, which arping reports as a failure, so check its output instead of its exit code.
    let announce = |ip: &str| format!("busybox arping -Uc1 -w1 -I eth0 {ip} | grep 'Sent 1 probe'");
    let claim = |ip: &str| client_host.sh(&format!("ip addr add {ip}/32 dev eth0 && {}", announce(ip)));
    // Pod IPs are routed through their node, so claiming one has no effect.
    claim(&mesh.pods[1].ips[0].to_string())?;
    let outcome = mesh.pods[0].probe_with_long_timeout((mesh.pods[1].ips[0], 8080).into());
    ensure!(outcome == Outcome::Responded("b".to_owned(), mesh.pods[0].ips[0]), "{outcome:?}");

    // Take over a node's address, then release it. The others must resolve it again, which these settings speed up.
    let (external_link, fast_expiry) =
        (client_host.sh("ip -br link show eth0")?, "base_reachable_time_ms=1000 delay_first_probe_time=1 locktime=0");
    for (host, link) in [(a, "eth0"), (&mesh.cluster.server_host, "eth0"), (&mesh.cluster.network.router(), "br77")] {
        host.sh(&format!(
            "for it in {fast_expiry} retrans_time_ms=100; do sysctl -qw net.ipv4.neigh.{link}.$it; done"
        ))?;
    }
    claim(&b.address)?;
    mesh.cluster.wait("poisoned neighbor entry", seconds(10), || {
        let neighbor_entry = a.sh(&format!("ip neigh show {}", b.address))?;
        Ok(external_link.split_whitespace().nth(2).filter(|mac| neighbor_entry.contains(mac)).map(drop))
    })?;
    client_host.sh(&format!("ip addr del {}/32 dev eth0", b.address))?;
    mesh.wait_connected()
}

/// The node's uplink is a port of a bridge, as on hypervisor hosts. If bridged traffic passes through iptables, the
/// node logs which sysctl to change.
#[test]
fn node_ports_work_with_a_bridged_uplink() -> Result<()> {
    let bridge_uplink = |host: &Host| {
        let (v4, v6) = (&host.address, host.address_v6());
        host.sh(&format!(
            "set -e; ip link add out up type bridge; ip addr flush dev eth0 scope global; ip link set eth0 master out
             ip addr add {v4}/24 dev out; ip route add default via 10.77.0.254
             ip addr add {v6}/64 dev out nodad; ip route replace ::/0 via fd77::fe dev out
             sysctl -qwe net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1"
        ))
    };
    let mesh = Mesh::start("bridged", |_, hosts| bridge_uplink(&hosts[0]).map(drop))?;
    for rules in ["iptables", "ip6tables"].into_iter().filter(|_| Path::new("/proc/sys/net/bridge").exists()) {
        let advice = format!("sysctl net.bridge.bridge-nf-call-{rules}=0");
        let is_logged =
            |node: &str| Ok(fs::read_to_string(mesh.cluster.path(&format!("{node}.log")))?.contains(&advice));
        mesh.cluster.wait(&advice, seconds(10), || is_logged("a").map(|logged| logged.then_some(())))?;
        ensure!(!is_logged("b")?, "the other node has no bridge");
        mesh.host(0).sh(&advice)?;
    }
    let (external, node) = (Netns::host("x", &mesh.cluster.client_host)?, Netns::host("a", mesh.host(0))?);
    for (name, _) in NODES {
        let patch = ["patch", "service", name, "-p", r#"{"spec": {"type": "NodePort"}}"#];
        let port = mesh.cluster.kubectl(&[&patch[..], &["-o=jsonpath={.spec.ports[0].nodePort}"]].concat())?.parse()?;
        for address in node.ips.map(|ip| SocketAddr::new(ip, port)) {
            mesh.cluster.wait(&format!("response from {name} at {address}"), seconds(10), || {
                Ok(matches!(external.probe("TCP", address), Outcome::Responded(responder, _) if responder == name)
                    .then_some(()))
            })?;
            external.exchange_bulk(address)?;
        }
    }
    Ok(())
}
