//! Records the connections that NetworkPolicies drop, in one dynamic set per chain.
//!
//! Invariant: the rule that records has no verdict. A full set ends only that rule, and the next one drops the packet.

use std::collections::BTreeMap;

use api::{
    cluster_api::observations::{Occurrences, PolicyDrop, Recent, WINDOW_SECONDS},
    net::ip_family::Family,
};
use shared::network_policy::Direction;

use super::compile::{ChainPods, CompiledPolicies, Connection};
use crate::{
    error::Result,
    nft::{
        batch::{Table, keyword},
        counters,
        netlink::AddressFamily,
        text::address_type,
    },
};

/// The pods of a chain pool their shares in the kernel. They are all in one namespace.
const MAX_DROPS_PER_POD: usize = 64;

/// By pod UID.
pub type Drops = BTreeMap<String, Recent<Connection, MAX_DROPS_PER_POD>>;

#[derive(Clone, Default)]
pub struct DropLog {
    /// From before the last change of the tables.
    pub carried_over: Drops,
    /// The chains that record now, by IP family and name.
    pub chains: Vec<(Family, BTreeMap<String, ChainPods>)>,
    /// Whether the kernel accepted the current tables only without recording.
    pub is_unsupported: bool,
}

impl DropLog {
    /// Adds what the kernel has recorded in the tables of this name to `carried_over`. Returns the commands that make
    /// the kernel forget it.
    pub fn carry_over(&mut self, table: &str, now: i64) -> Result<String> {
        let mut flush = String::new();
        for (family, chains) in std::mem::take(&mut self.chains).into_iter().filter(|(_, chains)| !chains.is_empty()) {
            for (name, packets) in counters::counters(AddressFamily::Ip(family), table)? {
                let Some(chain) = chains.get(&name).filter(|_| packets > 0) else { continue };
                for flow in counters::set_flows(Table { family, name: table }, &set_name(&name))? {
                    self.add(chain, &flow, now);
                }
                flush += &format!("flush set {} {}\n", Table { family, name: table }, set_name(&name));
            }
        }
        Ok(flush)
    }

    fn add(&mut self, ChainPods { direction, uids }: &ChainPods, flow: &counters::Flow, now: i64) {
        let (protocol, to) = flow.destination;
        let (pod_ip, peer) = match direction {
            Direction::Ingress => (to.ip(), flow.source),
            Direction::Egress => (flow.source, to.ip()),
        };
        let Some(uid) = uids.get(&pod_ip) else { return };
        // Each packet restarts the timeout. The kernel does not keep the time of the first.
        let last = (now - WINDOW_SECONDS).saturating_add_unsigned(flow.expires_in.as_secs());
        let connection = Connection { direction: *direction, peer, protocol, port: to.port() };
        let seen = Occurrences { count: flow.packets, first: last, last };
        self.carried_over.entry(uid.clone()).or_default().record(connection, seen);
    }
}

pub fn report(drops: Drops, now: i64) -> BTreeMap<String, Vec<PolicyDrop>> {
    let describe = |(connection, seen): (&Connection, Occurrences)| PolicyDrop {
        egress: connection.direction == Direction::Egress,
        peer: connection.peer,
        protocol: connection.protocol.name().to_ascii_uppercase(),
        port: connection.port,
        seen,
    };
    drops.into_iter().map(|(uid, recent)| (uid, recent.iter(now).map(describe).collect())).collect()
}

/// Returns a table's script with a set beside each drop counter, and a rule that fills it before each drop.
pub fn with_recording(table: &CompiledPolicies, family: Family) -> String {
    let ip = keyword(family);
    let address = address_type(family);
    let mut script = String::new();
    for line in table.script.split_inclusive('\n') {
        match *Vec::from_iter(line.split_whitespace().take(4)) {
            ["counter", chain, "{", "}"] => {
                let size = MAX_DROPS_PER_POD * table.chains.get(chain).map_or(1, |pods| pods.uids.len());
                // By default, the kernel would scan each set every second.
                script += &format!(
                    "  set {} {{ type {address} . inet_proto . inet_service . {address}; size {size}; \
                     flags dynamic,timeout; timeout {WINDOW_SECONDS}s; gc-interval 60s; }}\n",
                    set_name(chain)
                );
            }
            // Late packets of closed connections are dropped too, but are not `new`.
            ["counter", "name", chain, "drop"] => {
                script += &format!(
                    "    ct state new meta l4proto {{ tcp, udp, sctp }} \
                     update @{} {{ {ip} daddr . meta l4proto . th dport . {ip} saddr counter }}\n",
                    set_name(chain)
                );
            }
            _ => {}
        }
        script += line;
    }
    script
}

fn set_name(chain: &str) -> String {
    format!("{chain}-dropped")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::policy::chain::Chain;

    #[test]
    fn recording_changes_no_rule_and_adds_no_verdict() {
        let script = Chain::of(&BTreeSet::new(), &BTreeMap::new(), None).render("c", Family::V4, "saddr");
        let table = CompiledPolicies { script, ..CompiledPolicies::default() };
        let recording = with_recording(&table, Family::V4);
        let (added, kept): (Vec<&str>, Vec<&str>) = recording.lines().partition(|line| line.contains("c-dropped"));
        assert_eq!(kept, Vec::from_iter(table.script.lines()));
        assert!(matches!(*added, [set, rule] if set.contains("size 64;") && rule.ends_with("counter }")), "{added:?}");
    }
}
