//! Compiles NetworkPolicies for this node's pods into an nftables table. Pure.
//!
//! A policy is enforced on the node of the pod that it selects: ingress at the receiver, egress at the sender. Pods
//! with the same allowed traffic share a chain, so a packet passes only a few rules per pod, however many policies
//! exist. Established connections, traffic from and to the host, and a pod's traffic to itself are always allowed.
//! The exception is the ingress, which counts as a pod: policies guard its ports, and apply to each packet that it
//! sends, from this node or another.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt::Write,
    net::IpAddr,
    sync::Arc,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use client::{Key, object};
use k8s_openapi::{
    api::{
        core::v1::Pod,
        networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use shared::{
    network_policy::{self, Direction, PortName, Rule},
    views::endpoint_slice::EndpointSlice,
};

use crate::{
    names::Names,
    nft::{
        batch::{Table, keyword},
        frontend::Protocol,
        text::address_type,
    },
    podnet::cni::NetworkMode,
    policy::{
        budget::{self, Group},
        chain::{Allowance, Chain, Peer, Port, join},
        ingress_peer::{self, IngressPeer},
        peer_slices::{Owner, PeerSlices, PeerSource},
    },
};

/// A local pod and its IP in one family.
#[derive(Clone, Debug)]
pub struct LocalPod {
    pub ip: IpAddr,
    pub pod: Arc<Pod>,
}

/// The rules of one family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompiledPolicies {
    /// A transaction that replaces the table, or deletes it if no policy applies.
    pub script: String,
    /// The policies behind each drop counter, by counter name.
    pub counters: BTreeMap<String, CounterOwners>,
    /// The pods for which nothing is allowed in a direction, because their namespace's policies are too large.
    pub over_budget: BTreeSet<Key>,
    /// By chain name. A new pod at a known address changes only this, which clears the table's records.
    pub chains: BTreeMap<String, ChainPods>,
    /// The addresses of the script's sets that chains share, by their number.
    pub peer_sets: BTreeMap<usize, BTreeSet<IpAddr>>,
    /// A change of other slices of peers leaves the rules as they are.
    pub sources: BTreeSet<PeerSource>,
}

impl CompiledPolicies {
    /// Returns the commands that turn the `applied` table into this one, if only the addresses of peers differ.
    pub fn update_of(&self, applied: &CompiledPolicies, table: Table<'_>) -> Option<String> {
        let is_rule = |line: &&str| !line.starts_with(PEER_SET_LINE);
        let has_same_rules = self.script.lines().filter(is_rule).eq(applied.script.lines().filter(is_rule));
        if !has_same_rules || self.counters != applied.counters || self.chains != applied.chains {
            return None;
        }
        let mut commands = String::new();
        for (number, new) in &self.peer_sets {
            let old = applied.peer_sets.get(number)?;
            for (verb, ips) in [("delete", join(old.difference(new))), ("add", join(new.difference(old)))] {
                if !ips.is_empty() {
                    // Writing to a string cannot fail.
                    let _ = writeln!(commands, "{verb} element {table} peers-{number} {{ {ips} }}");
                }
            }
        }
        Some(commands)
    }
}

/// Begins the line that declares one of [`CompiledPolicies::peer_sets`].
const PEER_SET_LINE: &str = "  set peers-";

/// The pods whose traffic a chain filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainPods {
    pub direction: Direction,
    pub uids: BTreeMap<IpAddr, String>,
}

/// A direction and the policies that isolate a pod in it.
pub type CounterOwners = (Direction, BTreeSet<Key>);

/// Compiles the policies for the local pods.
pub fn compile(
    names: &Names,
    network_mode: NetworkMode,
    family: Family,
    local_pods: &[LocalPod],
    policies: &[Arc<NetworkPolicy>],
    slices: &[Arc<EndpointSlice>],
    ingress: &IngressPeer,
) -> CompiledPolicies {
    let name = names.policy_table();
    let table = Table { family, name: &name };
    let delete_table = format!("add table {table}\ndelete table {table}\n");
    let mut rules = Rules::new(family, slices, ingress);
    let mut over_budget = BTreeSet::new();
    let mut chains = BTreeMap::new();
    for group in budget::groups(local_pods, policies) {
        if group.is_over_budget {
            over_budget.extend(group.pods.iter().map(|local_pod| Key::of(&*local_pod.pod)));
        }
        let direction = group.profile.direction;
        let name = chain_name(direction, rules.add(&group, policies));
        let chain = chains.entry(name).or_insert(ChainPods { direction, uids: BTreeMap::new() });
        chain.uids.extend(group.pods.iter().map(|local_pod| (local_pod.ip, object::uid(&*local_pod.pod).to_owned())));
    }
    let counters = rules
        .chains
        .iter()
        .map(|((direction, selecting, _), number)| (chain_name(*direction, *number), (*direction, selecting.clone())));
    let counters = counters.collect();
    // CNI interface names are unknown, so pods are then matched by IP alone.
    let bridge = (network_mode == NetworkMode::Bridge).then_some(&*names.bridge);
    let (text, used) = if rules.verdicts.is_empty() { Default::default() } else { rules.render(table, bridge) };
    let peer_sets =
        rules.sets.into_iter().filter(|(_, number)| used.contains(number)).map(|(ips, number)| (number, ips));
    let sources = rules.peer_slices.consulted;
    CompiledPolicies {
        script: delete_table + &text,
        counters,
        over_budget,
        chains,
        peer_sets: peer_sets.collect(),
        sources,
    }
}

/// Returns whether a `script` creates the table, rather than only deleting it. Every table has a `forward` chain.
pub fn has_rules(transaction: &str) -> bool {
    transaction.contains("chain forward")
}

/// The policy verdict for one connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyVerdict {
    /// The policies that select the pod. If empty, all traffic is allowed.
    pub selecting: BTreeSet<Key>,
    /// The first policy that allows the connection.
    pub allowed_by: Option<Key>,
}

impl PolicyVerdict {
    pub fn is_allowed(&self) -> bool {
        self.selecting.is_empty() || self.allowed_by.is_some()
    }
}

/// A connection to or from a local pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    pub direction: Direction,
    /// The address of the other end.
    pub peer: IpAddr,
    pub protocol: Protocol,
    /// The destination port.
    pub port: u16,
}

/// Evaluates the policies for a pod's connection.
pub fn evaluate(
    local_pod: &LocalPod,
    connection: Connection,
    policies: &[Arc<NetworkPolicy>],
    slices: &[Arc<EndpointSlice>],
    ingress: &IngressPeer,
) -> PolicyVerdict {
    let direction = connection.direction;
    let mut rules = Rules::new(Family::of(local_pod.ip), slices, ingress);
    let mut verdict = PolicyVerdict::default();
    for policy in selecting_policies(&local_pod.pod, direction, policies) {
        let allowed = rules.allowances(local_pod, direction, policy);
        let allows = rules.allows(&allowed, connection);
        verdict.allowed_by = verdict.allowed_by.or_else(|| allows.then(|| Key::of(&**policy)));
        verdict.selecting.insert(Key::of(&**policy));
    }
    verdict
}

/// Returns those `connections` of the pods in one IP family that the policies deny, each with its pod's UID.
pub fn denied(
    family: Family,
    pods: &[Arc<Pod>],
    connections: impl Fn(&str) -> Vec<Connection>,
    policies: &[Arc<NetworkPolicy>],
    slices: &[Arc<EndpointSlice>],
    ingress: &IngressPeer,
) -> Vec<(String, Connection)> {
    // No verdict depends on the pod's own address, and a pod that has ended has none.
    let pods = Vec::from_iter(pods.iter().map(|pod| LocalPod { ip: family.unspecified(), pod: Arc::clone(pod) }));
    let mut rules = Rules::new(family, slices, ingress);
    let mut denied = Vec::new();
    for group in budget::groups(&pods, policies) {
        let allowed = rules.group_allowances(&group, policies);
        let is_denied = |it: &Connection| {
            it.direction == group.profile.direction && it.peer.family() == family && !rules.allows(&allowed, *it)
        };
        for uid in group.pods.iter().map(|local_pod| object::uid(&*local_pod.pod)) {
            denied.extend(connections(uid).into_iter().filter(is_denied).map(|it| (uid.to_owned(), it)));
        }
    }
    denied
}

/// Whether any policy restricts the traffic of a pod.
pub fn is_isolated(pod: &Pod, policies: &[Arc<NetworkPolicy>]) -> bool {
    [Direction::Ingress, Direction::Egress]
        .into_iter()
        .any(|direction| selecting_policies(pod, direction, policies).next().is_some())
}

/// Returns the policies that isolate a pod in `direction`.
pub(super) fn selecting_policies<'p>(
    pod: &'p Pod,
    direction: Direction,
    policies: &'p [Arc<NetworkPolicy>],
) -> impl Iterator<Item = &'p Arc<NetworkPolicy>> {
    policies.iter().filter(move |policy| {
        let same_namespace = object::namespace(&***policy) == object::namespace(pod);
        same_namespace
            && network_policy::isolates(policy, direction)
            && network_policy::selects(policy, pod.metadata.labels.as_ref())
    })
}

/// Returns a direction's name in the table and the header field with the peer's address.
fn direction_names(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Ingress => ("entering", "saddr"),
        Direction::Egress => ("leaving", "daddr"),
    }
}

/// Returns the name of a chain and its counter.
fn chain_name(direction: Direction, number: usize) -> String {
    format!("{}-{number}", direction_names(direction).0)
}

/// Collects the sets and chains of one family's table, one group of local pods at a time.
struct Rules<'s> {
    family: Family,
    ingress: &'s IngressPeer,
    peer_slices: PeerSlices<'s>,
    /// Deduplicated peer sets and their indexes.
    sets: BTreeMap<BTreeSet<IpAddr>, usize>,
    /// Memoizes `peer_set_index`.
    set_cache: HashMap<String, Option<usize>>,
    /// Chain indexes by direction, policies and allowed traffic.
    chains: BTreeMap<(Direction, BTreeSet<Key>, BTreeSet<Allowance>), usize>,
    /// The chain index of each isolated pod, by direction and pod IP.
    verdicts: BTreeMap<(Direction, IpAddr), usize>,
}

impl<'s> Rules<'s> {
    fn new(family: Family, slices: &'s [Arc<EndpointSlice>], ingress: &'s IngressPeer) -> Rules<'s> {
        Rules {
            family,
            ingress,
            peer_slices: PeerSlices::new(family, slices),
            sets: BTreeMap::new(),
            set_cache: HashMap::new(),
            chains: BTreeMap::new(),
            verdicts: BTreeMap::new(),
        }
    }

    /// Returns the index of the group's chain.
    fn add(&mut self, group: &Group<'_>, policies: &[Arc<NetworkPolicy>]) -> usize {
        let direction = group.profile.direction;
        let allowed = self.group_allowances(group, policies);
        let next = self.chains.len();
        let chain = *self.chains.entry((direction, group.profile.policies.clone(), allowed)).or_insert(next);
        self.verdicts.extend(group.pods.iter().map(|local_pod| ((direction, local_pod.ip), chain)));
        chain
    }

    fn group_allowances(&mut self, group: &Group<'_>, policies: &[Arc<NetworkPolicy>]) -> BTreeSet<Allowance> {
        let direction = group.profile.direction;
        let mut allowed = BTreeSet::new();
        if let Some(local_pod) = group.pods.first().filter(|_| !group.is_over_budget) {
            for policy in selecting_policies(&local_pod.pod, direction, policies) {
                allowed.extend(self.allowances(local_pod, direction, policy));
            }
        }
        allowed
    }

    /// Returns what one policy allows for a pod.
    fn allowances(
        &mut self,
        local_pod: &LocalPod,
        direction: Direction,
        policy: &NetworkPolicy,
    ) -> BTreeSet<Allowance> {
        let mut allowed = BTreeSet::new();
        let owner = (object::namespace(policy), object::uid(policy));
        for rule in network_policy::rules(policy).iter().filter(|rule| rule.direction == direction) {
            self.allow(&mut allowed, local_pod, owner, rule);
        }
        allowed
    }

    /// Adds each combination of a rule's peers and ports.
    fn allow(&mut self, allowed: &mut BTreeSet<Allowance>, local_pod: &LocalPod, policy: Owner<'_>, rule: &Rule<'_>) {
        let named: Vec<PortName<'_>> = rule.ports.iter().filter_map(network_policy::port_name).collect();
        let mut ports: Vec<Port> = rule.ports.iter().filter_map(numeric_port).collect();
        if rule.ports.is_empty() {
            ports.push(Port::Any);
        }
        if rule.direction == Direction::Ingress {
            ports.extend(named.iter().filter_map(|name| Port::single(name.1, container_port(&local_pod.pod, *name)?)));
        }
        let mut peers = Vec::new();
        if rule.peers.is_empty() {
            peers.push(Peer::Any);
        }
        for (index, peer) in rule.peers.iter().enumerate() {
            peers.extend(match self.peer_slices.source(policy, rule, index) {
                Some(source) => self.peer_set_index(&source, None).map(Peer::Set),
                None => peer.ip_block.as_ref().and_then(|block| ip_block(block, self.family)),
            });
        }
        for (peer, port) in peers.iter().flat_map(|peer| ports.iter().map(move |port| (peer, port))) {
            allowed.insert(Allowance { peer: peer.clone(), port: *port });
        }
        if rule.peers.iter().any(|peer| self.ingress.is_selected_by(policy.0, peer)) {
            self.allow_ingress_peer(allowed, rule.direction, ports);
        }
        if rule.direction == Direction::Egress {
            // A named port may resolve differently on each destination pod.
            let count = if named.is_empty() { 0 } else { rule.peers.len().max(1) };
            let peers = Vec::from_iter((0..count).filter_map(|index| self.peer_slices.source(policy, rule, index)));
            for (peer, name) in peers.iter().flat_map(|peer| named.iter().map(move |name| (peer, name))) {
                for number in self.named_port_numbers(peer, *name) {
                    let set = self.peer_set_index(peer, Some((*name, number)));
                    let allowance = set.zip(Port::single(name.1, number));
                    allowed.extend(allowance.map(|(set, port)| Allowance { peer: Peer::Set(set), port }));
                }
            }
        }
    }

    /// Allows traffic from or to the built-in ingress. It shares the nodes' addresses, whose other ports stay closed.
    fn allow_ingress_peer(&mut self, allowed: &mut BTreeSet<Allowance>, direction: Direction, ports: Vec<Port>) {
        let ingress = self.ingress;
        if direction == Direction::Ingress && !ingress.probable_sources.is_empty() {
            allowed.extend(ports.iter().map(|port| Allowance { peer: Peer::LocalIngress, port: *port }));
        }
        let (ips, ports) = match direction {
            Direction::Ingress => (&ingress.sources, ports),
            Direction::Egress => {
                let tcp = ingress.ports.iter().map(|number| (Protocol::Tcp, *number));
                let all = tcp.chain(ingress.udp_ports.iter().map(|number| (Protocol::Udp, *number)));
                let open = all.filter(|(protocol, number)| ports.iter().any(|port| port.matches(*protocol, *number)));
                (&ingress.destinations, open.map(|(protocol, number)| Port::Range(protocol, number, number)).collect())
            }
        };
        if let Some(set) = self.set_index(ips.clone()) {
            allowed.extend(ports.into_iter().map(|port| Allowance { peer: Peer::Set(set), port }));
        }
    }

    /// Returns the index of an address set, or `None` if it is empty.
    fn set_index(&mut self, ips: BTreeSet<IpAddr>) -> Option<usize> {
        let next = self.sets.len();
        (!ips.is_empty()).then(|| *self.sets.entry(ips).or_insert(next))
    }

    fn named_port_numbers(&self, peer: &PeerSource, name: PortName<'_>) -> BTreeSet<i32> {
        self.peer_slices.of(peer).filter_map(|slice| slice_port(slice, name)).collect()
    }

    /// Returns the index of a peer's address set, optionally only where a named port has the given number. Returns
    /// `None` if it is empty.
    fn peer_set_index(&mut self, peer: &PeerSource, port: Option<(PortName<'_>, i32)>) -> Option<usize> {
        let cache_key = format!("{peer:?} {port:?}");
        if let Some(found) = self.set_cache.get(&cache_key) {
            return *found;
        }
        let slices = self.peer_slices.of(peer);
        let slices = slices.filter(|slice| port.is_none_or(|(name, number)| slice_port(slice, name) == Some(number)));
        let ips: BTreeSet<IpAddr> = slices.flat_map(|slice| &slice.endpoints).map(|it| it.ip).collect();
        let found = self.set_index(ips);
        self.set_cache.insert(cache_key, found);
        found
    }

    fn allows(&self, allowed: &BTreeSet<Allowance>, Connection { peer, protocol, port, .. }: Connection) -> bool {
        allowed.iter().any(|it| it.port.matches(protocol, port) && self.peer_contains(&it.peer, peer))
    }

    fn peer_contains(&self, peer: &Peer, ip: IpAddr) -> bool {
        match peer {
            Peer::Any => true,
            Peer::LocalIngress => false,
            Peer::IpBlock(range, except) => range.contains(ip) && !except.iter().any(|part| part.contains(ip)),
            Peer::Set(set_index) => self.sets.iter().any(|(items, number)| number == set_index && items.contains(&ip)),
        }
    }

    /// Returns the table, and the numbers of the sets that its rules reference.
    fn render(&self, table: Table<'_>, bridge: Option<&str>) -> (String, BTreeSet<usize>) {
        let (ip, address) = (keyword(table.family), address_type(table.family));
        let mut out = format!("table {table} {{\n");
        let pod_ips: BTreeSet<IpAddr> = self.verdicts.keys().map(|(_, ip)| *ip).collect();
        let self_pairs = pod_ips.iter().map(|pod_ip| format!("{pod_ip} . {pod_ip}"));
        // Writing to a string cannot fail.
        let _ = writeln!(out, "  set itself {{ type {address} . {address}; elements = {{ {} }} }}", join(self_pairs));
        let sets: BTreeMap<usize, &BTreeSet<IpAddr>> =
            self.sets.iter().map(|(items, number)| (*number, items)).collect();
        let (mut used, mut chains) = (BTreeSet::new(), String::new());
        for ((direction, _, allowed), number) in &self.chains {
            let (name, (_, peer_field)) = (chain_name(*direction, *number), direction_names(*direction));
            let rechecked = self.ingress.rechecked_sources().first().filter(|_| *direction == Direction::Ingress);
            let chain = Chain::of(allowed, &sets, rechecked.copied());
            used.extend(chain.sets());
            chains += &chain.render(&name, table.family, peer_field);
        }
        for number in &used {
            let _ =
                writeln!(out, "{PEER_SET_LINE}{number} {{ type {address}; elements = {{ {} }} }}", join(sets[number]));
        }
        out += &chains;
        let mut lookups = String::new();
        let mut recheck = String::new();
        for (direction, link) in [(Direction::Egress, "iifname"), (Direction::Ingress, "oifname")] {
            let (map, _) = direction_names(direction);
            let verdicts = self.verdicts.iter().filter(|((verdict_direction, _), _)| *verdict_direction == direction);
            let verdicts = join(verdicts.map(|((_, pod), number)| format!("{pod} : jump {map}-{number}")));
            if verdicts.is_empty() {
                continue;
            }
            let key = if direction == Direction::Ingress { "daddr" } else { "saddr" };
            let _ = writeln!(out, "  map {map} {{ type {address} : verdict; elements = {{ {verdicts} }} }}");
            let link_match = bridge.map_or_else(String::new, |bridge| format!("{link} \"{bridge}\" "));
            let _ = writeln!(lookups, "    {link_match}{ip} {key} vmap @{map}");
            let sources = self.ingress.rechecked_sources();
            if direction == Direction::Ingress && !sources.is_empty() {
                let from_ingress =
                    format!("{ip} saddr {{ {} }} ct state established ct direction original", join(sources));
                recheck = format!("    {from_ingress} {link_match}{ip} daddr vmap @{map}\n");
            }
            if direction == Direction::Ingress && !self.ingress.ports.is_empty() {
                // No match on the interface: after DNAT, this hook still sees the one for the Service's address.
                let _ = writeln!(
                    out,
                    "  chain output {{
    type filter hook output priority filter; policy accept;
    {} {ip} daddr vmap @{map}
  }}",
                    ingress_peer::local_match()
                );
            }
            if direction == Direction::Egress && !self.ingress.ports.is_empty() {
                let ports = join(&self.ingress.ports);
                // Cluster DNS may have the same UDP port on another address.
                let udp = if self.ingress.udp_ports.is_empty() || self.ingress.destinations.is_empty() {
                    String::new()
                } else {
                    let nodes = join(&self.ingress.destinations);
                    let ports = join(&self.ingress.udp_ports);
                    format!("\n    {link_match}{ip} daddr {{ {nodes} }} udp dport {{ {ports} }} {ip} saddr vmap @{map}")
                };
                let _ = writeln!(
                    out,
                    "  chain input {{
    type filter hook input priority filter; policy accept;
    ct state established,related accept
    {link_match}tcp dport {{ {ports} }} {ip} saddr vmap @{map}{udp}
  }}"
                );
            }
        }
        let _ = write!(
            out,
            "  chain forward {{
    type filter hook forward priority filter; policy accept;
{recheck}    ct state established,related accept
    {ip} saddr . {ip} daddr @itself accept
{lookups}  }}
}}
"
        );
        (out, used)
    }
}

/// Converts an `ipBlock`. Returns `None` for the other family, or if any CIDR is invalid: skipping an exception would
/// allow what it excludes.
pub(super) fn ip_block(block: &IPBlock, family: Family) -> Option<Peer> {
    let range = block.cidr.parse().ok().filter(|range: &Cidr| range.family() == family)?;
    let mut except: Vec<Cidr> = block.except.iter().flatten().map(|text| text.parse().ok()).collect::<Option<_>>()?;
    except.retain(|part| part.family() == family);
    Some(Peer::IpBlock(range, except))
}

/// Converts a numeric port, a port range, or a whole protocol.
pub(super) fn numeric_port(port: &NetworkPolicyPort) -> Option<Port> {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    match (&port.port, port.end_port) {
        (None, _) => Protocol::parse(Some(protocol)).map(Port::Protocol),
        (Some(IntOrString::Int(number)), end_port) => {
            let (first, last) = network_policy::port_range(*number, end_port).into_inner();
            if first == last {
                return Port::single(protocol, first);
            }
            Some(Port::Range(Protocol::parse(Some(protocol))?, u16::try_from(first).ok()?, u16::try_from(last).ok()?))
        }
        (Some(IntOrString::String(_)), _) => None,
    }
}

pub(super) fn container_port(pod: &Pod, (name, protocol): PortName<'_>) -> Option<i32> {
    let spec = pod.spec.as_ref()?;
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut ports = containers.flat_map(|container| container.ports.iter().flatten());
    let is_match = |port: &&k8s_openapi::api::core::v1::ContainerPort| {
        port.name.as_deref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol
    };
    ports.find(is_match).map(|port| port.container_port)
}

fn slice_port(slice: &EndpointSlice, (name, protocol): PortName<'_>) -> Option<i32> {
    slice.port(name, Protocol::parse(Some(protocol))?).map(i32::from)
}

#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod peer_set_tests;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use shared::network_policy::{MANAGER, PEER};

    use super::*;

    fn local_pod(last: u8, labels: Value) -> LocalPod {
        let ports = json!([{"name": "http", "containerPort": 8080}]);
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "labels": labels},
            "spec": {"containers": [{"name": "c", "ports": ports}]}});
        LocalPod { ip: [10, 244, 1, last].into(), pod: Arc::new(serde_json::from_value(pod).unwrap()) }
    }

    fn slice(peer: &str, addresses: &[&str], port: Option<i32>) -> Arc<EndpointSlice> {
        let family = if addresses[0].contains(':') { "IPv6" } else { "IPv4" };
        let endpoints: Vec<Value> = addresses.iter().map(|ip| json!({"addresses": [ip]})).collect();
        let labels = json!({PEER: peer, "endpointslice.kubernetes.io/managed-by": MANAGER});
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": "p", "uid": "u", "controller": true});
        let ports = port.map(|port| json!({"name": "dns", "port": port, "protocol": "UDP"}));
        let slice = json!({"metadata": {"namespace": "n", "labels": labels, "ownerReferences": [owner]}, "addressType": family,
            "endpoints": endpoints, "ports": ports.into_iter().collect::<Vec<_>>()});
        Arc::new(serde_json::from_value(slice).unwrap())
    }

    fn rules(spec: Value, slices: &[Arc<EndpointSlice>]) -> String {
        let policy = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
        let policies = [Arc::new(serde_json::from_value(policy).unwrap())];
        let local_pods = [local_pod(2, json!({"a": "b"})), local_pod(3, json!({"a": "b"})), local_pod(4, json!({}))];
        compile(
            &Names::new("0000000a"),
            NetworkMode::Bridge,
            Family::V4,
            &local_pods,
            &policies,
            slices,
            &IngressPeer::default(),
        )
        .script
    }

    #[test]
    fn no_table_without_policies() {
        let delete_only = "add table ip minik8s-0000000a-policies\ndelete table ip minik8s-0000000a-policies\n";
        assert_eq!(
            rules(json!({"podSelector": {"matchLabels": {"a": "c"}}, "policyTypes": ["Ingress"]}), &[]),
            delete_only
        );
    }

    #[test]
    fn pods_with_same_rules_share_a_chain() {
        let spec = json!({"podSelector": {"matchLabels": {"a": "b"}}, "policyTypes": ["Ingress", "Egress"],
            "ingress": [
                {"from": [{"podSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}],
                 "ports": [{"port": "http"}, {"port": 80, "endPort": 90}, {"port": 443, "endPort": 443}, {"protocol": "UDP"}]},
                {"from": [{"podSelector": {"matchLabels": {"x": "y"}}}]}],
            "egress": [{"ports": [{"port": "dns", "protocol": "UDP"}]}]});
        let policy: NetworkPolicy = serde_json::from_value(json!({"spec": spec})).unwrap();
        let selectors = network_policy::peer_selectors(&policy);
        let slices = [
            slice(&selectors[0].peer_id, &["10.244.1.2", "10.244.2.2"], None),
            slice(&selectors[2].peer_id, &["10.244.1.9"], Some(53)),
            slice(&selectors[2].peer_id, &["10.244.1.8"], Some(5353)),
        ];
        let expected = "add table ip minik8s-0000000a-policies
delete table ip minik8s-0000000a-policies
table ip minik8s-0000000a-policies {
  set itself { type ipv4_addr . ipv4_addr; elements = { 10.244.1.2 . 10.244.1.2, 10.244.1.3 . 10.244.1.3 } }
  set peers-0 { type ipv4_addr; elements = { 10.244.1.2, 10.244.2.2 } }
  set peers-1 { type ipv4_addr; elements = { 10.244.1.9 } }
  set peers-2 { type ipv4_addr; elements = { 10.244.1.8 } }
  counter entering-0 { }
  chain entering-0 {
    ip saddr 10.0.0.0/8 ip saddr != 10.1.0.0/16 tcp dport { 80-90, 443, 8080 } return
    ip saddr 10.0.0.0/8 ip saddr != 10.1.0.0/16 meta l4proto udp return
    ip saddr @peers-0 tcp dport { 80-90, 443, 8080 } return
    ip saddr @peers-0 meta l4proto udp return
    counter name entering-0 drop
  }
  counter leaving-1 { }
  chain leaving-1 {
    ip daddr @peers-1 udp dport 53 return
    ip daddr @peers-2 udp dport 5353 return
    counter name leaving-1 drop
  }
  map leaving { type ipv4_addr : verdict; elements = { 10.244.1.2 : jump leaving-1, 10.244.1.3 : jump leaving-1 } }
  map entering { type ipv4_addr : verdict; elements = { 10.244.1.2 : jump entering-0, 10.244.1.3 : jump entering-0 } }
  chain forward {
    type filter hook forward priority filter; policy accept;
    ct state established,related accept
    ip saddr . ip daddr @itself accept
    iifname \"mk8sb-0000000a\" ip saddr vmap @leaving
    oifname \"mk8sb-0000000a\" ip daddr vmap @entering
  }
}
";
        assert_eq!(rules(spec, &slices), expected);
    }

    #[test]
    fn each_ip_family_has_own_table() {
        let from = json!([{"podSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/8"}},
            {"ipBlock": {"cidr": "fd00::/8", "except": ["fd00:1::/32"]}}]);
        let policy = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"policyTypes": ["Ingress"], "ingress": [{"from": from}]}});
        let policy: Arc<NetworkPolicy> = Arc::new(serde_json::from_value(policy).unwrap());
        let peer = shared::network_policy::peer_selectors(&policy)[0].peer_id.clone();
        let slices = [slice(&peer, &["10.244.1.9"], None), slice(&peer, &["fd00:2::9"], None)];
        let local_pod = LocalPod { ip: "fd00:2::2".parse().unwrap(), ..local_pod(2, json!({})) };
        let expected = "\
add table ip6 minik8s-0000000a-policies
delete table ip6 minik8s-0000000a-policies
table ip6 minik8s-0000000a-policies {
  set itself { type ipv6_addr . ipv6_addr; elements = { fd00:2::2 . fd00:2::2 } }
  set peers-0 { type ipv6_addr; elements = { fd00:2::9 } }
  counter entering-0 { }
  chain entering-0 {
    ip6 saddr fd00::/8 ip6 saddr != fd00:1::/32 return
    ip6 saddr @peers-0 return
    counter name entering-0 drop
  }
  map entering { type ipv6_addr : verdict; elements = { fd00:2::2 : jump entering-0 } }
  chain forward {
    type filter hook forward priority filter; policy accept;
    ct state established,related accept
    ip6 saddr . ip6 daddr @itself accept
    oifname \"mk8sb-0000000a\" ip6 daddr vmap @entering
  }
}
";
        let compiled = compile(
            &Names::new("0000000a"),
            NetworkMode::Bridge,
            Family::V6,
            &[local_pod],
            &[policy],
            &slices,
            &IngressPeer::default(),
        );
        assert_eq!(compiled.script, expected);
        let owners = (Direction::Ingress, BTreeSet::from([Key::new("n", "p")]));
        assert_eq!(compiled.counters, BTreeMap::from([("entering-0".to_owned(), owners)]));
    }

    #[test]
    fn selector_admits_own_proxy_with_cni_plugins() {
        let spec = json!({"policyTypes": ["Ingress"], "ingress": [{"from": [{"namespaceSelector": {}}]}]});
        let policies =
            [Arc::new(serde_json::from_value(json!({"metadata": {"namespace": "n"}, "spec": spec})).unwrap())];
        let probable_sources = [[192, 0, 2, 1].into()].into();
        let ingress = IngressPeer { probable_sources, ports: [80].into(), ..IngressPeer::default() };
        let pods = [local_pod(2, json!({}))];
        let script =
            compile(&Names::new("0000000a"), NetworkMode::Plugins, Family::V4, &pods, &policies, &[], &ingress).script;
        for rule in ["meta priority 6d38:0 ip daddr vmap @entering", "meta priority 6d38:0 return"] {
            assert!(script.contains(rule), "{rule}: {script}");
        }
    }

    #[test]
    fn deny_all_and_allow_all() {
        let script_for = |rules_of: Value| rules(json!({"policyTypes": ["Ingress"], "ingress": rules_of}), &[]);
        assert!(script_for(json!([])).contains("chain entering-0 {\n    counter name entering-0 drop\n"));
        assert!(script_for(json!([{}])).contains("chain entering-0 {\n    return\n"));
        let no_peers = script_for(json!([{"from": [{"podSelector": {}}]}]));
        assert!(no_peers.contains("chain entering-0 {\n    counter name entering-0 drop\n"));
    }

    #[test]
    fn evaluates_single_connection() {
        let policy = |name: &str, selector: Value, ingress: Value| -> Arc<NetworkPolicy> {
            let spec = json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": ingress});
            let policy = json!({"metadata": {"name": name, "namespace": "n", "uid": "u"}, "spec": spec});
            Arc::new(serde_json::from_value(policy).unwrap())
        };
        let friends = json!([{"from": [{"podSelector": {"matchLabels": {"x": "y"}}}], "ports": [{"port": "http"}]}]);
        let office = json!([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.9/32"]}}],
            "ports": [{"port": 80, "endPort": 90}]}]);
        let policies = [
            policy("deny", json!({}), json!([])),
            policy("friends", json!({"matchLabels": {"a": "b"}}), friends),
            policy("office", json!({"matchLabels": {"a": "b"}}), office),
        ];
        let slices = [slice(&network_policy::peer_selectors(&policies[1])[0].peer_id, &["10.244.2.2"], None)];
        let (selected, other) = (local_pod(2, json!({"a": "b"})), local_pod(3, json!({})));
        let all_policies = ["deny", "friends", "office"];
        for (local_pod, direction, from, port, selecting, allowed_by) in [
            (&selected, Direction::Ingress, [10, 244, 2, 2], 8080, &all_policies[..], Some("friends")),
            (&selected, Direction::Ingress, [10, 244, 2, 2], 80, &all_policies, None),
            (&selected, Direction::Ingress, [10, 244, 2, 3], 8080, &all_policies, None),
            (&selected, Direction::Ingress, [192, 0, 2, 1], 85, &all_policies, Some("office")),
            (&selected, Direction::Ingress, [192, 0, 2, 9], 85, &all_policies, None),
            (&selected, Direction::Egress, [192, 0, 2, 9], 85, &[], None),
            (&other, Direction::Ingress, [10, 244, 2, 2], 8080, &all_policies[..1], None),
        ] {
            let connection = Connection { direction, peer: from.into(), protocol: Protocol::Tcp, port };
            let verdict = evaluate(local_pod, connection, &policies, &slices, &IngressPeer::default());
            let key = |name: &&str| Key::new("n", *name);
            let expected = PolicyVerdict {
                selecting: selecting.iter().map(key).collect(),
                allowed_by: allowed_by.as_ref().map(key),
            };
            assert_eq!(verdict, expected, "{direction:?} {from:?} {port}");
            assert_eq!(verdict.is_allowed(), selecting.is_empty() || allowed_by.is_some());
        }
    }
}
