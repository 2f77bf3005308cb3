//! Models the contents of an nftables table and diffs two states into commands. `json` and `text` encode them. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
};

use api::net::{cidr::Cidr, ip_family::Family};

use crate::nft::frontend::{Frontend, FrontendKind, Protocol};

/// The set of addresses that are masqueraded when they connect to themselves.
pub const HAIRPIN_SET: &str = "hairpin";

/// The set of endpoint addresses outside the pod network.
pub const EXTERNAL_ENDPOINTS_SET: &str = "beyond";

/// The set of allocated Service IPs outside the service CIDR. Traffic to a port that no Service has there is refused.
pub const CLOSED_IPS_SET: &str = "closed";

/// The set of cluster IPs outside the service CIDR, which are from additional ServiceCIDRs.
pub const ADDED_CLUSTER_IPS_SET: &str = "added-cluster-ips";

/// The set of addresses outside the cluster CIDR that belong to the cluster, such as those of nodes.
pub const KNOWN_CLIENTS_SET: &str = "known-clients";

/// The set of endpoints that another Service proxy serves at node ports, host ports or external addresses.
pub const PUBLISHED_ENDPOINTS_SET: &str = "published-endpoints";

/// The `hostPort`s without a `hostIP`, to which `--nodeport-addresses` does not apply.
pub const HOST_PORTS_SET: &str = "host-ports";

/// The node ports on which the agent or the ingress listens.
pub const LISTENED_PORTS_SET: &str = "listened-ports";

/// The set of pod IPs to which a TCP client has repeated its SYN in the last second. The failure detector reads it.
pub const RETRANSMITTED_SET: &str = "retransmitted";

/// The chain that counts connections sent to an endpoint. This chain, `REJECT_CHAIN`, `DROP_CHAIN` and
/// `SOURCE_DENIED_CHAIN` each keep per-destination counters in a set of the same name.
pub const COUNT_CHAIN: &str = "called";

/// The chain that rejects connections.
pub const REJECT_CHAIN: &str = "refuse";

/// The chain that drops connections.
pub const DROP_CHAIN: &str = "silent";

/// The chain that drops connections from outside `loadBalancerSourceRanges`.
pub const SOURCE_DENIED_CHAIN: &str = "barred";

/// An nftables table. Each IP family has its own, with the same rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table<'a> {
    pub family: Family,
    pub name: &'a str,
}

/// Returns nft's keyword for a family's tables and header fields.
pub fn keyword(family: Family) -> &'static str {
    match family {
        Family::V4 => "ip",
        Family::V6 => "ip6",
    }
}

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", keyword(self.family), self.name)
    }
}

/// A table's contents apart from the base chains, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Items {
    /// Session affinity sets and their timeouts in seconds.
    pub sets: BTreeMap<String, u32>,
    /// Endpoint maps and the frontend kind that keys each.
    pub maps: BTreeMap<String, FrontendKind>,
    pub chains: BTreeMap<String, Vec<Rule>>,
    /// Elements by set or map name and key. Only map elements have a value.
    pub elements: BTreeMap<(String, ElementKey), Option<MapValue>>,
}

/// The key of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElementKey {
    Frontend(Frontend),
    /// Source and destination are both this address.
    Hairpin(IpAddr),
    /// A destination address.
    Address(IpAddr),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapValue {
    Chain(String),
    Endpoint(SocketAddr),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Jumps to [`COUNT_CHAIN`].
    Count,
    /// DNATs to the map's endpoint for the packet's frontend.
    DnatByMap {
        kind: FrontendKind,
        map: String,
    },
    /// Goes to a random chain.
    GotoRandom {
        chains: Vec<String>,
    },
    /// DNATs to a random endpoint.
    DnatRandom {
        protocol: Protocol,
        endpoints: Vec<SocketAddr>,
    },
    Dnat {
        protocol: Protocol,
        endpoint: SocketAddr,
    },
    /// Drops clients outside these ranges.
    RestrictSources {
        sources: Vec<Cidr>,
    },
    /// Sends clients in the set to the chain.
    GotoIfAffine {
        set: String,
        chain: String,
    },
    /// Adds the client to the set with a timeout.
    RecordAffinity {
        set: String,
        seconds: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    AddSet { name: String, seconds: u32 },
    AddMap { name: String, kind: FrontendKind },
    AddChain { name: String },
    AddRule { chain: String, rule: Rule },
    FlushChain { name: String },
    DeleteElement { set_name: String, key: ElementKey },
    AddElement { set_name: String, key: ElementKey, value: Option<MapValue> },
    DeleteChain { name: String },
    DeleteMap { name: String, kind: FrontendKind },
    DeleteSet { name: String },
}

/// Commands applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub commands: Vec<Command>,
}

impl Items {
    /// Returns the commands that turn `old` into `new`. Objects are created before, and deleted after, their
    /// references, because the kernel checks references per command even within a batch.
    pub fn diff(old: &Items, new: &Items) -> Batch {
        let mut commands = Vec::new();
        let sets = only_in(&new.sets, &old.sets);
        commands.extend(sets.map(|(name, seconds)| Command::AddSet { name, seconds }));
        commands.extend(only_in(&new.maps, &old.maps).map(|(name, kind)| Command::AddMap { name, kind }));
        for name in new.chains.keys().filter(|name| !old.chains.contains_key(*name)) {
            commands.push(Command::AddChain { name: name.clone() });
        }
        for (name, rules) in &new.chains {
            let old_rules = old.chains.get(name);
            if old_rules == Some(rules) {
                continue;
            }
            if old_rules.is_some() {
                commands.push(Command::FlushChain { name: name.clone() });
            }
            let rules = rules.iter().map(|rule| Command::AddRule { chain: name.clone(), rule: rule.clone() });
            commands.extend(rules);
        }
        // The kernel cannot update an element's value, so delete and re-add it.
        for ((set_name, key), value) in &old.elements {
            if new.elements.get(&(set_name.clone(), *key)) != Some(value) {
                commands.push(Command::DeleteElement { set_name: set_name.clone(), key: *key });
            }
        }
        for ((set_name, key), value) in &new.elements {
            if old.elements.get(&(set_name.clone(), *key)) != Some(value) {
                commands.push(Command::AddElement { set_name: set_name.clone(), key: *key, value: value.clone() });
            }
        }
        let removed_chains: BTreeSet<&String> =
            old.chains.keys().filter(|name| !new.chains.contains_key(*name)).collect();
        commands.extend(removed_chains.iter().map(|name| Command::FlushChain { name: (*name).clone() }));
        commands.extend(removed_chains.iter().map(|name| Command::DeleteChain { name: (*name).clone() }));
        commands.extend(only_in(&old.maps, &new.maps).map(|(name, kind)| Command::DeleteMap { name, kind }));
        commands.extend(only_in(&old.sets, &new.sets).map(|(name, _)| Command::DeleteSet { name }));
        Batch { commands }
    }
}

/// Returns the entries of `entries` that `other` lacks. A name determines its declaration, so comparing names is
/// enough.
fn only_in<'a, T: Copy>(
    entries: &'a BTreeMap<String, T>,
    other: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (String, T)> + 'a {
    entries
        .iter()
        .filter(|(name, _)| !other.contains_key(*name))
        .map(|(name, declaration)| (name.clone(), *declaration))
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Groups consecutive element additions or deletions on the same map; other commands stand alone. nft parses one
    /// statement per group several times faster than one per element.
    pub fn statement_groups(&self) -> impl Iterator<Item = &[Command]> {
        self.commands.chunk_by(|a, b| match (a, b) {
            (Command::AddElement { set_name: a, .. }, Command::AddElement { set_name: b, .. })
            | (Command::DeleteElement { set_name: a, .. }, Command::DeleteElement { set_name: b, .. }) => a == b,
            _ => false,
        })
    }
}
