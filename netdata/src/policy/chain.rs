//! Compiles a pod's allowed traffic in one direction to a chain with a small, constant number of rules. Pure.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::IpAddr,
};

use api::net::{
    cidr::{Cidr, address, number},
    ip_family::Family,
};

use super::ingress_peer;
use crate::nft::{batch::keyword, frontend::Protocol, text::address_type};

/// How many peers get rules of their own. The largest are chosen, because such a rule refers to a set that all chains
/// share. The addresses of the other peers are copied into per-chain sets.
const MAX_INLINE_PEERS: usize = 3;
/// More exceptions of an `ipBlock` go into a set: the kernel refuses a rule with more than 128 expressions.
const MAX_INLINE_EXCEPTS: usize = 8;
/// Where peers overlap, each span repeats the ports of all peers that cover it. Beyond this many ports in all spans,
/// every peer gets rules of its own, which are slower for packets but grow only linearly.
const MAX_SPAN_PORTS: usize = 100_000;
const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

/// A peer and port that a policy allows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowance {
    pub peer: Peer,
    pub port: Port,
}

/// The remote side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    Any,
    /// This node's ingress proxy, whatever its source address.
    LocalIngress,
    /// An `ipBlock`: a CIDR and its exceptions.
    IpBlock(Cidr, Vec<Cidr>),
    /// A set of pod IPs, by its index in `Sets`. In the table it is `peers-<index>`.
    Set(usize),
}

/// A destination port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Any,
    Protocol(Protocol),
    /// An inclusive range.
    Range(Protocol, u16, u16),
}

type Ports = BTreeSet<Port>;
/// Peer sets by index.
type Sets<'s> = BTreeMap<usize, &'s BTreeSet<IpAddr>>;
/// An inclusive range of addresses, as integers.
type Span = (u128, u128);

pub struct Chain<'p> {
    /// Peers with their own rules.
    inline_peers: BTreeMap<&'p Peer, Ports>,
    /// All other peers. Invariant: sorted and disjoint.
    spans: Vec<(Span, Ports)>,
    /// Whether established connections enter the chain too.
    is_rechecking: bool,
}

impl Port {
    pub fn single(protocol: &str, number: i32) -> Option<Port> {
        let number = u16::try_from(number).ok()?;
        Some(Port::Range(Protocol::parse(Some(protocol))?, number, number))
    }

    pub fn matches(self, protocol: Protocol, port: u16) -> bool {
        match self {
            Port::Any => true,
            Port::Protocol(expected) => expected == protocol,
            Port::Range(expected, first, last) => expected == protocol && (first..=last).contains(&port),
        }
    }
}

impl<'p> Chain<'p> {
    /// `rechecked` is one of the addresses whose established connections enter the chain, if there are any. The peers
    /// that contain it get rules of their own first: in some kernels, a set of spans is empty for a moment after the
    /// table was replaced, which would reset an allowed connection.
    pub fn of(allowed: &'p BTreeSet<Allowance>, sets: &Sets<'_>, rechecked: Option<IpAddr>) -> Chain<'p> {
        let mut peers: BTreeMap<&Peer, Ports> = BTreeMap::new();
        for allowance in allowed {
            peers.entry(&allowance.peer).or_default().insert(allowance.port);
        }
        let mut inline_peers = Vec::from_iter(peers);
        inline_peers.sort_by_key(|(peer, _)| match peer {
            Peer::Any | Peer::LocalIngress => Reverse((true, usize::MAX)),
            Peer::IpBlock(range, _) => Reverse((rechecked.is_some_and(|ip| range.contains(ip)), 0)),
            Peer::Set(number) => Reverse((rechecked.is_some_and(|ip| sets[number].contains(&ip)), sets[number].len())),
        });
        let spans = split_spans(&inline_peers[MAX_INLINE_PEERS.min(inline_peers.len())..], sets);
        if spans.is_some() {
            inline_peers.truncate(MAX_INLINE_PEERS);
        }
        Chain {
            inline_peers: inline_peers.into_iter().collect(),
            spans: spans.unwrap_or_default(),
            is_rechecking: rechecked.is_some(),
        }
    }

    /// Returns the indexes of the sets that the rules reference.
    pub fn sets(&self) -> impl Iterator<Item = usize> {
        self.inline_peers.keys().filter_map(|peer| if let Peer::Set(number) = peer { Some(*number) } else { None })
    }

    /// Renders the chain, with a drop counter of the same name. `peer_field` is the header field with the peer's
    /// address.
    pub fn render(&self, name: &str, family: Family, peer_field: &str) -> String {
        let (ip, end) = (keyword(family), format!("    counter name {name} drop\n  }}\n"));
        let mut out = format!("  counter {name} {{ }}\n  chain {name} {{\n");
        for (peer, ports) in &self.inline_peers {
            let peer = match peer {
                Peer::Any => String::new(),
                Peer::LocalIngress => format!("{} ", ingress_peer::local_match()),
                Peer::IpBlock(range, except) if except.len() > MAX_INLINE_EXCEPTS => {
                    let holes = merged(except.iter().map(cidr_span).collect())
                        .into_iter()
                        .map(|hole| format_span(hole, family));
                    format!("{ip} {peer_field} {range} {ip} {peer_field} != {{ {} }} ", join(holes))
                }
                Peer::IpBlock(range, except) => {
                    let except = except.iter().map(|part| format!("{ip} {peer_field} != {part} "));
                    format!("{ip} {peer_field} {range} {}", except.collect::<String>())
                }
                Peer::Set(number) => format!("{ip} {peer_field} @peers-{number} "),
            };
            out += &rules(&peer, ports);
        }
        // Avoid a map from spans to chains, which nft would read on every run, even for other tables. Use one set per
        // protocol, because some nft versions cannot concatenate a protocol with a range.
        let mut sets = String::new();
        // `None` stands for any protocol, whose port nft reads from the generic transport header, `th`.
        for protocol in [None].into_iter().chain(PROTOCOLS.map(Some)) {
            let elements = self.spans.iter().flat_map(|(span, ports)| {
                let span = format_span(*span, family);
                ranges(ports, protocol).into_iter().map(move |range| format!("{span} . {range}"))
            });
            let (elements, header) =
                (join(elements), protocol.map_or("th".to_owned(), |protocol| protocol.to_string()));
            if !elements.is_empty() {
                let kind = format!("type {} . inet_service; flags interval", address_type(family));
                out += &format!("    {ip} {peer_field} . {header} dport @{name}-{header} return\n");
                sets += &format!("  set {name}-{header} {{ {kind}; elements = {{ {elements} }} }}\n");
            }
        }
        if self.is_rechecking {
            // After a drop, the proxy would wait for the response.
            out += "    ct state established meta l4proto tcp reject with tcp reset\n";
        }
        out + &end + &sets
    }
}

/// Splits overlapping peers into disjoint spans, each with its allowed ports. Returns `None` if that takes more than
/// [`MAX_SPAN_PORTS`].
fn split_spans(peers: &[(&Peer, Ports)], sets: &Sets<'_>) -> Option<Vec<(Span, Ports)>> {
    // Maps an address to the peers that have a span starting there or ending just before it. One peer's spans are never
    // adjacent, so a peer appears at most once per address.
    let mut edges: BTreeMap<u128, Vec<usize>> = BTreeMap::new();
    for (number, (peer, _)) in peers.iter().enumerate() {
        let edges_of = |(first, last): Span| [Some(first), last.checked_add(1)].into_iter().flatten();
        spans(peer, sets).into_iter().flat_map(edges_of).for_each(|edge| edges.entry(edge).or_default().push(number));
    }
    let (mut active_peers, mut items, mut budget) = (BTreeSet::<usize>::new(), Vec::new(), MAX_SPAN_PORTS);
    let lasts = edges.keys().skip(1).map(|next| next - 1).chain([u128::MAX]);
    for ((first, numbers), last) in edges.iter().zip(lasts) {
        // Each edge of a peer either starts or ends one of its spans, so it toggles the peer.
        for number in numbers {
            if !active_peers.remove(number) {
                active_peers.insert(*number);
            }
        }
        budget = budget.checked_sub(active_peers.iter().map(|number| peers[*number].1.len()).sum())?;
        if !active_peers.is_empty() {
            items.push(((*first, last), active_peers.iter().flat_map(|number| &peers[*number].1).copied().collect()));
        }
    }
    Some(items)
}

fn cidr_span(range: &Cidr) -> Span {
    (number(range.base()), number(range.last()))
}

fn spans(peer: &Peer, sets: &Sets<'_>) -> Vec<Span> {
    match peer {
        // Not reached: `Chain::of` sorts these first, so they always get rules of their own.
        Peer::Any | Peer::LocalIngress => Vec::new(),
        Peer::Set(set) => merged(sets[set].iter().map(|ip| (number(*ip), number(*ip))).collect()),
        Peer::IpBlock(range, except) => {
            let ((first, last), holes) = (cidr_span(range), merged(except.iter().map(cidr_span).collect()));
            let firsts = holes.iter().map(|hole| hole.1.checked_add(1));
            let lasts = holes.iter().map(|hole| hole.0.checked_sub(1)).chain([Some(last)]);
            let between = [Some(first)].into_iter().chain(firsts).zip(lasts);
            let within = between.filter_map(|(from, to)| Some((from?.max(first), to?.min(last))));
            within.filter(|(from, to)| from <= to).collect()
        }
    }
}

/// Merges overlapping and adjacent spans.
fn merged(spans: BTreeSet<Span>) -> Vec<Span> {
    let mut items: Vec<Span> = Vec::new();
    for (first, last) in spans {
        match items.last_mut().filter(|previous| first <= previous.1.saturating_add(1)) {
            Some(previous) => previous.1 = previous.1.max(last),
            None => items.push((first, last)),
        }
    }
    items
}

/// Renders at most one rule per protocol for `ports`, each prefixed with the `peer` match.
fn rules(peer: &str, ports: &Ports) -> String {
    if ports.contains(&Port::Any) {
        return format!("    {peer}return\n");
    }
    let rule = |protocol: Protocol| match &ranges(ports, Some(protocol))[..] {
        _ if ports.contains(&Port::Protocol(protocol)) => format!("    {peer}meta l4proto {protocol} return\n"),
        [] => String::new(),
        [only] => format!("    {peer}{protocol} dport {only} return\n"),
        items => format!("    {peer}{protocol} dport {{ {} }} return\n", join(items)),
    };
    PROTOCOLS.map(rule).concat()
}

/// Returns the disjoint port ranges allowed for `protocol`, or for any protocol if `None`.
fn ranges(ports: &Ports, protocol: Option<Protocol>) -> Vec<String> {
    let ranges = ports.iter().filter_map(|port| match *port {
        Port::Range(port_protocol, first, last) => {
            (Some(port_protocol) == protocol).then_some((first.into(), last.into()))
        }
        Port::Protocol(port_protocol) => (Some(port_protocol) == protocol).then_some((0, u16::MAX.into())),
        Port::Any => protocol.is_none().then_some((0, u16::MAX.into())),
    });
    merged(ranges.collect()).into_iter().map(|(first, last)| format_range(first, last)).collect()
}

/// Formats an inclusive range, or a single value if it has only one: some nft versions reject a single-value range.
fn format_range<T: Display + PartialEq>(first: T, last: T) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

fn format_span((first, last): Span, family: Family) -> String {
    let [first, last] = [first, last].map(|number| address(family, number).unwrap_or(family.unspecified()));
    format_range(first, last)
}

pub fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip_block(range: &str, except: &[&str]) -> Peer {
        Peer::IpBlock(range.parse().unwrap(), except.iter().map(|part| part.parse().unwrap()).collect())
    }

    #[test]
    fn overlapping_peers_get_union_of_ports() {
        let pods = BTreeSet::from([[10, 0, 0, 1], [10, 0, 0, 2], [10, 0, 1, 0]].map(IpAddr::from));
        let last = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";
        for (peers, family, expected) in [
            (vec![ip_block("0.0.0.0/0", &[])], Family::V4, "0.0.0.0-255.255.255.255 0".to_owned()),
            (vec![ip_block("::/0", &["::/1"])], Family::V6, format!("8000::-{last} 0")),
            (vec![ip_block("::/0", &["8000::/1", "::/1"])], Family::V6, String::new()),
            (
                vec![
                    ip_block("10.0.0.0/24", &["10.0.0.2/32", "10.0.0.128/26", "10.0.0.128/25", "11.0.0.0/8"]),
                    Peer::Set(7),
                ],
                Family::V4,
                "10.0.0.0 0, 10.0.0.1 0+1, 10.0.0.2 1, 10.0.0.3-10.0.0.127 0, 10.0.1.0 1".to_owned(),
            ),
        ] {
            let port = |number: usize| Port::Range(Protocol::Tcp, number as u16, number as u16);
            let peers: Vec<(&Peer, Ports)> =
                peers.iter().enumerate().map(|(index, peer)| (peer, [port(index)].into())).collect();
            // Peer N allows only port N, so each span is printed with the indexes of the peers that cover it.
            let actual = split_spans(&peers, &[(7, &pods)].into()).unwrap().into_iter().map(|(span, ports)| {
                let indexes = (0..peers.len()).filter(|index| ports.contains(&port(*index)));
                format!("{} {}", format_span(span, family), join(indexes).replace(", ", "+"))
            });
            assert_eq!(join(actual), expected);
        }
    }

    #[test]
    fn rule_count_is_independent_of_peer_count() {
        let rules_for = |count: u16| {
            let allowance = |index: u16| {
                let (peer, port) = (format!("10.{}.{}.0/24", index / 256, index % 256), 2 * index + 1);
                [ip_block(&peer, &[]), Peer::Any]
                    .map(|peer| Allowance { peer, port: Port::Range(Protocol::Tcp, port, port) })
            };
            let text = Chain::of(&(0..count).flat_map(allowance).collect(), &Sets::new(), None).render(
                "c",
                Family::V4,
                "saddr",
            );
            text.split("  chain ").map(|chain| chain.lines().filter(|line| line.starts_with("    ")).count()).max()
        };
        // One rule per inline peer, one set lookup for all other peers, and the final drop.
        assert_eq!((rules_for(4), rules_for(1000)), (Some(MAX_INLINE_PEERS + 2), Some(MAX_INLINE_PEERS + 2)));
    }
}
