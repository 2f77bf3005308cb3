//! Generates random pods and NetworkPolicies from a seed.

use std::{collections::BTreeMap, net::IpAddr};

use fastrand::Rng;
use serde_json::{Value, json};

pub type Labels = BTreeMap<String, String>;

/// Each pod's namespace and name, and the numbers of its ports `web` (TCP) and `dns` (UDP), where it has them.
pub const PODS: [(&str, &str, Option<u16>, Option<u16>); 6] = [
    ("x", "a", Some(80), Some(80)),
    ("y", "a", Some(81), None),
    ("z", "a", Some(80), Some(81)),
    ("x", "b", Some(81), Some(81)),
    ("y", "b", None, Some(80)),
    ("z", "b", Some(80), Some(80)),
];
pub const PORTS: [u16; 2] = [80, 81];
const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const LABEL_KEYS: [&str; 2] = ["app", "tier"];
const LABEL_VALUES: [&str; 2] = ["one", "two"];
const POLICY_TYPES: [&[&str]; 3] = [&["Ingress"], &["Egress"], &["Ingress", "Egress"]];
/// The maximum number of policies per scenario.
const MAX_POLICIES: u64 = 5;
/// Rules per direction in the large policy that every second scenario has.
const LARGE_POLICY_RULES: usize = 20;

/// The source or destination of a connection.
#[derive(Clone, Debug)]
pub struct PolicyPeer {
    /// `None` for a host outside the cluster.
    pub namespace: Option<&'static str>,
    pub name: &'static str,
    pub labels: Labels,
    /// Name, protocol and number.
    pub ports: Vec<(&'static str, &'static str, u16)>,
    /// The IPv4 and the IPv6 address.
    pub ips: [IpAddr; 2],
}

#[derive(Clone, Copy, Debug)]
pub struct PolicyConnection {
    /// Indexes into the scenario's `peers`.
    pub from: usize,
    pub to: usize,
    /// Index into a peer's `ips`: 0 for IPv4, 1 for IPv6.
    pub family: usize,
    pub protocol: &'static str,
    pub port: u16,
}

#[derive(Debug)]
pub struct PolicyScenario {
    pub seed: u64,
    /// The pods of [`PODS`], followed by one external host.
    pub peers: Vec<PolicyPeer>,
    /// The labels of namespaces.
    pub namespaces: BTreeMap<&'static str, Labels>,
    pub policies: Vec<Value>,
}

impl PolicyScenario {
    /// `ips` has the addresses of the peers, in order.
    pub fn new(seed: u64, ips: &[[IpAddr; 2]]) -> PolicyScenario {
        let mut generator = Generator(Rng::with_seed(seed));
        let mut all_peers = Vec::new();
        for ((namespace, name, web, dns), ips) in PODS.into_iter().zip(ips) {
            let (web, dns) = (web.map(|port| ("web", "TCP", port)), dns.map(|port| ("dns", "UDP", port)));
            let (labels, ports) = (generator.labels(), web.into_iter().chain(dns).collect());
            all_peers.push(PolicyPeer { namespace: Some(namespace), name, labels, ports, ips: *ips });
        }
        let (labels, ports) = (Labels::new(), Vec::new());
        all_peers.push(PolicyPeer { namespace: None, name: "outside", labels, ports, ips: ips[PODS.len()] });
        let namespaces = NAMESPACES.map(|namespace| (namespace, generator.labels())).into();
        let policies =
            (0..=generator.0.u64(..MAX_POLICIES)).map(|number| generator.policy(&format!("p{number}"), &all_peers));
        let mut policies: Vec<Value> = policies.collect();
        if seed.is_multiple_of(2) {
            policies.push(generator.large_policy(&all_peers));
        }
        PolicyScenario { seed, peers: all_peers, namespaces, policies }
    }

    /// Returns the connections between all pairs of peers, for each family, protocol and port.
    pub fn connections(&self) -> Vec<PolicyConnection> {
        let (peer_count, mut connections) = (self.peers.len(), Vec::new());
        for (from, to) in (0..peer_count * peer_count)
            .map(|pair| (pair / peer_count, pair % peer_count))
            .filter(|(from, to)| from != to)
        {
            for (family, protocol) in [(0, "TCP"), (0, "UDP"), (1, "TCP"), (1, "UDP")] {
                connections.extend(PORTS.map(|port| PolicyConnection { from, to, family, protocol, port }));
            }
        }
        connections
    }

    pub fn ip(&self, peer_index: usize, family: usize) -> IpAddr {
        self.peers[peer_index].ips[family]
    }

    /// Describes a connection.
    pub fn describe(&self, connection: &PolicyConnection) -> String {
        let name = |peer_index: usize| {
            let PolicyPeer { namespace, name, .. } = &self.peers[peer_index];
            format!("{}/{name} ({})", namespace.unwrap_or_default(), self.ip(peer_index, connection.family))
        };
        format!("{} to {} at {}/{}", name(connection.from), name(connection.to), connection.port, connection.protocol)
    }

    /// Formats the instructions to reproduce this scenario.
    pub fn reproduction(&self) -> String {
        let policies: Vec<String> = self.policies.iter().map(Value::to_string).collect();
        let all_peers: Vec<String> = self.peers.iter().map(|peer| format!("{peer:?}")).collect();
        let (seed, policies, all_peers) = (self.seed, policies.join("\n"), all_peers.join("\n"));
        format!("POLICY_SEED={seed} POLICY_ROUNDS=1 reproduces this\n{policies}\n{all_peers}\n{:?}\n", self.namespaces)
    }
}

struct Generator(Rng);

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.usize(..choices.len())]
    }

    fn up_to_two<T>(&mut self, mut make: impl FnMut(&mut Generator) -> T) -> Vec<T> {
        (0..self.0.usize(..3)).map(|_| make(self)).collect()
    }

    fn labels(&mut self) -> Labels {
        self.up_to_two(|generator| (generator.pick(&LABEL_KEYS).to_owned(), generator.pick(&LABEL_VALUES).to_owned()))
            .into_iter()
            .collect()
    }

    fn policy(&mut self, name: &str, all_peers: &[PolicyPeer]) -> Value {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": self.pick(&NAMESPACES), "uid": name}, "spec": {
            "podSelector": self.selector(), "policyTypes": self.pick(&POLICY_TYPES),
            "ingress": self.up_to_two(|generator| generator.rule("from", all_peers)),
            "egress": self.up_to_two(|generator| generator.rule("to", all_peers))}})
    }

    /// Generates a policy with many narrow rules, to model a pod that many policies select.
    fn large_policy(&mut self, all_peers: &[PolicyPeer]) -> Value {
        let mut policy = self.policy("crowd", all_peers);
        for (rules, key) in [("ingress", "from"), ("egress", "to")] {
            let rule = |_| {
                let peer = self.peer(all_peers);
                json!({key: [peer], "ports": [self.port(peer["ipBlock"].is_null())]})
            };
            policy["spec"][rules] = (0..LARGE_POLICY_RULES).map(rule).collect();
        }
        policy["spec"]["podSelector"] = json!({});
        policy
    }

    fn selector(&mut self) -> Value {
        let (key, value) = (self.pick(&LABEL_KEYS), self.pick(&LABEL_VALUES));
        let expression = |operator: &str, values: &[&str]| {
            let requirement = json!({"key": key, "operator": operator, "values": values});
            json!({"matchExpressions": [requirement]})
        };
        match self.0.usize(..7) {
            0 | 1 => json!({}),
            2 => json!({"matchLabels": {key: value}}),
            3 => expression("In", &[value]),
            4 => expression("NotIn", &[value]),
            5 => expression("Exists", &[]),
            _ => expression("DoesNotExist", &[]),
        }
    }

    fn rule(&mut self, key: &str, all_peers: &[PolicyPeer]) -> Value {
        let peers = self.up_to_two(|generator| generator.peer(all_peers));
        // Only pods have named ports, so an egress rule with an ipBlock cannot use one.
        let allows_named_ports = key == "from" || peers.iter().all(|peer| peer["ipBlock"].is_null());
        let ports = self.up_to_two(|generator| generator.port(allows_named_ports));
        json!({key: peers, "ports": ports})
    }

    fn peer(&mut self, all_peers: &[PolicyPeer]) -> Value {
        match self.0.usize(..5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"podSelector": self.selector(), "namespaceSelector": self.selector()}),
            _ => self.ip_block(all_peers),
        }
    }

    /// Generates an ipBlock around one of the peers, possibly with exceptions.
    fn ip_block(&mut self, all_peers: &[PolicyPeer]) -> Value {
        let (family, lengths) = self.pick(&[(0, [0, 16, 24, 31, 32]), (1, [0, 56, 64, 127, 128])]);
        let range = |generator: &mut Generator| {
            (all_peers[generator.0.usize(..all_peers.len())].ips[family], generator.pick(&lengths))
        };
        let (ip, length) = range(self);
        let cidr = enclosing_cidr(ip, length);
        let exceptions =
            self.up_to_two(range).into_iter().filter(|part| part.1 > length && enclosing_cidr(part.0, length) == cidr);
        json!({"ipBlock": {"cidr": cidr, "except": Vec::from_iter(exceptions.map(|(ip, length)| enclosing_cidr(ip, length)))}})
    }

    fn port(&mut self, allows_named_ports: bool) -> Value {
        let (protocol, port) = (self.pick(&["TCP", "UDP"]), self.pick(&PORTS));
        match self.0.usize(..if allows_named_ports { 6 } else { 4 }) {
            0 => json!({"protocol": protocol}),
            1 => json!({"port": port}),
            2 => json!({"protocol": protocol, "port": port}),
            3 => json!({"protocol": protocol, "port": port - 1, "endPort": port + self.pick(&[0, 9])}),
            _ => json!({"protocol": protocol, "port": self.pick(&["web", "dns"])}),
        }
    }
}

/// Returns the CIDR with this prefix length that contains `ip`.
fn enclosing_cidr(ip: IpAddr, length: u32) -> String {
    let base = match ip {
        IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() & !u32::MAX.unbounded_shr(length)).into()),
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & !u128::MAX.unbounded_shr(length)).into()),
    };
    format!("{base}/{length}")
}
