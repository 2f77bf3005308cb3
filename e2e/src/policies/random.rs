//! Random pods and network policies, by a seed.

use std::{collections::BTreeMap, net::IpAddr};

use fastrand::Rng;
use serde_json::{Value, json};

pub type Labels = BTreeMap<String, String>;

/// Each pod's namespace and name, and the numbers of its ports `web` (TCP) and `names` (UDP), where it has them.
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
const KEYS: [&str; 2] = ["app", "tier"];
const VALUES: [&str; 2] = ["one", "two"];
const TYPES: [&[&str]; 3] = [&["Ingress"], &["Egress"], &["Ingress", "Egress"]];
/// Of one world, at most.
const POLICIES: u64 = 5;
/// Rules in each direction of one more, which every other world has.
const CROWD: usize = 20;

/// Who calls, or is called.
#[derive(Clone, Debug)]
pub struct Party {
    /// None for a machine outside of the cluster.
    pub namespace: Option<&'static str>,
    pub name: &'static str,
    pub labels: Labels,
    /// Name, protocol and number.
    pub ports: Vec<(&'static str, &'static str, u16)>,
    /// That of IPv4, and that of IPv6.
    pub ips: [IpAddr; 2],
}

#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// By their places in [`World::parties`].
    pub from: usize,
    pub to: usize,
    /// By its place in [`Party::ips`].
    pub family: usize,
    pub protocol: &'static str,
    pub port: u16,
}

#[derive(Debug)]
pub struct World {
    pub seed: u64,
    /// Those of [`PODS`], and then a machine outside.
    pub parties: Vec<Party>,
    /// The labels of namespaces.
    pub namespaces: BTreeMap<&'static str, Labels>,
    pub policies: Vec<Value>,
}

impl World {
    /// The addresses are those of the parties in their order.
    pub fn new(seed: u64, ips: &[[IpAddr; 2]]) -> World {
        let mut dice = Dice(Rng::with_seed(seed));
        let mut parties = Vec::new();
        for ((namespace, name, web, names), ips) in PODS.into_iter().zip(ips) {
            let (web, names) = (web.map(|port| ("web", "TCP", port)), names.map(|port| ("names", "UDP", port)));
            let (labels, ports) = (dice.labels(), web.into_iter().chain(names).collect());
            parties.push(Party { namespace: Some(namespace), name, labels, ports, ips: *ips });
        }
        let (labels, ports) = (Labels::new(), Vec::new());
        parties.push(Party { namespace: None, name: "outside", labels, ports, ips: ips[PODS.len()] });
        let namespaces = NAMESPACES.map(|namespace| (namespace, dice.labels())).into();
        let policies = (0..=dice.0.u64(..POLICIES)).map(|number| dice.policy(&format!("p{number}"), &parties));
        let mut policies: Vec<Value> = policies.collect();
        if seed.is_multiple_of(2) {
            policies.push(dice.crowd(&parties));
        }
        World { seed, parties, namespaces, policies }
    }

    /// Everybody calls everybody else.
    pub fn calls(&self) -> Vec<Call> {
        let (all, mut calls) = (self.parties.len(), Vec::new());
        for (from, to) in (0..all * all).map(|pair| (pair / all, pair % all)).filter(|(from, to)| from != to) {
            for (family, protocol) in [(0, "TCP"), (0, "UDP"), (1, "TCP"), (1, "UDP")] {
                calls.extend(PORTS.map(|port| Call { from, to, family, protocol, port }));
            }
        }
        calls
    }

    pub fn ip(&self, party: usize, family: usize) -> IpAddr {
        self.parties[party].ips[family]
    }

    /// A call in words.
    pub fn tell(&self, call: &Call) -> String {
        let name = |party: usize| {
            let Party { namespace, name, .. } = &self.parties[party];
            format!("{}/{name} ({})", namespace.unwrap_or_default(), self.ip(party, call.family))
        };
        format!("{} to {} at {}/{}", name(call.from), name(call.to), call.port, call.protocol)
    }

    /// How somebody who reads of a failure has it again.
    pub fn again(&self) -> String {
        let policies: Vec<String> = self.policies.iter().map(Value::to_string).collect();
        let parties: Vec<String> = self.parties.iter().map(|party| format!("{party:?}")).collect();
        let (seed, policies, parties) = (self.seed, policies.join("\n"), parties.join("\n"));
        format!("POLICY_SEED={seed} POLICY_ROUNDS=1 has it again\n{policies}\n{parties}\n{:?}\n", self.namespaces)
    }
}

struct Dice(Rng);

impl Dice {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.0.usize(..from.len())]
    }

    fn some<T>(&mut self, mut make: impl FnMut(&mut Dice) -> T) -> Vec<T> {
        (0..self.0.usize(..3)).map(|_| make(self)).collect()
    }

    fn labels(&mut self) -> Labels {
        self.some(|dice| (dice.pick(&KEYS).to_owned(), dice.pick(&VALUES).to_owned())).into_iter().collect()
    }

    fn policy(&mut self, name: &str, parties: &[Party]) -> Value {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": self.pick(&NAMESPACES), "uid": name}, "spec": {
            "podSelector": self.selector(), "policyTypes": self.pick(&TYPES),
            "ingress": self.some(|dice| dice.rule("from", parties)),
            "egress": self.some(|dice| dice.rule("to", parties))}})
    }

    /// One with many narrow rules, as a pod has that many policies are about.
    fn crowd(&mut self, parties: &[Party]) -> Value {
        let mut policy = self.policy("crowd", parties);
        for (rules, key) in [("ingress", "from"), ("egress", "to")] {
            let rule = |_| {
                let peer = self.peer(parties);
                json!({key: [peer], "ports": [self.port(peer["ipBlock"].is_null())]})
            };
            policy["spec"][rules] = (0..CROWD).map(rule).collect();
        }
        policy["spec"]["podSelector"] = json!({});
        policy
    }

    fn selector(&mut self) -> Value {
        let (key, value) = (self.pick(&KEYS), self.pick(&VALUES));
        let is = |operator: &str, values: &[&str]| {
            let one = json!({"key": key, "operator": operator, "values": values});
            json!({"matchExpressions": [one]})
        };
        match self.0.usize(..7) {
            0 | 1 => json!({}),
            2 => json!({"matchLabels": {key: value}}),
            3 => is("In", &[value]),
            4 => is("NotIn", &[value]),
            5 => is("Exists", &[]),
            _ => is("DoesNotExist", &[]),
        }
    }

    fn rule(&mut self, key: &str, parties: &[Party]) -> Value {
        let peers = self.some(|dice| dice.peer(parties));
        // Ports have names in pods. A rule that leads to a range of addresses can name none.
        let has_names = key == "from" || peers.iter().all(|peer| peer["ipBlock"].is_null());
        let ports = self.some(|dice| dice.port(has_names));
        json!({key: peers, "ports": ports})
    }

    fn peer(&mut self, parties: &[Party]) -> Value {
        match self.0.usize(..5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"podSelector": self.selector(), "namespaceSelector": self.selector()}),
            _ => self.block(parties),
        }
    }

    /// A range around one of the parties, perhaps without some others in it.
    fn block(&mut self, parties: &[Party]) -> Value {
        let (family, lengths) = self.pick(&[(0, [0, 16, 24, 31, 32]), (1, [0, 56, 64, 127, 128])]);
        let range = |dice: &mut Dice| (parties[dice.0.usize(..parties.len())].ips[family], dice.pick(&lengths));
        let (ip, length) = range(self);
        let whole = around(ip, length);
        let parts = self.some(range).into_iter().filter(|part| part.1 > length && around(part.0, length) == whole);
        json!({"ipBlock": {"cidr": whole, "except": Vec::from_iter(parts.map(|(ip, length)| around(ip, length)))}})
    }

    fn port(&mut self, has_names: bool) -> Value {
        let (protocol, port) = (self.pick(&["TCP", "UDP"]), self.pick(&PORTS));
        match self.0.usize(..if has_names { 6 } else { 4 }) {
            0 => json!({"protocol": protocol}),
            1 => json!({"port": port}),
            2 => json!({"protocol": protocol, "port": port}),
            3 => json!({"protocol": protocol, "port": port - 1, "endPort": port + self.pick(&[0, 9])}),
            _ => json!({"protocol": protocol, "port": self.pick(&["web", "names"])}),
        }
    }
}

/// The range whose addresses have so many bits in common with this one.
fn around(ip: IpAddr, length: u32) -> String {
    let base = match ip {
        IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() & !u32::MAX.unbounded_shr(length)).into()),
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & !u128::MAX.unbounded_shr(length)).into()),
    };
    format!("{base}/{length}")
}
