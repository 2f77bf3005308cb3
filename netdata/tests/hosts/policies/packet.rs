//! Evaluates a packet against the nft script of a NetworkPolicy table.

use std::{collections::BTreeMap, fmt::Debug, net::IpAddr, str::FromStr};

use netdata::Cidr;

pub struct Packet {
    pub from: IpAddr,
    pub to: IpAddr,
    pub protocol: &'static str,
    pub port: u16,
}

/// A table's sets, maps and chains by name.
#[derive(Default)]
pub struct Rules<'t> {
    elements: BTreeMap<&'t str, Vec<&'t str>>,
    chains: BTreeMap<&'t str, Vec<&'t str>>,
}

impl<'t> Rules<'t> {
    pub fn read(script: &'t str) -> Rules<'t> {
        let (mut rules, mut chain) = (Rules::default(), "");
        for line in script.lines().map(str::trim) {
            if let Some((head, elements)) = line.split_once("elements = { ") {
                let name = head.split(' ').nth(1).expect("a name");
                rules.elements.insert(name, elements.trim_end_matches(" } }").split(", ").collect());
            } else if let Some(name) = line.strip_prefix("chain ").and_then(|rest| rest.strip_suffix(" {")) {
                chain = name;
            } else {
                rules.chains.entry(chain).or_default().push(line);
            }
        }
        rules
    }

    /// Returns whether both the sender's egress rules and the receiver's ingress rules allow the packet.
    pub fn allows_packet(&self, packet: &Packet) -> bool {
        [("leaving", packet.from), ("entering", packet.to)].into_iter().all(|(map, pod_ip)| {
            let jump = format!("{pod_ip} : jump ");
            let mut verdicts = self.elements.get(map).into_iter().flatten();
            let chain = verdicts.find_map(|element| element.strip_prefix(jump.as_str()));
            chain.is_none_or(|chain| self.chain_allows(chain, packet))
        })
    }

    /// Returns whether a chain allows the packet. Every chain ends with a drop.
    fn chain_allows(&self, chain: &str, packet: &Packet) -> bool {
        self.chains[chain].iter().find_map(|rule| self.verdict(rule, packet)).expect("a verdict")
    }

    /// Returns a rule's verdict, if it matches.
    fn verdict(&self, rule: &str, packet: &Packet) -> Option<bool> {
        let rule = rule.replace("{ ", "").replace(" }", "").replace(", ", ",");
        let mut words = rule.split(' ');
        let mut next = || words.next().unwrap_or_default();
        loop {
            let is_match = match next() {
                "return" => return Some(true),
                // Only the rule that drops has a counter.
                "counter" => return Some(false),
                "ip" | "ip6" => {
                    let ip = if next() == "saddr" { packet.from } else { packet.to };
                    match next() {
                        "!=" => !in_cidr(next(), ip),
                        // `ADDRESS . PROTOCOL dport @SET`, where the protocol `th` (transport header) stands for any.
                        "." => {
                            let [protocol, _, set] = [next(), next(), next()];
                            let mut elements = self.elements[&set[1..]].iter().filter_map(|it| it.split_once(" . "));
                            ["th", packet.protocol].contains(&protocol)
                                && elements.any(|(ips, ports)| in_span(ips, ip) && in_span(ports, packet.port))
                        }
                        set if set.starts_with('@') => self.elements[&set[1..]].contains(&ip.to_string().as_str()),
                        range => in_cidr(range, ip),
                    }
                }
                "meta" => next() == "l4proto" && next() == packet.protocol,
                protocol => {
                    // Skips the word `dport`.
                    let ports = (next(), next()).1;
                    protocol == packet.protocol && ports.split(',').any(|span| in_span(span, packet.port))
                }
            };
            if !is_match {
                return None;
            }
        }
    }
}

/// Returns whether `value` equals a single value or is in an inclusive range.
fn in_span<T: FromStr<Err: Debug> + Ord>(span: &str, value: T) -> bool {
    let (first, last) = span.split_once('-').unwrap_or((span, span));
    (first.parse().expect("a valid range start")..=last.parse().expect("a valid range end")).contains(&value)
}

fn in_cidr(range: &str, ip: IpAddr) -> bool {
    range.parse::<Cidr>().expect("a range").contains(ip)
}
