//! Network partitions and packet loss, as nftables rules on one host. Packets are dropped silently.

use anyhow::Result;
use e2e::host::Host;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkFault {
    /// Isolated from all hosts, including clients.
    Unplugged,
    /// Partitioned from these addresses in both directions.
    PartitionFrom(Vec<String>),
    /// Outbound packets to these addresses are dropped.
    DropOutbound(Vec<String>),
    /// Inbound packets from these addresses are dropped.
    DropInbound(Vec<String>),
    /// This percentage of packets is dropped in each direction.
    Loss(u64),
}

impl NetworkFault {
    /// Returns the inbound and the outbound rule.
    fn rules(&self) -> (String, String) {
        let drop_rule =
            |direction: &str, addresses: &[String]| format!("ip {direction} {{ {} }} drop", addresses.join(", "));
        match self {
            NetworkFault::Unplugged => ("drop".to_owned(), "drop".to_owned()),
            NetworkFault::PartitionFrom(peers) => (drop_rule("saddr", peers), drop_rule("daddr", peers)),
            NetworkFault::DropOutbound(peers) => (String::new(), drop_rule("daddr", peers)),
            NetworkFault::DropInbound(peers) => (drop_rule("saddr", peers), String::new()),
            NetworkFault::Loss(percent) => {
                let rule = format!("numgen random mod 100 < {percent} drop");
                (rule.clone(), rule)
            }
        }
    }

    fn ruleset(&self) -> String {
        let (incoming, outgoing) = self.rules();
        format!(
            "table inet faults {{
                 chain incoming {{ type filter hook input priority -300; iif \"lo\" accept; {incoming}; }}
                 chain outgoing {{ type filter hook output priority -300; oif \"lo\" accept; {outgoing}; }}
             }}"
        )
    }

    /// Replaces the host's current network fault with this one.
    pub fn apply(&self, host: &Host) -> Result<()> {
        heal(host)?;
        host.sh(&format!("nft -f - <<'E'\n{}\nE", self.ruleset())).map(drop)
    }
}

pub fn heal(host: &Host) -> Result<()> {
    host.sh("nft add table inet faults && nft delete table inet faults").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generates_rules_per_direction() {
        let peers = || vec!["10.77.0.2".to_owned(), "10.77.0.3".to_owned()];
        let (to, from) = ("ip daddr { 10.77.0.2, 10.77.0.3 } drop", "ip saddr { 10.77.0.2, 10.77.0.3 } drop");
        let loss_rule = "numgen random mod 100 < 30 drop";
        for (fault, incoming, outgoing) in [
            (NetworkFault::Unplugged, "drop", "drop"),
            (NetworkFault::PartitionFrom(peers()), from, to),
            (NetworkFault::DropOutbound(peers()), "", to),
            (NetworkFault::DropInbound(peers()), from, ""),
            (NetworkFault::Loss(30), loss_rule, loss_rule),
        ] {
            assert_eq!(fault.rules(), (incoming.to_owned(), outgoing.to_owned()), "{fault:?}");
        }
    }
}
